//! Appends an emit to the logs of its rooms, and awaits their commits.

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, ready},
};
use tidings_history::{AppendReceipt, HistoryError};
use tokio::{task::coop::unconstrained, time::Instant};

use super::PlannedEmit;
use crate::{
    cursor::{room::room_log_key, slot::LogOffset},
    hub::{CommitInfo, EmitError, EmitReceipt, Hub},
    peers::frame::EmitDependency,
    recovery::service::{AppendPolicy, EntryDraft},
    shard::context::DataPlane,
};

/// Resolves once an emit's appends have ended. By then this node's shards have the committed events,
/// and whatever this node forwards next follows them.
pub(crate) type CommitFuture = Shared<BoxFuture<'static, Result<CommitInfo, EmitError>>>;

/// A published emit whose commit may still be pending.
#[must_use = "the commit may still fail"]
pub struct PendingEmit {
    pub(super) emit_id: String,
    /// `None` if the emit has no recoverable rooms.
    pub(crate) commit: Option<CommitFuture>,
}

impl PendingEmit {
    /// Returns whether the emit went to recoverable rooms, so that `wait_for_commit` has to wait.
    pub fn needs_log_commit(&self) -> bool {
        self.commit.is_some()
    }

    /// Waits until the emit is committed in all its recoverable rooms.
    pub async fn wait_for_commit(self) -> Result<EmitReceipt, EmitError> {
        let commit_info = match self.commit {
            Some(commit) => Some(commit.await?),
            None => None,
        };
        Ok(EmitReceipt {
            id: self.emit_id,
            commit_info,
        })
    }
}

impl PlannedEmit {
    /// Returns the approximate size of the emit's log entries.
    pub(crate) fn logged_bytes(&self) -> usize {
        let request = &self.emit.request;
        let except_bytes: usize = request.excluded_rooms.iter().map(String::len).sum();
        self.plan.logged_rooms.len() * (request.event.serialized_len() + except_bytes)
    }

    /// Fails the appends, unless they have started. If the sender cannot retry, its rooms get a gap.
    pub(crate) fn abandon_appends(&mut self, plane: &DataPlane, policy: &AppendPolicy) {
        if self.commit.is_some() || !self.plan.is_logged() {
            return;
        }
        self.commit = Some(ready(Err(EmitError::NodeDraining)).boxed().shared());
        for room in self
            .plan
            .logged_rooms
            .iter()
            .filter(|_| policy.is_retried_by_node())
        {
            plane
                .recovery_service
                .event_log()
                .abandon_event(room_log_key(&self.emit.request.namespace, room));
        }
    }
}

impl Hub {
    pub(super) async fn append(
        &self,
        plane: &DataPlane,
        planned: &PlannedEmit,
        policy: &mut AppendPolicy,
    ) -> Option<CommitFuture> {
        let PlannedEmit { emit, plan, id, .. } = planned;
        // A peer's emit has no appends, but its event must be known when its id returns here.
        let is_conflict = planned.dedup_key.as_ref().is_some_and(|key| {
            let (event, now) = (&emit.request.event, Instant::now().into_std());
            !self.emit_deduplicator.bind_to_event(key, event, now)
        });
        if !plan.is_logged() {
            return None;
        }
        if is_conflict && !policy.is_retried_by_node() {
            // Its other parts are about to be dropped as a retry.
            return Some(ready(Err(EmitError::IdConflict)).boxed().shared());
        }
        let (started_at, is_from_server) = (Instant::now(), emit.options.server_id.is_some());

        let service = &plane.recovery_service;
        let (rooms, prefix) = (&plan.logged_rooms, policy.id_prefix());
        let entry = EntryDraft::for_rooms(emit, rooms, [prefix, id]);
        let results = service
            .append_to_room_logs(&emit.request.namespace, rooms, entry, policy)
            .await;
        let log = service.event_log().clone();
        if is_from_server {
            // The server does not await the commit. If the append waited, an emit that the server's
            // next message causes on another node could overtake it.
            log.flush_appends();
        }

        let (namespace, peers) = (&emit.request.namespace, plane.peers.clone());
        let rooms_in_cluster = peers.cluster().map_or(&[][..], |_| &plan.logged_rooms);
        let remote_rooms = rooms_in_cluster.iter().map(|room| {
            let peer_mask = peers.recipient_mask_for_room(namespace, room);
            (peer_mask != 0).then(|| (room_log_key(namespace, room), peer_mask))
        });
        let mut remote_rooms = Vec::from_iter(remote_rooms).into_iter();
        let (has_offset, latency) = (plan.has_offset(), self.commit_latency.clone());
        let commit = async move {
            let mut outcome = Ok(CommitInfo {
                offset: None,
                replica_count: u8::MAX,
                quorum_committed: true,
            });
            for result in results {
                let result = result.await.unwrap_or(Err(HistoryError::ShuttingDown));
                if let (Ok(receipt), Some((room_key, peer_mask))) =
                    (&result, remote_rooms.next().flatten())
                {
                    let log_seq = receipt.position.seq;
                    peers.record_commit(EmitDependency { room_key, log_seq }, peer_mask);
                }
                outcome = outcome.and_then(|info| Ok(add_receipt(info, result?, has_offset)));
            }
            log.wait_until_entries_delivered().await;
            outcome
                .inspect(|_| latency.record(started_at.elapsed()))
                .map_err(to_emit_error)
        };
        // Commits end in batches. A task that ran out of budget would poll all the others in vain.
        Some(unconstrained(commit).boxed().shared())
    }
}

fn add_receipt(info: CommitInfo, receipt: AppendReceipt, has_offset: bool) -> CommitInfo {
    let AppendReceipt { slot, position, .. } = receipt;
    CommitInfo {
        offset: has_offset.then_some(LogOffset { slot, position }),
        replica_count: info.replica_count.min(receipt.replica_count),
        quorum_committed: info.quorum_committed && receipt.quorum_committed,
    }
}

fn to_emit_error(error: HistoryError) -> EmitError {
    match error {
        HistoryError::ShuttingDown => EmitError::NodeDraining,
        HistoryError::IdConflict => EmitError::IdConflict,
        HistoryError::EventTooLarge => {
            EmitError::EventTooLarge("the event is too large for a recoverable room".into())
        }
        _ => EmitError::CommitFailed(error.to_string()),
    }
}
