//! Stores leaves and disconnects on every node, so that they also reach clients that are offline.
//! `recovery/removals.rs` applies them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_common::clock::now_ms;
use tidings_storage::{Removal, RemovalSubject, ReplicatedRecord, Revocation, StoreError};

use super::{
    ClusterRelay,
    actions::{NodeScope, start_action},
};
use crate::{
    event::{BROADCAST_ROOM, RoomName},
    hub::LocalNode,
    ids,
    linked_servers::reserved_rooms::SERVER_DELIVERY_ROOM,
    shard::target::{ActionCommand, ActionSource, SocketAction, SocketSelector},
};

/// Limit on the rooms in a removal's `except`, as JSON. They are part of a key in the store.
const MAX_EXEMPT_ROOMS_BYTES: usize = 1024;

/// When a removal was made, and until when it is kept. Equal on all nodes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct RemovalPeriod {
    removed_ms: u64,
    pub(super) expires_ms: u64,
}

impl ClusterRelay {
    /// Replicates the removals that a socket's record lacked when its connection ended. Call once.
    pub fn replicate_unrecorded_removals(&self, local: &LocalNode) {
        let (replicator, node) = (self.replicator.clone(), self.local_node.clone());
        local.recovery_service.set_removal_replicator(Box::new(
            move |tombstones, recovered_id: Option<Arc<str>>| {
                let (replicator, node) = (replicator.clone(), node.upgrade());
                Box::pin(async move {
                    replicator.replicate_records(tombstones).await;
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

    /// Keeps an offline socket from recovering, on any node.
    pub async fn disconnect_offline_socket(
        &self,
        local: &LocalNode,
        id: &str,
    ) -> Result<(), StoreError> {
        if ids::node_name_hash_of_socket_id(id).is_none() {
            return Ok(());
        }
        let action = SocketAction::Disconnect { close: false };
        let target = SocketSelector::for_socket(id);
        let tombstones = to_tombstones(
            &target,
            &action,
            RemovalPeriod::start(local, &target, &action),
        );
        local
            .recovery_service
            .store_tombstones(tombstones.clone())
            .await?;
        let records = tombstones.into_iter().map(ReplicatedRecord::Revocation);
        self.replicator.replicate_records(records.collect()).await;
        Ok(())
    }
}

impl RemovalPeriod {
    /// Returns the period of an action that starts now, or `None` if it cannot affect a recovery.
    pub(super) fn start(
        local: &LocalNode,
        target: &SocketSelector,
        action: &SocketAction,
    ) -> Option<Self> {
        let is_removal = matches!(
            action,
            SocketAction::Leave(_) | SocketAction::Disconnect { .. }
        );
        let (service, removed_ms) = (&local.recovery_service, now_ms());
        let expires_ms = service.removal_expiry_ms(removed_ms);
        (is_removal && service.is_enabled() && has_recoverable_rooms(local, target)).then_some(
            Self {
                removed_ms,
                expires_ms,
            },
        )
    }
}

/// Returns whether a namespace that `target` selects may have recoverable rooms.
pub(crate) fn has_recoverable_rooms(local: &LocalNode, target: &SocketSelector) -> bool {
    target.namespace.as_ref().is_none_or(|name| {
        let rules = local.client_handler.namespace_rules(name);
        rules.is_some_and(|rules| rules.has_recoverable_rooms)
    })
}

/// Returns the rows that store an action's removals.
pub(super) fn to_tombstones(
    target: &SocketSelector,
    action: &SocketAction,
    period: Option<RemovalPeriod>,
) -> Vec<Revocation> {
    let Some(period) = period else {
        return Vec::new();
    };
    let removals = to_removals(target, action, period);
    removals
        .iter()
        .map(|it| it.to_tombstone(period.expires_ms))
        .collect()
}

/// Returns what an action takes from clients that are offline.
pub(super) fn to_removals(
    target: &SocketSelector,
    action: &SocketAction,
    period: RemovalPeriod,
) -> Vec<Removal> {
    let is_valid = |name: &&String| RoomName::validate(name).is_ok();
    let rooms = match action {
        SocketAction::Leave(rooms) => rooms.iter().filter(is_valid).map(Some).collect(),
        SocketAction::Disconnect { .. } => vec![None],
        SocketAction::Join(_) | SocketAction::CloseTransport => Vec::new(),
    };
    let users = target.users.iter().filter(is_valid).cloned();
    let members = target.rooms.iter().filter(is_valid).cloned();
    let subjects = users
        .map(RemovalSubject::User)
        .chain(members.map(RemovalSubject::Member));
    let selected =
        subjects.flat_map(|subject| rooms.iter().map(move |room| (subject.clone(), *room)));
    // A leave for all sockets is stored under the room that is left, not under the broadcast room,
    // whose removals every recovery reads.
    let everybody = rooms.iter().filter(|_| target.everybody).map(|room| {
        let members_of = room.map_or(BROADCAST_ROOM, String::as_str);
        (RemovalSubject::Member(members_of.to_owned()), *room)
    });
    let except = exempt_rooms(target);
    let removals = selected.chain(everybody).map(|(subject, room)| Removal {
        subject,
        namespace: target.namespace.clone(),
        room: room.cloned(),
        except: except.clone(),
        removed_ms: period.removed_ms,
    });
    removals.collect()
}

/// Returns the rooms whose offline members are exempt from a removal, or none if the list is too
/// large to store.
fn exempt_rooms(target: &SocketSelector) -> Vec<String> {
    // A linked server lists these rooms only to skip the connected sockets that it changes itself.
    let is_exempt =
        |room: &&String| ![BROADCAST_ROOM, SERVER_DELIVERY_ROOM].contains(&room.as_str());
    let rooms: Vec<_> = target.except.iter().filter(is_exempt).cloned().collect();
    match serde_json::to_vec(&rooms) {
        Ok(json) if json.len() <= MAX_EXEMPT_ROOMS_BYTES => rooms,
        _ => Vec::new(),
    }
}
