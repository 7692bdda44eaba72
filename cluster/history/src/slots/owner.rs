//! The owner's side of a slot: orders appends, replicates and commits them, and responds to
//! requests.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::context::{AfterWrite, Context};
use super::early_notify::SentNotifications;
use super::entry::{MAX_EVENT_BYTES, MAX_NAME_BYTES};
use super::feed::FeedSenders;
use super::follow::push_record_write;
use super::replica::{Role, SlotReplica};
use super::replication::ReplicationWindow;
use super::rules::{Rule, Rules};
use super::{
    EntryBody, EpochId, LogWrite, NodeId, Pid, Position, RecordOwner, RecoveryRecord, Room,
    SlotMessage, SlotNo, SlotRequest, SlotResponse,
};

/// Time without an acknowledgement after which failover replaces the follower in a new epoch.
const FOLLOWER_TIMEOUT_MS: u64 = 1000;

/// Pid of the no-op entry that serves as a barrier. The entry deletes this record, which never
/// exists because real pids are longer.
const NOOP_PID: &[u8] = b"nobody";

/// The response to send once an entry is committed.
#[derive(Clone, Debug)]
pub(super) enum PendingOutcome {
    Committed,
    /// The record was taken over. Also names the previous owner to evict, if any.
    RecordTaken(RecoveryRecord, Option<(Pid, RecordOwner)>),
    /// The record does not exist here.
    RecordLost,
    /// The history after a position is unavailable here.
    Invalid,
}

/// The node and request to which a response is addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Requester {
    pub(super) node: NodeId,
    /// The requesting node's id for the request.
    pub(super) request_id: u64,
}

/// A request that is answered once its entry is committed.
#[derive(Clone, Debug)]
struct CommitWaiter {
    requester: Requester,
    outcome: PendingOutcome,
}

impl CommitWaiter {
    fn is_plain_commit_for(&self, node: NodeId) -> bool {
        self.requester.node == node && matches!(self.outcome, PendingOutcome::Committed)
    }
}

/// State of an epoch that this node owns.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerState {
    pub(super) epoch: EpochId,
    pub(super) replica_set: Vec<NodeId>,
    pub(super) quorum_committed: bool,
    /// Whether the epoch was quorum-committed when it opened. Its claim still says so after a
    /// demotion.
    pub(super) claims_quorum: bool,
    /// Cluster size at the time of opening.
    pub(super) cluster_size: u64,
    /// Sequence number up to which the log is committed and readable.
    pub(super) commit_seq: u64,
    /// Sequence number up to which the owner has flushed the log. `acked_seq` is the follower's.
    flushed_seq: u64,
    pub(super) acked_seq: u64,
    /// Sequence number up to which entries were submitted to the disk.
    submitted_seq: u64,
    /// Sequence number up to which entries may be sent to the follower.
    pub(super) sendable_seq: u64,
    /// Time at which the follower last made progress or was up to date.
    pub(super) last_ack_at_ms: u64,
    pub(super) replication: ReplicationWindow,
    pub(super) notifications: SentNotifications,
    waiters: BTreeMap<u64, Vec<CommitWaiter>>,
    /// Negative responses that wait for the next barrier entry. `barrier_seq` is the latest
    /// barrier.
    pending_denials: BTreeMap<Requester, PendingOutcome>,
    barrier_seq: u64,
    pub(super) feeds: FeedSenders,
    /// Time since which each boot that owns records has been seen as dead.
    pub(super) dead_boots_since_ms: BTreeMap<(NodeId, u64), u64>,
    pub(super) swept_at_ms: u64,
}

impl OwnerState {
    pub(super) fn new(
        epoch: EpochId,
        replica_set: Vec<NodeId>,
        quorum_committed: bool,
        cluster_size: u64,
        end: u64,
        context: &Context,
    ) -> Self {
        Self {
            epoch,
            replica_set,
            quorum_committed,
            claims_quorum: quorum_committed,
            cluster_size,
            commit_seq: end,
            flushed_seq: end,
            acked_seq: end,
            submitted_seq: end,
            sendable_seq: end,
            last_ack_at_ms: context.now.monotonic_ms,
            replication: ReplicationWindow::new(end),
            swept_at_ms: context.now.monotonic_ms,
            ..Self::default()
        }
    }

    pub(super) fn follower(&self) -> Option<NodeId> {
        self.replica_set.get(1).copied()
    }

    /// Returns whether the follower has left entries unacknowledged for too long.
    pub(super) fn is_follower_late(&self, now_ms: u64) -> bool {
        self.replica_set.len() > 1
            && self.acked_seq < self.sendable_seq
            && now_ms >= self.last_ack_at_ms + FOLLOWER_TIMEOUT_MS
    }

    /// Allows entries up to `seq` to be sent to the follower.
    fn allow_send_up_to(&mut self, seq: u64, now_ms: u64) {
        if self.acked_seq == self.sendable_seq {
            self.last_ack_at_ms = now_ms;
        }
        self.sendable_seq = self.sendable_seq.max(seq);
    }

    /// Returns the sequence number up to which entries are both stored here and sent to the
    /// follower.
    pub(super) fn sent_and_stored(&self, rules: Rules) -> u64 {
        match rules.is_enabled(Rule::StoreBeforeEarlyNotify) {
            true => self.flushed_seq.min(self.replication.sent_up_to()),
            false => self.replication.sent_up_to(),
        }
    }

    /// Returns whether a node waits for the plain commit of an entry above `after`.
    pub(super) fn has_waiter_after(&self, node: NodeId, after: u64) -> bool {
        let mut waiting = self.waiters.range(after + 1..).flat_map(|(_, it)| it);
        waiting.any(|it| it.is_plain_commit_for(node))
    }

    /// Removes a node's requests that wait only for the commit of an entry in `(after, up_to]`.
    /// Returns each request id with its entry's sequence number.
    pub(super) fn take_commit_waiters(
        &mut self,
        node: NodeId,
        after: u64,
        up_to: u64,
    ) -> Vec<(u64, u64)> {
        let mut completed = Vec::new();
        for (seq, waiting) in self.waiters.range_mut(after + 1..=up_to.max(after + 1)) {
            let done = waiting.extract_if(.., |it| *seq <= up_to && it.is_plain_commit_for(node));
            completed.extend(done.map(|it| (it.requester.request_id, *seq)));
        }
        completed
    }

    /// Responds `NotOwner` to all waiting requests, whose outcome is unknown.
    pub(super) fn reject_waiters(self, slot: SlotNo, context: &mut Context) {
        let waiting = self.waiters.into_values().flatten();
        let waiting = waiting.map(|it| it.requester);
        for Requester { node, request_id } in waiting.chain(self.pending_denials.into_keys()) {
            let response = SlotResponse::NotOwner;
            context.send(
                node,
                slot,
                SlotMessage::Response {
                    request_id,
                    response,
                },
            );
        }
    }
}

impl SlotReplica {
    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request_id: u64,
        request: SlotRequest,
        context: &mut Context,
    ) {
        let Role::Owner(owner_state) = &self.role else {
            let response = SlotResponse::NotOwner;
            return context.send(
                from,
                self.slot,
                SlotMessage::Response {
                    request_id,
                    response,
                },
            );
        };
        let has_quorum = owner_state.quorum_committed;
        let requester = Requester {
            node: from,
            request_id,
        };
        match request {
            SlotRequest::Emit { room, id, payload }
                if room.len() > MAX_NAME_BYTES || id.len() + payload.len() > MAX_EVENT_BYTES =>
            {
                // An entry that the store rejects would fail its whole batch.
                let response = SlotResponse::Invalid;
                context.send(
                    from,
                    self.slot,
                    SlotMessage::Response {
                        request_id,
                        response,
                    },
                );
            }
            SlotRequest::Emit { room, .. }
                if !has_quorum
                    && (context.settings.requires_quorum || !self.unconfirmed.can_track(&room)) =>
            {
                // The requester retries, in case a quorum-committed epoch follows soon.
                let response = SlotResponse::NotOwner;
                context.send(
                    from,
                    self.slot,
                    SlotMessage::Response {
                        request_id,
                        response,
                    },
                );
            }
            SlotRequest::Emit { room, id, payload } => {
                self.append_event(requester, room, id, payload, context)
            }
            SlotRequest::ReadMissed {
                rooms,
                required_positions,
                up_to,
            } => {
                let response = self.read_missed(&rooms, &required_positions, up_to, context);
                self.respond_to_read(requester, response, context);
            }
            SlotRequest::ReadRoom { room, after, limit } => {
                let response = self.read_room(&room, after, limit, context);
                self.respond_to_read(requester, response, context);
            }
            other => {
                if let Some(response) = self.change_record(requester, other, context) {
                    context.send(
                        from,
                        self.slot,
                        SlotMessage::Response {
                            request_id,
                            response,
                        },
                    );
                }
            }
        }
    }

    fn respond_to_read(
        &mut self,
        requester: Requester,
        response: SlotResponse,
        context: &mut Context,
    ) {
        if matches!(response, SlotResponse::Invalid) {
            return self.deny_after_barrier(requester, PendingOutcome::Invalid, context);
        }
        let Requester { node, request_id } = requester;
        context.send(
            node,
            self.slot,
            SlotMessage::Response {
                request_id,
                response,
            },
        );
    }

    /// Sends a negative response, but only after a no-op entry has committed.
    ///
    /// A node that was paused may not know yet that it was replaced, and what it lacks may exist at
    /// the new owner. The commit proves that it still owns the slot.
    pub(super) fn deny_after_barrier(
        &mut self,
        requester: Requester,
        outcome: PendingOutcome,
        context: &mut Context,
    ) {
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let mut in_flight = owner_state
            .waiters
            .get(&owner_state.barrier_seq)
            .into_iter()
            .flatten();
        if !in_flight.any(|it| it.requester == requester) {
            owner_state.pending_denials.insert(requester, outcome);
            self.append_barrier(context);
        }
    }

    /// Appends one barrier entry for all pending denials, unless one is in flight. A barrier proves
    /// nothing for requests that arrive after it, so those wait for the next.
    fn append_barrier(&mut self, context: &mut Context) {
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        if owner_state.barrier_seq > owner_state.commit_seq
            || owner_state.pending_denials.is_empty()
        {
            return;
        }
        let pending_denials = std::mem::take(&mut owner_state.pending_denials);
        let pid = Pid::from_static(NOOP_PID);
        let seq = self.append(EntryBody::Record { pid, record: None }, context);
        if let Role::Owner(owner_state) = &mut self.role {
            owner_state.barrier_seq = seq;
        }
        for (requester, outcome) in pending_denials {
            self.respond_on_commit(seq, requester, outcome, context);
        }
    }

    fn append_event(
        &mut self,
        requester: Requester,
        room: Room,
        id: Bytes,
        payload: Bytes,
        context: &mut Context,
    ) {
        let id_ttl_ms = context.settings.limits.id_ttl_ms;
        let own = self.owned_epoch();
        let known = self.log.find_by_id(&room, &id).filter(|entry| {
            context.now.wall_ms.saturating_sub(entry.appended_at_ms) <= id_ttl_ms
                && (context.rules.is_enabled(Rule::DedupAcrossEpochs)
                    || Some(entry.position.epoch) == own)
        });
        let known = known.map(|entry| entry.position.seq);
        let seq = known.unwrap_or_else(|| {
            let payload = Some(payload);
            self.append(EntryBody::Event { room, id, payload }, context)
        });
        self.respond_on_commit(seq, requester, PendingOutcome::Committed, context);
    }

    /// Appends an entry and returns its sequence number. It is stored and replicated in one batch
    /// with the other entries of this turn.
    pub(super) fn append(&mut self, body: EntryBody, context: &Context) -> u64 {
        let epoch = self.owned_epoch().unwrap_or_default();
        self.log
            .append(epoch, context.now.wall_ms, body)
            .position
            .seq
    }

    /// Responds to a request once the entry at `seq` is committed.
    pub(super) fn respond_on_commit(
        &mut self,
        seq: u64,
        requester: Requester,
        outcome: PendingOutcome,
        context: &mut Context,
    ) {
        let waiting = CommitWaiter { requester, outcome };
        if let Role::Owner(owner_state) = &mut self.role {
            owner_state.waiters.entry(seq).or_default().push(waiting);
        }
        self.respond_to_committed(context);
    }

    /// Submits new entries to the disk and replicates them to the follower.
    pub(super) fn flush_appends(&mut self, context: &mut Context) {
        let Role::Owner(owner_state) = &self.role else {
            return;
        };
        let (epoch, submitted_seq, end) = (
            owner_state.epoch,
            owner_state.submitted_seq,
            self.log.end_seq,
        );
        if submitted_seq == end {
            return;
        }
        let mut writes = Vec::new();
        for entry in self.log.range(submitted_seq, end) {
            push_record_write(entry, &mut writes);
            writes.push(LogWrite::PutEntry(entry.clone()));
        }
        if !owner_state.quorum_committed {
            self.mark_unconfirmed_after(submitted_seq, &mut writes, context);
        }
        context.store(
            self.slot,
            writes,
            Some(AfterWrite::OwnerFlushed(self.slot, epoch, end)),
        );
        // Entries with an early notification must be stored here first, and are then sent together
        // with it.
        let needs_notify = self.needs_early_notify(submitted_seq, context);
        if let Role::Owner(owner_state) = &mut self.role {
            owner_state.submitted_seq = end;
            if !needs_notify || !context.rules.is_enabled(Rule::StoreBeforeEarlyNotify) {
                owner_state.allow_send_up_to(end, context.now.monotonic_ms);
            }
        }
        self.replicate(context);
        if !context.rules.is_enabled(Rule::StoreBeforeEarlyNotify) {
            self.send_early_notify(context);
        }
    }

    pub(super) fn on_flushed(&mut self, epoch: EpochId, seq: u64, context: &mut Context) {
        if let Role::Owner(owner_state) = &mut self.role
            && owner_state.epoch == epoch
        {
            owner_state.flushed_seq = owner_state.flushed_seq.max(seq);
            owner_state.allow_send_up_to(seq, context.now.monotonic_ms);
            self.replicate(context);
            self.send_early_notify(context);
            self.advance_commit(context);
        }
    }

    pub(super) fn advance_commit(&mut self, context: &mut Context) {
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let mut up_to = owner_state.flushed_seq;
        if owner_state.replica_set.len() > 1 && context.rules.is_enabled(Rule::AwaitFollower) {
            up_to = up_to.min(owner_state.acked_seq);
        }
        if up_to > owner_state.commit_seq {
            owner_state.commit_seq = up_to;
            context.actions.push(super::Action::Committed {
                slot: self.slot,
                position: Position {
                    epoch: owner_state.epoch,
                    seq: up_to,
                },
                quorum_committed: owner_state.quorum_committed,
            });
            // Feed before responding: a requester may rely on its own node's subscribers having the
            // event.
            self.feed(context);
            self.respond_to_committed(context);
            self.append_barrier(context);
        }
    }

    fn respond_to_committed(&mut self, context: &mut Context) {
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let later = owner_state.waiters.split_off(&(owner_state.commit_seq + 1));
        let (replica_count, quorum_committed, own) = (
            owner_state.replica_set.len() as u8,
            owner_state.quorum_committed,
            owner_state.epoch,
        );
        for (seq, waiting) in std::mem::replace(&mut owner_state.waiters, later) {
            let epoch = self.log.chain.epoch_for_seq(seq).unwrap_or(own);
            let position = Position { epoch, seq };
            for CommitWaiter { requester, outcome } in waiting {
                let (response, evict) = match outcome {
                    PendingOutcome::Committed => {
                        let done = SlotResponse::Committed {
                            position,
                            replica_count,
                            quorum_committed,
                        };
                        (done, None)
                    }
                    PendingOutcome::RecordTaken(record, evict) => {
                        let taken = SlotResponse::RecordTaken {
                            record,
                            position,
                            quorum_committed,
                        };
                        (taken, evict)
                    }
                    PendingOutcome::RecordLost => (SlotResponse::RecordLost, None),
                    PendingOutcome::Invalid => (SlotResponse::Invalid, None),
                };
                let request_id = requester.request_id;
                let message = SlotMessage::Response {
                    request_id,
                    response,
                };
                if quorum_committed || epoch == own {
                    context.send(requester.node, self.slot, message);
                } else {
                    self.respond_to_retry(seq, requester.node, message, context);
                }
                if let Some((pid, record_owner)) = evict {
                    context.send(
                        record_owner.node,
                        self.slot,
                        SlotMessage::EvictRecordOwner { pid, record_owner },
                    );
                }
            }
        }
    }
}
