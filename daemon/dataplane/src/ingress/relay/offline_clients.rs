//! Turns joins, leaves and disconnects into stored commands, so that they also reach clients that are
//! offline, or whose node is. `recovery/recheck.rs` and `replication/removals.rs` apply them.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tidings_common::clock::now_ms;

use super::{
    ClusterRelay,
    actions::{NodeScope, start_action},
};
use crate::{
    event::{BROADCAST_ROOM, RoomClass, RoomName, SERVER_DELIVERY_ROOM},
    hub::LocalNode,
    recovery::commands::{CommandPeriod, SocketChange, SocketCommand, StoredCommand, Subject},
    shard::target::{ActionCommand, ActionSource, SocketAction, SocketSelector},
};

impl ClusterRelay {
    /// Replicates the changes that a socket's record lacked when its connection ended. Call once.
    pub fn replicate_unrecorded_changes(&self, local: &LocalNode) {
        let (replicator, node) = (self.replicator.clone(), self.local_node.clone());
        local.recovery_service.set_command_replicator(Box::new(
            move |records, recovered_id: Option<Arc<str>>| {
                let (replicator, node) = (replicator.clone(), node.upgrade());
                Box::pin(async move {
                    replicator.replicate_records(records).await;
                    if let Some((node, id)) = node.zip(recovered_id) {
                        let command = ActionCommand {
                            target: SocketSelector::for_socket(&id),
                            action: SocketAction::CloseTransport,
                            source: ActionSource::Backend,
                        };
                        start_action(node, command, NodeScope::default())
                            .await
                            .await;
                    }
                })
            },
        ));
    }
}

/// Returns whether an action must be stored: for clients that recover, or for a node that misses it.
pub(super) fn must_be_stored(local: &LocalNode, command: &ActionCommand) -> bool {
    let is_for_absent_nodes = || match command.action {
        SocketAction::Leave(_) | SocketAction::Disconnect { .. } => true,
        // A stored join undoes an earlier removal that an absent node has also missed.
        SocketAction::Join(_) => may_have_absent_node(local),
        SocketAction::CloseTransport => false,
    };
    affects_offline_clients(local, command)
        || command.source == ActionSource::Backend
            && local.peers.cluster().is_some()
            && is_for_absent_nodes()
}

/// Returns whether a node may return with its clients. A dead one can leave the roster within seconds.
fn may_have_absent_node(local: &LocalNode) -> bool {
    let (peers, recovery) = (&local.peers, &local.recovery_service);
    now_ms() < peers.last_peer_down_at_ms.load(Relaxed) + recovery.command_retention_ms()
        || peers.live_peer_names().len() as u64 + 1 < recovery.event_log().stats().cluster_size
}

/// Returns whether an action can affect a recovery.
pub(crate) fn affects_offline_clients(
    local: &LocalNode,
    ActionCommand { target, action, .. }: &ActionCommand,
) -> bool {
    let is_recoverable = |room: &String| {
        target
            .namespace
            .as_ref()
            .is_none_or(|it| local.client_handler.room_class(it, room) == RoomClass::Recoverable)
    };
    local.recovery_service.is_enabled()
        && match action {
            SocketAction::Join(rooms) => rooms.iter().any(is_recoverable),
            SocketAction::Leave(_) | SocketAction::Disconnect { .. } => {
                has_recoverable_rooms(local, target)
            }
            SocketAction::CloseTransport => false,
        }
}

/// Returns whether a namespace that `target` selects may have recoverable rooms.
pub(crate) fn has_recoverable_rooms(local: &LocalNode, target: &SocketSelector) -> bool {
    target.namespace.as_ref().is_none_or(|name| {
        let rules = local.client_handler.namespace_rules(name);
        rules.is_some_and(|rules| rules.has_recoverable_rooms)
    })
}

/// Returns what an action means for clients that are offline.
pub(super) fn to_stored_command(
    ActionCommand { target, action, .. }: &ActionCommand,
    period: CommandPeriod,
) -> Option<StoredCommand> {
    let valid = |names: &[String]| -> Vec<_> {
        names
            .iter()
            .filter(|it| RoomName::validate(it).is_ok())
            .cloned()
            .collect()
    };
    let change = match action {
        SocketAction::Join(rooms) => SocketChange::Join(valid(rooms)),
        SocketAction::Leave(rooms) => SocketChange::Leave(valid(rooms)),
        SocketAction::Disconnect { .. } => SocketChange::Disconnect,
        SocketAction::CloseTransport => return None,
    };
    let members_of = match &change {
        _ if !target.everybody => valid(&target.rooms),
        // Not the broadcast room, whose commands every recovery reads.
        SocketChange::Leave(rooms) => rooms.clone(),
        _ => vec![BROADCAST_ROOM.to_owned()],
    };
    let users = valid(&target.users).into_iter().map(Subject::User);
    // A linked server lists these rooms only to skip the connected sockets that it changes itself.
    let is_exempt =
        |room: &&String| ![BROADCAST_ROOM, SERVER_DELIVERY_ROOM].contains(&room.as_str());
    Some(StoredCommand::Sockets(SocketCommand {
        subjects: users
            .chain(members_of.into_iter().map(Subject::Member))
            .collect(),
        namespace: target.namespace.clone(),
        except: target.except.iter().filter(is_exempt).cloned().collect(),
        change,
        period,
    }))
}
