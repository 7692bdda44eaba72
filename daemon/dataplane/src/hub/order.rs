//! Per-emitter ordering between recoverable and live events.
//!
//! A recoverable event reaches clients after its commit, and any other event immediately. A live
//! emit therefore waits for the same emitter's earlier recoverable events wherever a client could
//! receive both. Consecutive recoverable events do not wait, and share disk flushes.

use std::{collections::VecDeque, slice, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tidings_history::{AppendBatch, AppendReceipt, HistoryError};
use tokio::time::Instant;

use super::{Hub, overdue::OverdueCounter};
use crate::{
    cursor::{room, slot::SlotNo},
    event::{EmitRequest, NamespaceId, RoomClass, unique_rooms_or_broadcast},
    peers::{Peers, frame::EmitDependency, recent_commits::DEPENDENCY_TTL},
    recovery::service::{AppendPolicy, CommitFuture},
    shard::context::DataPlane,
};

/// Maximum appends tracked per emitter; more than any caller has in flight.
const MAX_TRACKED_APPENDS: usize = 4096;

/// Time after which the rest of a batch no longer waits for an overloaded cluster.
const BATCH_ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);

/// An emitter's recent appends, which its next emit may have to wait for. Stays empty for an
/// emitter of only live events.
#[derive(Default)]
pub struct EmitOrderTracker {
    appends: VecDeque<TrackedLogAppend>,
    pub(super) append_policy: AppendPolicy,
}

/// An in-flight append to one recoverable room.
pub(super) struct PendingLogAppend {
    commit_future: CommitFuture,
    peers_with_members: Option<PeersWithRoomMembers>,
}

/// The peers that have members in a recoverable room.
struct PeersWithRoomMembers {
    /// The room's log key.
    room_key: Bytes,
    peer_mask: u64,
    peers: Arc<Peers>,
}

impl PendingLogAppend {
    pub(super) fn new(
        plane: &DataPlane,
        namespace: &str,
        name: &str,
        commit_future: CommitFuture,
    ) -> Self {
        let peer_mask = plane.peers.peer_mask_for_room(namespace, name);
        let peers_with_members = (peer_mask != 0).then(|| PeersWithRoomMembers {
            room_key: room::room_log_key(namespace, name),
            peer_mask,
            peers: plane.peers.clone(),
        });
        Self {
            commit_future,
            peers_with_members,
        }
    }

    /// Waits for the commit, and records it as a dependency of live emits forwarded afterwards.
    pub(super) async fn wait_for_commit(self) -> Result<AppendReceipt, HistoryError> {
        let done = self.commit_future.await?;
        if let Some(PeersWithRoomMembers {
            room_key,
            peer_mask,
            peers,
        }) = self.peers_with_members
        {
            let log_seq = done.position.seq;
            peers.record_recent_commit(EmitDependency { room_key, log_seq }, peer_mask);
        }
        Ok(done)
    }
}

/// A log append that an emitter has started, and that its later emits may have to wait for.
struct TrackedLogAppend {
    commit_future: CommitFuture,
    /// The room's log key; empty if no peer has members.
    room_key: Bytes,
    recipient_masks: RecipientMasks,
    started_at: Instant,
}

/// Bitmasks of the local shards and the peers that have members in a room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RecipientMasks {
    pub(super) shard_mask: u64,
    pub(super) peer_mask: u64,
}

impl Hub {
    /// Waits, with a timeout, until the emitter's earlier events have reached this node's shards.
    pub async fn wait_for_local_delivery(&self, order: &mut EmitOrderTracker) {
        let audience = RecipientMasks {
            shard_mask: u64::MAX,
            peer_mask: 0,
        };
        order
            .wait_for_overlapping_appends(&self.overdue_log_appends, audience)
            .await;
    }

    /// Like `wait_for_local_delivery`, but also waits for the commit of events for other nodes.
    /// Returns those that the peers may not have delivered yet.
    pub(crate) async fn wait_for_commits(
        &self,
        order: &mut EmitOrderTracker,
    ) -> Vec<EmitDependency> {
        let everybody = RecipientMasks {
            shard_mask: u64::MAX,
            peer_mask: u64::MAX,
        };
        order
            .wait_for_overlapping_appends(&self.overdue_log_appends, everybody)
            .await
    }

    /// Waits until `request` can be delivered without overtaking the emitter's earlier events.
    /// Returns the events that peers must deliver first.
    pub(crate) async fn wait_for_earlier_emits(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrderTracker,
        request: &EmitRequest,
    ) -> Vec<EmitDependency> {
        if order.is_empty() {
            return Vec::new();
        }
        let number = self.room_index.namespaces.id_of(&request.namespace);
        let number = number.unwrap_or(crate::room_index::UNKNOWN_NAMESPACE_ID);
        let rooms = unique_rooms_or_broadcast(&request.rooms);
        self.wait_for_earlier_emits_in_rooms(plane, order, number, &rooms, request)
            .await
    }

    /// Waits until an emit to the non-recoverable `rooms` of `request` cannot overtake the
    /// emitter's earlier events. Returns the events that peers must deliver first.
    pub(super) async fn wait_for_earlier_emits_in_rooms(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrderTracker,
        namespace: NamespaceId,
        rooms: &[Arc<str>],
        request: &EmitRequest,
    ) -> Vec<EmitDependency> {
        let peer_mask = match request.local_only {
            true => 0,
            false => plane.peers.peer_mask_for_emit(request),
        };
        let shard_mask = self.local_recipient_mask(plane, (&request.namespace, namespace), rooms);
        order
            .wait_for_overlapping_appends(
                &self.overdue_log_appends,
                RecipientMasks {
                    shard_mask,
                    peer_mask,
                },
            )
            .await
    }

    /// Returns the bitmask of shards with members in `rooms`. Subscribed servers share the highest
    /// bit.
    fn local_recipient_mask(
        &self,
        plane: &DataPlane,
        (name, id): (&str, NamespaceId),
        rooms: &[Arc<str>],
    ) -> u64 {
        let servers = plane.linked_servers.subscriptions.subscribers(name, rooms);
        self.shard_mask_for_rooms(id, rooms) | u64::from(!servers.is_empty()) << 63
    }

    /// Adds an emit's appends, one per room, to the emitter's `order`.
    pub(super) fn track_log_appends(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrderTracker,
        namespace: (&str, NamespaceId),
        rooms: &[Arc<str>],
        appends: &[PendingLogAppend],
    ) {
        for (
            name,
            PendingLogAppend {
                commit_future,
                peers_with_members,
            },
        ) in rooms.iter().zip(appends)
        {
            let remote = peers_with_members
                .as_ref()
                .map(|it| (it.room_key.clone(), it.peer_mask));
            let (room_key, peer_mask) = remote.unwrap_or_default();
            let shard_mask = self.local_recipient_mask(plane, namespace, slice::from_ref(name));
            let recipient_masks = RecipientMasks {
                shard_mask,
                peer_mask,
            };
            order.track_append(TrackedLogAppend {
                commit_future: commit_future.clone(),
                room_key,
                recipient_masks,
                started_at: Instant::now(),
            });
        }
    }

    /// Waits, with a timeout, until a forwarded emit's dependencies have reached this node's
    /// shards.
    pub(crate) async fn wait_for_emit_dependencies(
        &self,
        plane: &DataPlane,
        dependencies: Vec<EmitDependency>,
    ) {
        for event in dependencies {
            if let Some(slot) = self.slot_if_undelivered(plane, &event) {
                self.delivery_watermarks
                    .wait_until_delivered(slot, event.log_seq)
                    .await;
            }
        }
    }

    /// Like `wait_for_emit_dependencies`, for a removal, where overtaking an event would lose it.
    /// Subscribes to the rooms again: the owner's confirmation follows the events that it has sent,
    /// and arrives even if an event predates the feed. It does not follow an unsent backlog.
    pub(crate) async fn wait_for_removal_dependencies(
        &self,
        plane: &DataPlane,
        mut dependencies: Vec<EmitDependency>,
    ) {
        dependencies.retain(|event| self.slot_if_undelivered(plane, event).is_some());
        if !dependencies.is_empty() {
            let rooms = dependencies.into_iter().map(|it| it.room_key).collect();
            self.open_room_feeds(plane, rooms).await;
            plane
                .recovery_service
                .event_log()
                .wait_until_entries_delivered()
                .await;
        }
    }

    /// Returns an event's slot if it has recipients on this node and has not reached the shards.
    fn slot_if_undelivered(&self, plane: &DataPlane, event: &EmitDependency) -> Option<SlotNo> {
        let (namespace, name) = room::split_room_log_key(&event.room_key)?;
        let number = self.room_index.namespaces.id_of(namespace)?;
        if plane.client_handler.room_class(namespace, name) != RoomClass::Recoverable {
            // This node has no feed for the room, and was forwarded the event instead.
            return None;
        }
        let subscriptions = &plane.linked_servers.subscriptions;
        let has_recipients = self.room_index.shards_by_room.shard_mask(number, name) != 0
            || !subscriptions.subscribers(namespace, &[name]).is_empty();
        let slot = plane
            .recovery_service
            .event_log()
            .slot_of_room(&event.room_key);
        (has_recipients && !self.delivery_watermarks.has_reached(slot, event.log_seq))
            .then_some(slot)
    }
}

impl RecipientMasks {
    fn overlaps(self, other: Self) -> bool {
        self.shard_mask & other.shard_mask != 0 || self.peer_mask & other.peer_mask != 0
    }
}

impl EmitOrderTracker {
    /// Returns the tracker of an emitter that cannot retry, so that the node retries its appends.
    pub fn with_node_retries() -> Self {
        Self {
            append_policy: AppendPolicy::NodeRetries,
            ..Self::default()
        }
    }

    /// Returns the tracker of a request whose emits share one wait for an overloaded cluster.
    pub fn for_batch() -> Self {
        let mut batch = AppendBatch::default();
        batch.deadline = Some(Instant::now() + BATCH_ADMISSION_TIMEOUT);
        Self {
            append_policy: AppendPolicy::SenderRetriesBatch(batch),
            ..Self::default()
        }
    }

    /// Returns whether an overloaded cluster has refused one of the batch's emits.
    pub fn is_batch_refused(&self) -> bool {
        matches!(self.append_policy, AppendPolicy::SenderRetriesBatch(batch) if batch.is_refused())
    }

    /// Returns whether there is nothing to wait for.
    pub(super) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    /// Tracks an append, unless its room has no members anywhere.
    fn track_append(&mut self, tracked: TrackedLogAppend) {
        if tracked.recipient_masks == RecipientMasks::default() {
            return;
        }
        self.prune_finished_appends();
        if self.appends.len() == MAX_TRACKED_APPENDS {
            self.appends.pop_front();
        }
        self.appends.push_back(tracked);
    }

    /// Waits, with a timeout, for earlier appends whose audience overlaps `audience`. Returns the
    /// events that the peers in `audience` must deliver first.
    pub(super) async fn wait_for_overlapping_appends(
        &mut self,
        overdue: &OverdueCounter,
        audience: RecipientMasks,
    ) -> Vec<EmitDependency> {
        self.prune_finished_appends();
        let is_in_flight = |it: &&TrackedLogAppend| it.commit_future.peek().is_none();
        let before = self
            .appends
            .iter()
            .filter(|it| it.recipient_masks.overlaps(audience));
        let before = before
            .filter(is_in_flight)
            .map(|it| it.commit_future.clone());
        let before: Vec<CommitFuture> = before.collect();
        if !before.is_empty() {
            overdue.wait(join_all(before)).await;
        }
        let mut dependencies = Vec::new();
        for it in &mut self.appends {
            let peers = it.recipient_masks.peer_mask & audience.peer_mask;
            let result = it
                .commit_future
                .peek()
                .and_then(|result| result.as_ref().ok());
            if let Some(done) = result.filter(|_| peers != 0) {
                let (room_key, log_seq) = (it.room_key.clone(), done.position.seq);
                dependencies.push(EmitDependency { room_key, log_seq });
            }
            // Delivery is ordered, so one wait per recipient is enough. An overdue append is not
            // awaited again.
            it.recipient_masks.peer_mask &= !peers;
            it.recipient_masks.shard_mask &= !audience.shard_mask;
        }
        dependencies
    }

    fn prune_finished_appends(&mut self) {
        while let Some(first) = self.appends.front() {
            let is_known =
                first.recipient_masks.peer_mask == 0 || first.started_at.elapsed() > DEPENDENCY_TTL;
            let is_over = first.commit_future.peek().is_some() && is_known;
            if !is_over && first.recipient_masks != RecipientMasks::default() {
                break;
            }
            self.appends.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::cursor::slot::Position;

    type CommitSender = oneshot::Sender<Result<AppendReceipt, HistoryError>>;

    fn recipient_masks(shard_mask: u64, peer_mask: u64) -> RecipientMasks {
        RecipientMasks {
            shard_mask,
            peer_mask,
        }
    }

    /// Tracks an append for `recipient_masks`. It completes when a result is sent on the returned channel.
    fn track_test_append(
        order: &mut EmitOrderTracker,
        recipient_masks: RecipientMasks,
    ) -> CommitSender {
        let (tx, rx) = oneshot::channel();
        let append = async { rx.await.unwrap_or(Err(HistoryError::ShuttingDown)) };
        order.track_append(TrackedLogAppend {
            commit_future: append.boxed().shared(),
            room_key: Bytes::from_static(b"r"),
            recipient_masks,
            started_at: Instant::now(),
        });
        tx
    }

    fn receipt_with_seq(seq: u64) -> Result<AppendReceipt, HistoryError> {
        let position = Position {
            seq,
            ..Position::default()
        };
        Ok(AppendReceipt {
            slot: 1,
            position,
            replica_count: 1,
            quorum_committed: true,
        })
    }

    #[tokio::test]
    async fn emit_waits_for_earlier_emit_only_if_recipients_overlap() {
        let (mut order, overdue) = (EmitOrderTracker::default(), OverdueCounter::default());
        let tx = track_test_append(&mut order, recipient_masks(0b01, 0));
        let no_overlap = order
            .wait_for_overlapping_appends(&overdue, recipient_masks(0b10, 1))
            .now_or_never();
        assert!(no_overlap.is_some(), "the audiences do not overlap");
        {
            let mut waiting =
                pin!(order.wait_for_overlapping_appends(&overdue, recipient_masks(0b11, 1)));
            assert!(waiting.as_mut().now_or_never().is_none());
            tx.send(receipt_with_seq(1)).unwrap();
            assert!(waiting.await.is_empty());
        }
        let again = order
            .wait_for_overlapping_appends(&overdue, recipient_masks(0b11, 1))
            .now_or_never();
        assert!(again.is_some() && order.is_empty());
    }

    #[tokio::test]
    async fn dependency_is_sent_once_per_peer() {
        let (mut order, overdue) = (EmitOrderTracker::default(), OverdueCounter::default());
        let tx = track_test_append(&mut order, recipient_masks(0, 0b011));
        tx.send(receipt_with_seq(5)).unwrap();
        let failed = track_test_append(&mut order, recipient_masks(0, 0b011));
        failed.send(Err(HistoryError::SlotUnavailable)).unwrap();
        let dependency = EmitDependency {
            room_key: Bytes::from_static(b"r"),
            log_seq: 5,
        };
        for (peers, expected) in [(0b101, true), (0b001, false), (0b010, true), (0b011, false)] {
            let dependencies = order
                .wait_for_overlapping_appends(&overdue, recipient_masks(0, peers))
                .await;
            let expected = expected.then(|| dependency.clone());
            assert_eq!(
                dependencies,
                expected.into_iter().collect::<Vec<_>>(),
                "{peers:b}"
            );
        }
        assert!(order.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn overdue_append_is_awaited_only_once() {
        let (mut order, overdue) = (EmitOrderTracker::default(), OverdueCounter::default());
        let all = recipient_masks(1, 0);
        let _slow = track_test_append(&mut order, all);
        order.wait_for_overlapping_appends(&overdue, all).await;
        let again = order
            .wait_for_overlapping_appends(&overdue, all)
            .now_or_never();
        assert!(again.is_some());
    }

    #[tokio::test]
    async fn memory_is_bounded() {
        let mut order = EmitOrderTracker::default();
        let senders: Vec<CommitSender> = (0..=MAX_TRACKED_APPENDS)
            .map(|_| track_test_append(&mut order, recipient_masks(1, 0)))
            .collect();
        assert_eq!(order.appends.len(), MAX_TRACKED_APPENDS);
        drop(senders);
    }
}
