//! Turns joins, leaves and disconnects into stored commands, so that they also reach clients that are
//! offline, or whose node or server is. `recovery/recheck.rs`, `replication/removals.rs` and
//! `hub/missed_actions.rs` apply them.

use std::{sync::Arc, time::Instant};

use super::{
    ClusterRelay,
    actions::{NodeScope, start_action},
};
use crate::{
    event::{BROADCAST_ROOM, RoomName, SERVER_DELIVERY_ROOM},
    hub::{LocalNode, linked_servers::skips_own_clients},
    recovery::commands::{
        CommandPeriod, FROM_SERVER_MARKER, SocketChange, SocketCommand, StoredCommand, Subject,
    },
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

/// Returns whether an action must be stored: for clients that recover, or for a node or a linked
/// server that misses it.
pub(crate) fn must_be_stored(local: &LocalNode, command: &ActionCommand) -> bool {
    let is_from_backend = command.source == ActionSource::Backend;
    let is_for_absent_nodes = || {
        local.peers.cluster().is_some()
            && (is_from_backend && command.action.is_removal() || may_have_absent_node(local))
    };
    let is_for_unlinked_servers = || {
        let directory = &local.peers.server_directory;
        is_from_backend
            && command.target.may_select_sockets_of_servers()
            // A server may hold clients long before its first link.
            && (command.action.is_removal()
                || directory.read().may_have_unlinked_servers(Instant::now()))
    };
    can_be_stored(local, command)
        && (affects_offline_clients(local, command)
            || is_for_absent_nodes()
            || is_for_unlinked_servers())
}

/// Returns whether an action means anything to a client or node that learns of it later.
pub(super) fn can_be_stored(local: &LocalNode, command: &ActionCommand) -> bool {
    !matches!(command.action, SocketAction::CloseTransport)
        && !skips_own_clients(local, command.source == ActionSource::Adapter)
}

/// Returns whether a node may return with its clients. A dead one can leave the roster within seconds.
fn may_have_absent_node(local: &LocalNode) -> bool {
    let size = local.recovery_service.event_log().stats().cluster_size;
    local.has_recently_lost_peer() || local.peers.live_peer_names().len() as u64 + 1 < size
}

/// Returns whether an action can affect a recovery, which restores the rooms of every class.
pub(crate) fn affects_offline_clients(local: &LocalNode, command: &ActionCommand) -> bool {
    local.recovery_service.is_enabled() && has_recoverable_rooms(local, &command.target)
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
    ActionCommand {
        target,
        action,
        source,
    }: &ActionCommand,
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
    let marker = (*source != ActionSource::Backend).then(|| FROM_SERVER_MARKER.to_owned());
    Some(StoredCommand::Sockets(SocketCommand {
        subjects: users
            .chain(members_of.into_iter().map(Subject::Member))
            .collect(),
        namespace: target.namespace.clone(),
        except: target
            .except
            .iter()
            .filter(is_exempt)
            .cloned()
            .chain(marker)
            .collect(),
        change,
        period,
    }))
}
