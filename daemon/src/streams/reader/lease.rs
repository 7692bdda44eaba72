//! State of a stream whose lease this node holds.

use super::{LeaseRenewal, LeaseTiming, MonotonicMillis};

/// Expiry, progress and pending writes of a held lease.
#[derive(Debug)]
pub(super) struct HeldLease<T> {
    /// Fencing token, on which every renewal is conditional.
    pub(super) fencing_token: i64,
    /// Time until which no other node can hold the lease.
    pub(super) expires_at: MonotonicMillis,
    /// Number of changes that have been emitted or skipped since the stream was created.
    pub(super) processed_change_count: i64,
    /// Resume token of the last change that was emitted or skipped.
    pub(super) resume_token: Option<T>,
    /// Whether the resume token has changed since it was last written to the lease.
    pub(super) has_unsaved_resume_token: bool,
    /// Whether the resume token is written ahead of the next ordinary renewal. Progress without a
    /// change does not count, because each write to the lease advances the token again.
    pub(super) needs_checkpoint: bool,
    /// Number of gaps (runs of missed changes) that have not been recorded in the lease yet.
    pub(super) unsaved_history_loss_count: i64,
    /// Number of unsaved gaps (runs of missed changes) that the in-flight renewal records.
    pub(super) in_flight_history_loss_count: i64,
    /// Time at which the in-flight renewal was sent, if there is one.
    pub(super) pending_renewal_sent_at: Option<MonotonicMillis>,
    /// Time at which the last successful write was sent.
    pub(super) last_write_at: MonotonicMillis,
    /// Earliest time of the next write after a failed one.
    pub(super) retry_write_at: MonotonicMillis,
    /// State of the change stream.
    pub(super) stream_state: StreamState,
    /// Whether the node is shutting down: it finishes in-flight emits but reads no more changes.
    pub(super) is_shutting_down: bool,
    /// Whether the last write that was sent releases the lease.
    pub(super) is_releasing: bool,
}

/// State of the lease holder's change stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StreamState {
    /// The stream is open. The generation distinguishes this opening from earlier ones.
    Open(u64),
    /// The stream is closed and will be reopened at this time.
    Closed(MonotonicMillis),
    /// Reading has stopped, and all changes that were read have been emitted or skipped.
    Drained,
}

impl<T: Clone> HeldLease<T> {
    /// Returns when the next renewal is due.
    pub(super) fn next_renewal_at(&self, timing: &LeaseTiming) -> MonotonicMillis {
        let due = match self {
            _ if self.should_release() => self.last_write_at,
            _ if self.needs_checkpoint || self.unsaved_history_loss_count > 0 => {
                self.last_write_at + timing.checkpoint_interval
            }
            _ => self.last_write_at + timing.renew_interval,
        };
        due.max(self.retry_write_at)
    }

    /// Returns whether the next write should release the lease.
    fn should_release(&self) -> bool {
        self.is_shutting_down && self.stream_state == StreamState::Drained
    }

    /// Builds the next renewal and marks its contents as in flight.
    pub(super) fn begin_renewal(&mut self) -> LeaseRenewal<T> {
        let is_token_dirty = std::mem::take(&mut self.has_unsaved_resume_token);
        self.needs_checkpoint = false;
        self.in_flight_history_loss_count = self.unsaved_history_loss_count;
        self.is_releasing = self.should_release();
        LeaseRenewal {
            fencing_token: self.fencing_token,
            processed_change_count: self.processed_change_count,
            resume_token: self.resume_token.clone().filter(|_| is_token_dirty),
            new_history_loss_count: self.unsaved_history_loss_count,
            releases_lease: self.is_releasing,
        }
    }
}
