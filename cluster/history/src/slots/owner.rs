//! The owner's side of a slot: orders appends, replicates and commits them, and responds to
//! requests.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::commit_waiters::{CommitWaiter, CommitWaiters, Requester, ResponseAfterCommit};
use super::context::{NodeContext, WriteContinuation};
use super::early_notify::SentNotifications;
use super::entry::other_form_of_emit_id;
use super::entry::{MAX_EVENT_BYTES, MAX_ROOM_KEY_BYTES, RETRIED_ID_PREFIX};
use super::feed::OutboundFeeds;

use super::replica::{ReplicaRole, SlotReplica};
use super::replication::ReplicationWindow;
use super::resend::ResendTimer;
use super::rules::{EnabledRules, Rule};
use super::{
    Action, EntryBody, EpochId, NodeId, Position, PrivateSessionId, Room, SlotMessage, SlotNo,
    SlotRequest, SlotResponse,
};

/// Time for which a follower may leave delivered entries unacknowledged before failover replaces it.
const FOLLOWER_TIMEOUT_MS: u64 = 1000;

/// Pid of the no-op entry that serves as a barrier. The entry deletes this record, which never
/// exists because real pids are longer.
const BARRIER_ENTRY_SESSION_ID: &[u8] = b"nobody";

/// State of an epoch that this node owns.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerState {
    pub(super) epoch: EpochId,
    pub(super) replica_set: Vec<NodeId>,
    pub(super) quorum_committed: bool,
    /// Whether the epoch was quorum-committed when it opened. The gossiped ownership claim still
    /// says so after the owner has lost its quorum.
    pub(super) was_opened_with_quorum: bool,
    /// Sequence number up to which the log is committed and readable.
    pub(super) commit_seq: u64,
    /// Sequence number up to which the owner has flushed the log.
    flushed_seq: u64,
    pub(super) follower_acked_seq: u64,
    /// Sequence number up to which entries were submitted to the disk.
    submitted_to_disk_seq: u64,
    /// Sequence number up to which entries may be sent to the follower.
    pub(super) replication_limit_seq: u64,
    /// Time at which the follower last made progress or was up to date.
    last_follower_ack_at_ms: u64,
    pub(super) retransmit_timer: ResendTimer,
    pub(super) replication_window: ReplicationWindow,
    pub(super) sent_early_notifications: SentNotifications,
    pub(super) commit_waiters: CommitWaiters,
    /// Highest request id among each node's accepted emits.
    last_emit_request_by_node: BTreeMap<NodeId, u64>,
    /// Negative responses that are held until the next no-op (barrier) entry commits, which proves
    /// that this node still owns the slot.
    deferred_rejections: BTreeMap<Requester, ResponseAfterCommit>,
    last_barrier_entry_seq: u64,
    pub(super) subscriber_feeds: OutboundFeeds,
    /// Time since which each boot that owns records has been seen as dead.
    pub(super) dead_since_ms_by_node_boot: BTreeMap<(NodeId, u64), u64>,
    pub(super) last_record_sweep_at_ms: u64,
}

impl OwnerState {
    pub(super) fn new(
        epoch: EpochId,
        replica_set: Vec<NodeId>,
        quorum_committed: bool,
        end: u64,
        context: &NodeContext,
    ) -> Self {
        Self {
            epoch,
            replica_set,
            quorum_committed,
            was_opened_with_quorum: quorum_committed,
            commit_seq: end,
            flushed_seq: end,
            follower_acked_seq: end,
            submitted_to_disk_seq: end,
            replication_limit_seq: end,
            last_follower_ack_at_ms: context.now.monotonic_ms,
            replication_window: ReplicationWindow::new(end),
            last_record_sweep_at_ms: context.now.monotonic_ms,
            ..Self::default()
        }
    }

    pub(super) fn follower(&self) -> Option<NodeId> {
        self.replica_set.get(1).copied()
    }

    /// Returns whether the follower has left entries unacknowledged for too long.
    pub(super) fn is_follower_late(&self, context: &mut NodeContext) -> bool {
        self.follower_acked_seq < self.replication_limit_seq
            && self.follower().is_some_and(|follower| {
                context.has_timed_out(follower, self.last_follower_ack_at_ms, FOLLOWER_TIMEOUT_MS)
            })
    }

    /// Restarts the follower's timeout and the wait for a retransmission.
    pub(super) fn note_follower_progress(&mut self, context: &NodeContext) {
        self.last_follower_ack_at_ms = context.now.monotonic_ms;
        self.retransmit_timer = ResendTimer::start(context);
    }

    /// Allows entries up to `seq` to be sent to the follower.
    fn allow_replication_up_to(&mut self, seq: u64, context: &NodeContext) {
        if self.follower_acked_seq == self.replication_limit_seq {
            self.note_follower_progress(context);
        }
        self.replication_limit_seq = self.replication_limit_seq.max(seq);
    }

    /// Returns the sequence number up to which entries are both stored here and sent to the
    /// follower.
    pub(super) fn sent_and_stored_seq(&self, rules: EnabledRules) -> u64 {
        match rules.is_enabled(Rule::StoreBeforeEarlyNotify) {
            true => self
                .flushed_seq
                .min(self.replication_window.highest_sent_seq()),
            false => self.replication_window.highest_sent_seq(),
        }
    }

    /// Responds `NotOwner` to all waiting requests, whose outcome is unknown.
    pub(super) fn reject_waiters(self, slot: SlotNo, context: &mut NodeContext) {
        let waiting = self.commit_waiters.into_requesters();
        for Requester { node, request_id } in waiting.chain(self.deferred_rejections.into_keys()) {
            context.send_response(node, slot, request_id, SlotResponse::NotOwner);
        }
    }
}

impl SlotReplica {
    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request_id: u64,
        previous_request_id: Option<u64>,
        request: SlotRequest,
        context: &mut NodeContext,
    ) {
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return context.send_response(from, self.slot, request_id, SlotResponse::NotOwner);
        };
        let has_quorum = owner_state.quorum_committed;
        let last_emit_request = owner_state
            .last_emit_request_by_node
            .entry(from)
            .or_default();
        let is_out_of_order = previous_request_id > Some(*last_emit_request)
            && context.enabled_rules.is_enabled(Rule::AcceptEmitsInOrder);
        let requester = Requester {
            node: from,
            request_id,
        };
        match request {
            SlotRequest::Emit {
                room,
                emit_id,
                payload,
            } if room.len() > MAX_ROOM_KEY_BYTES
                || emit_id.len() + payload.len() > MAX_EVENT_BYTES =>
            {
                // An entry that the store rejects would fail its whole batch.
                context.send_response(from, self.slot, request_id, SlotResponse::InvalidRequest);
            }
            SlotRequest::Emit { room, .. }
                if is_out_of_order
                    || !has_quorum
                        && (context.requires_quorum()
                            || context.is_in_grace_period()
                            || !self.unconfirmed_events.can_track_room(&room)) =>
            {
                // The requester retries: the missing emit arrives, or a quorum-committed epoch follows soon.
                context.send_response(from, self.slot, request_id, SlotResponse::NotOwner);
            }
            SlotRequest::Emit {
                room,
                emit_id,
                payload,
            } => {
                *last_emit_request = request_id.max(*last_emit_request);
                self.append_event(requester, room, emit_id, payload, context)
            }
            SlotRequest::ReadMissedEntries { .. } | SlotRequest::ReadRoomHistory { .. } => {
                self.on_read(requester, request, None, context)
            }
            SlotRequest::PlanDeletion { .. } if !has_quorum => {
                context.send_response(from, self.slot, request_id, SlotResponse::NotOwner);
            }
            SlotRequest::PlanDeletion { room, up_to } => {
                self.plan_deletion(requester, &room, up_to, context)
            }
            other => {
                if let Some(response) =
                    self.apply_recovery_record_request(requester, other, context)
                {
                    context.send_response(from, self.slot, request_id, response);
                }
            }
        }
    }

    /// Sends a negative response, but only after a no-op entry has committed.
    ///
    /// A node that was paused may not know yet that it was replaced, and what it lacks may exist at
    /// the new owner. The commit proves that it still owns the slot.
    pub(super) fn reject_after_barrier_commit(
        &mut self,
        requester: Requester,
        outcome: ResponseAfterCommit,
        context: &mut NodeContext,
    ) {
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        if !owner_state
            .commit_waiters
            .contains(owner_state.last_barrier_entry_seq, requester)
        {
            owner_state.deferred_rejections.insert(requester, outcome);
            self.append_barrier_entry(context);
        }
    }

    /// Appends one barrier entry for all pending denials, unless one is in flight. A barrier proves
    /// nothing for requests that arrive after it, so those wait for the next.
    fn append_barrier_entry(&mut self, context: &mut NodeContext) {
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        if owner_state.last_barrier_entry_seq > owner_state.commit_seq
            || owner_state.deferred_rejections.is_empty()
        {
            return;
        }
        let pending_denials = std::mem::take(&mut owner_state.deferred_rejections);
        let seq = self.append_no_op(context);
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            owner_state.last_barrier_entry_seq = seq;
        }
        for (requester, outcome) in pending_denials {
            self.respond_on_commit(seq, requester, outcome, context);
        }
    }

    /// Appends an entry without an effect, and returns its sequence number.
    pub(super) fn append_no_op(&mut self, context: &NodeContext) -> u64 {
        let private_session_id = PrivateSessionId::from_static(BARRIER_ENTRY_SESSION_ID);
        self.append_entry(
            EntryBody::RecoveryRecordChange {
                private_session_id,
                record: None,
            },
            context,
        )
    }

    fn append_event(
        &mut self,
        requester: Requester,
        room: Room,
        emit_id: Bytes,
        payload: Bytes,
        context: &mut NodeContext,
    ) {
        let id_ttl_ms = context.settings.log_limits.emit_id_ttl_ms;
        let own = self.owned_epoch();
        let known = self.log.find_by_emit_id(&room, &emit_id).or_else(|| {
            self.log
                .find_by_emit_id(&room, &other_form_of_emit_id(&room, &emit_id)?)
        });
        let known = known.filter(|entry| {
            let age_ms = context
                .now
                .wall_clock_ms
                .saturating_sub(entry.appended_at_ms);
            (age_ms <= id_ttl_ms || self.log.may_be_recent(entry.position.seq))
                && (context
                    .enabled_rules
                    .is_enabled(Rule::DedupEmitsAcrossEpochs)
                    || Some(entry.position.epoch) == own)
        });
        let known = known.map(|entry| entry.position.seq);
        if known.is_some() {
            let (room, emit_id) = (room.clone(), emit_id.clone());
            context
                .queued_actions
                .push(Action::EmitDeduplicated { room, emit_id });
        }
        // A sender that cannot retry cannot act on a conflict either.
        let is_conflict = known
            .filter(|_| !emit_id.starts_with(RETRIED_ID_PREFIX.as_bytes()))
            .and_then(|seq| self.log.payload_of_event(seq))
            .is_some_and(|first| !(context.settings.is_same_event)(first, &payload));
        let seq = known.unwrap_or_else(|| {
            let payload = Some(payload);
            self.append_entry(
                EntryBody::Event {
                    room,
                    emit_id,
                    payload,
                },
                context,
            )
        });
        let response = match is_conflict {
            true => ResponseAfterCommit::IdConflict,
            false => ResponseAfterCommit::Committed,
        };
        self.respond_on_commit(seq, requester, response, context);
    }

    /// Appends an entry and returns its sequence number. It is stored and replicated in one batch
    /// with the other entries of this turn.
    pub(super) fn append_entry(&mut self, body: EntryBody, context: &NodeContext) -> u64 {
        let epoch = self.owned_epoch().unwrap_or_default();
        self.log
            .append(epoch, context.now.wall_clock_ms, body)
            .position
            .seq
    }

    /// Responds to a request once the entry at `seq` is committed.
    pub(super) fn respond_on_commit(
        &mut self,
        seq: u64,
        requester: Requester,
        response: ResponseAfterCommit,
        context: &mut NodeContext,
    ) {
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            owner_state.commit_waiters.insert(CommitWaiter {
                seq,
                requester,
                response,
            });
        }
        self.respond_to_commit_waiters(context);
    }

    /// Submits new entries to the disk and replicates them to the follower.
    pub(super) fn flush_appends(&mut self, context: &mut NodeContext) {
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return;
        };
        let (epoch, submitted_seq, end) = (
            owner_state.epoch,
            owner_state.submitted_to_disk_seq,
            self.log.end_seq,
        );
        if submitted_seq == end {
            return;
        }
        let mut writes = self.log.writes_for_entries_after(submitted_seq);
        if !owner_state.quorum_committed {
            self.mark_events_unconfirmed_after(submitted_seq, &mut writes, context);
        }
        context.store_log_writes(
            self.slot,
            writes,
            Some(WriteContinuation::OwnerLogFlushed(self.slot, epoch, end)),
        );
        // Entries with an early notification must be stored here first, and are then sent together
        // with it.
        let needs_notify = self.needs_early_notify(submitted_seq);
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            owner_state.submitted_to_disk_seq = end;
            if !needs_notify
                || !context
                    .enabled_rules
                    .is_enabled(Rule::StoreBeforeEarlyNotify)
            {
                owner_state.allow_replication_up_to(end, context);
            }
        }
        self.replicate_to_follower(context);
        if !context
            .enabled_rules
            .is_enabled(Rule::StoreBeforeEarlyNotify)
        {
            self.send_early_notify(context);
        }
    }

    pub(super) fn on_owner_log_flushed(
        &mut self,
        epoch: EpochId,
        seq: u64,
        context: &mut NodeContext,
    ) {
        if let ReplicaRole::Owner(owner_state) = &mut self.role
            && owner_state.epoch == epoch
        {
            owner_state.flushed_seq = owner_state.flushed_seq.max(seq);
            owner_state.allow_replication_up_to(seq, context);
            self.replicate_to_follower(context);
            self.send_early_notify(context);
            self.advance_commit(context);
        }
    }

    pub(super) fn advance_commit(&mut self, context: &mut NodeContext) {
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        let mut up_to = owner_state.flushed_seq;
        if owner_state.replica_set.len() > 1
            && context.enabled_rules.is_enabled(Rule::CommitAwaitsFollower)
        {
            up_to = up_to.min(owner_state.follower_acked_seq);
        }
        if up_to > owner_state.commit_seq {
            owner_state.commit_seq = up_to;
            context.queued_actions.push(super::Action::LogCommitted {
                slot: self.slot,
                position: Position {
                    epoch: owner_state.epoch,
                    seq: up_to,
                },
                quorum_committed: owner_state.quorum_committed,
            });
            // Feed before responding: a requester may rely on its own node's subscribers having the
            // event.
            self.send_committed_to_feeds(context);
            let mut writes = Vec::new();
            self.trim_deleted_events(&mut writes);
            context.store_log_writes(self.slot, writes, None);
            self.respond_to_commit_waiters(context);
            self.append_barrier_entry(context);
        }
    }

    fn respond_to_commit_waiters(&mut self, context: &mut NodeContext) {
        while let ReplicaRole::Owner(owner_state) = &mut self.role
            && let Some(waiter) = owner_state
                .commit_waiters
                .pop_committed(owner_state.commit_seq)
        {
            let CommitWaiter {
                seq,
                requester,
                response,
            } = waiter;
            let (replica_count, quorum_committed, own) = (
                owner_state.replica_set.len() as u8,
                owner_state.quorum_committed,
                owner_state.epoch,
            );
            let epoch = self.log.epoch_chain.epoch_for_seq(seq).unwrap_or(own);
            let position = Position { epoch, seq };
            let request_id = requester.request_id;
            if matches!(response, ResponseAfterCommit::IdConflict) {
                let conflict = SlotMessage::EmitIdConflict { request_id };
                context.send_message(requester.node, self.slot, conflict);
            }
            let (response, evict) = match response {
                ResponseAfterCommit::Committed | ResponseAfterCommit::IdConflict => {
                    let done = SlotResponse::Committed {
                        position,
                        replica_count,
                        quorum_committed,
                    };
                    (done, None)
                }
                ResponseAfterCommit::RecoveryRecordTakenOver(takeover) => {
                    let (record, evict) = *takeover;
                    let taken = SlotResponse::RecoveryRecordTakenOver {
                        record: Box::new(record),
                        position,
                        quorum_committed,
                    };
                    (taken, evict)
                }
                ResponseAfterCommit::DeletionPlanned(deletion) => (
                    SlotResponse::DeletionPlanned {
                        deletion: *deletion,
                    },
                    None,
                ),
                ResponseAfterCommit::RecoveryRecordLost => (SlotResponse::RecoveryRecordLost, None),
                ResponseAfterCommit::HistoryUnavailable => (SlotResponse::InvalidRequest, None),
            };
            let message = SlotMessage::Response {
                request_id,
                response,
            };
            if quorum_committed || epoch == own {
                context.send_message(requester.node, self.slot, message);
            } else {
                self.respond_to_retried_emit(seq, requester.node, message, context);
            }
            if let Some((private_session_id, evicted_connection)) = evict {
                context.send_message(
                    evicted_connection.node,
                    self.slot,
                    SlotMessage::EvictReplacedConnection {
                        private_session_id,
                        evicted_connection,
                    },
                );
            }
        }
    }
}
