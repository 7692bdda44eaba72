//! The requests that a slot's owner answers once their entries are committed.

use std::collections::VecDeque;

use super::{NodeId, PrivateSessionId, RecoveryRecord, RecoveryRecordOwner};

/// Number of waiters for which an emptied queue keeps its capacity.
const MAX_IDLE_CAPACITY: usize = 8;

/// The response to send once an entry is committed.
#[derive(Clone, Debug)]
pub(super) enum ResponseAfterCommit {
    Committed,
    /// The entry has the emit's id, but another event.
    IdConflict,
    /// The record was taken over. Also names the previous owner to evict, if any.
    RecoveryRecordTakenOver(
        Box<(
            RecoveryRecord,
            Option<(PrivateSessionId, RecoveryRecordOwner)>,
        )>,
    ),
    /// The record does not exist here.
    RecoveryRecordLost,
    /// The history after a position is unavailable here.
    HistoryUnavailable,
    DeletionPlanned(Box<super::Deletion>),
}

/// The node and request to which a response is addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Requester {
    pub(super) node: NodeId,
    /// The requesting node's id for the request.
    pub(super) request_id: u64,
}

/// A request that waits for the entry at `seq`.
#[derive(Clone, Debug)]
pub(super) struct CommitWaiter {
    pub(super) seq: u64,
    pub(super) requester: Requester,
    pub(super) response: ResponseAfterCommit,
}

impl CommitWaiter {
    fn awaits_plain_commit_ack_to(&self, node: NodeId) -> bool {
        self.requester.node == node && matches!(self.response, ResponseAfterCommit::Committed)
    }
}

/// A slot's waiters, by sequence number and then by arrival.
#[derive(Clone, Debug, Default)]
pub(super) struct CommitWaiters(VecDeque<CommitWaiter>);

impl CommitWaiters {
    pub(super) fn insert(&mut self, waiter: CommitWaiter) {
        self.0.insert(self.count_up_to(waiter.seq), waiter);
    }

    /// Removes the first waiter if its entry is committed.
    pub(super) fn pop_committed(&mut self, commit_seq: u64) -> Option<CommitWaiter> {
        if self.0.is_empty() {
            self.0.shrink_to(MAX_IDLE_CAPACITY);
        }
        (self.0.front()?.seq <= commit_seq).then(|| self.0.pop_front())?
    }

    pub(super) fn contains(&self, seq: u64, requester: Requester) -> bool {
        let waiters = self.0.range(..self.count_up_to(seq)).rev();
        waiters
            .take_while(|it| it.seq == seq)
            .any(|it| it.requester == requester)
    }

    /// Returns whether `node` has a request that waits only for the commit of an entry above
    /// `after`.
    pub(super) fn has_request_after(&self, node: NodeId, after: u64) -> bool {
        let mut waiters = self.0.range(self.count_up_to(after)..);
        waiters.any(|it| it.awaits_plain_commit_ack_to(node))
    }

    /// Removes a node's requests that wait only for the commit of an entry in `(after, up_to]`.
    /// Returns each request id with its entry's sequence number.
    pub(super) fn take_requests(
        &mut self,
        node: NodeId,
        after: u64,
        up_to: u64,
    ) -> Vec<(u64, u64)> {
        let mut taken = Vec::new();
        self.0.retain(|it| {
            let is_taken = after < it.seq && it.seq <= up_to && it.awaits_plain_commit_ack_to(node);
            taken.extend(is_taken.then_some((it.requester.request_id, it.seq)));
            !is_taken
        });
        taken
    }

    pub(super) fn into_requesters(self) -> impl Iterator<Item = Requester> {
        self.0.into_iter().map(|it| it.requester)
    }

    fn count_up_to(&self, seq: u64) -> usize {
        self.0.partition_point(|it| it.seq <= seq)
    }
}
