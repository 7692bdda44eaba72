//! Stores leaves and disconnects on every node, so that they also reach clients that are offline.
//! `recovery/removals.rs` applies them.

use std::time::Duration;

use tidings_common::clock::now_ms;
use tidings_storage::{Removal, RemovalSubject, ReplicatedRecord, Revocation, StoreError};

use super::ClusterRelay;
use crate::{
    event::{BROADCAST_ROOM, RoomName},
    hub::LocalNode,
    ids,
    linked_servers::reserved_rooms::SERVER_DELIVERY_ROOM,
    shard::target::{SocketAction, SocketSelector},
};

/// How much longer than the recovery window a removal is kept. The window starts only when a
/// client's loss is noticed, which takes longest if its node has died too.
const RETENTION_MARGIN: Duration = Duration::from_secs(15 * 60);

/// Limit on the rooms in a removal's `except`, as JSON. They are part of a key in the store.
const MAX_EXEMPT_ROOMS_BYTES: usize = 1024;

impl ClusterRelay {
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
        let removals = removals_for_action(local, &SocketSelector::for_socket(id), &action);
        store_removals(local, &removals).await?;
        let records = removals.into_iter().map(ReplicatedRecord::Revocation);
        self.replicator.replicate_records(records.collect()).await;
        Ok(())
    }

    /// Stores the removals of a linked server's action, and replicates them in the background.
    pub(super) async fn store_server_removals(
        &self,
        local: &LocalNode,
        target: &SocketSelector,
        action: &SocketAction,
    ) {
        let removals = removals_for_action(local, target, action);
        if !removals.is_empty() && store_removals(local, &removals).await.is_ok() {
            let replicator = self.replicator.clone();
            let records = removals
                .into_iter()
                .map(ReplicatedRecord::Revocation)
                .collect();
            tokio::spawn(async move { replicator.replicate_records(records).await });
        }
    }
}

/// Returns the tombstones that an action needs, which are none unless it can affect a recovery.
pub(super) fn removals_for_action(
    local: &LocalNode,
    target: &SocketSelector,
    action: &SocketAction,
) -> Vec<Revocation> {
    let is_valid = |name: &&String| RoomName::validate(name).is_ok();
    let rooms = match action {
        SocketAction::Leave(rooms) => rooms.iter().filter(is_valid).map(Some).collect(),
        SocketAction::Disconnect { .. } => vec![None],
        SocketAction::Join(_) | SocketAction::CloseTransport => Vec::new(),
    };
    let can_recover = target.namespace.as_ref().is_none_or(|name| {
        let rules = local.client_handler.namespace_rules(name);
        rules.is_some_and(|rules| rules.has_recoverable_rooms)
    });
    if !can_recover || !local.recovery_service.is_enabled() {
        return Vec::new();
    }
    let removed_ms = now_ms();
    let retention = local.recovery_service.recovery_window() + RETENTION_MARGIN;
    let expires_ms = removed_ms.saturating_add(retention.as_millis() as u64);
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
    let tombstones = selected.chain(everybody).map(|(subject, room)| {
        let removal = Removal {
            subject,
            namespace: target.namespace.clone(),
            room: room.cloned(),
            except: except.clone(),
            removed_ms,
        };
        removal.to_tombstone(expires_ms)
    });
    tombstones.collect()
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

/// Stores tombstones durably on this node.
pub(super) async fn store_removals(
    local: &LocalNode,
    removals: &[Revocation],
) -> Result<(), StoreError> {
    if removals.is_empty() {
        return Ok(());
    }
    let records = removals.iter().cloned().map(ReplicatedRecord::Revocation);
    let store = local.recovery_service.store();
    let storing = store.merge_peer_records(records.collect(), now_ms(), true);
    // A join that follows the removal must not fall into the same millisecond.
    let (stored, ()) = tokio::join!(storing, tokio::time::sleep(Duration::from_millis(1)));
    let warn = |error: &_| tracing::warn!(%error, "failed to store a removal; offline clients may recover");
    stored.map(drop).inspect_err(warn)
}
