//! State of a stream whose lease this node holds.

use super::{LeaseRenewal, LeaseTiming, Millis};

/// Expiry, progress and pending writes of a held lease.
#[derive(Debug)]
pub(super) struct HeldLease<T> {
    /// Fencing token, on which every renewal is conditional.
    pub(super) fence: i64,
    /// Time until which no other node can hold the lease.
    pub(super) expires_at: Millis,
    /// Changes accepted since the stream was created.
    pub(super) accepted_count: i64,
    /// Resume token of the last accepted change.
    pub(super) token: Option<T>,
    /// Whether `token` has changed since it was last written.
    pub(super) is_token_dirty: bool,
    /// Gaps that have not been recorded in the lease yet.
    pub(super) unsaved_gaps: i64,
    /// Part of `unsaved_gaps` that the in-flight renewal records.
    pub(super) gaps_in_flight: i64,
    /// Time at which the in-flight renewal was sent, if there is one.
    pub(super) write_sent_at: Option<Millis>,
    /// Time at which the last successful write was sent.
    pub(super) last_write_at: Millis,
    /// Earliest time of the next write after a failed one.
    pub(super) retry_at: Millis,
    /// State of the change stream.
    pub(super) stream: StreamState,
    /// Whether the node is shutting down: it finishes in-flight emits but reads no more changes.
    pub(super) is_leaving: bool,
    /// Whether the last write that was sent releases the lease.
    pub(super) is_releasing: bool,
}

/// State of the lease holder's change stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StreamState {
    /// The stream is open. The generation distinguishes this opening from earlier ones.
    Open(u64),
    /// The stream is closed and will be reopened at this time.
    Closed(Millis),
    /// Reading has stopped, and all changes that were read have been accepted.
    Finished,
}

impl<T: Clone> HeldLease<T> {
    /// Returns when the next renewal is due.
    pub(super) fn next_write_at(&self, timing: &LeaseTiming) -> Millis {
        let due = match self {
            _ if self.should_release() => self.last_write_at,
            _ if self.is_token_dirty || self.unsaved_gaps > 0 => {
                self.last_write_at + timing.checkpoint_interval
            }
            _ => self.last_write_at + timing.renew_interval,
        };
        due.max(self.retry_at)
    }

    /// Returns whether the next write should release the lease.
    fn should_release(&self) -> bool {
        self.is_leaving && self.stream == StreamState::Finished
    }

    /// Builds the next renewal and marks its contents as in flight.
    pub(super) fn next_renewal(&mut self) -> LeaseRenewal<T> {
        let is_token_dirty = std::mem::take(&mut self.is_token_dirty);
        self.gaps_in_flight = self.unsaved_gaps;
        self.is_releasing = self.should_release();
        LeaseRenewal {
            fence: self.fence,
            accepted_count: self.accepted_count,
            token: self.token.clone().filter(|_| is_token_dirty),
            gaps: self.unsaved_gaps,
            is_released: self.is_releasing,
        }
    }
}
