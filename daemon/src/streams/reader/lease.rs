//! A stream that this node reads: until when, and how far it has come.

use super::{LeaseRenewal, LeaseTiming, Millis};

/// What a holder knows of its stream.
#[derive(Debug)]
pub(super) struct HeldLease<T> {
    /// How often the stream was taken; on this its writes depend.
    pub(super) fence: i64,
    /// Until then nobody else has it.
    pub(super) expires_at: Millis,
    /// Changes that were accepted since there is the stream.
    pub(super) accepted_count: i64,
    /// Where to go on.
    pub(super) token: Option<T>,
    /// The token has changed since it was written.
    pub(super) is_token_dirty: bool,
    /// How often changes were missed, as far as no write has said so.
    pub(super) unsaved_gaps: i64,
    /// What the write under way says of that.
    pub(super) gaps_in_flight: i64,
    /// When the write under way was asked for.
    pub(super) write_sent_at: Option<Millis>,
    /// When the last one was.
    pub(super) last_write_at: Millis,
    /// No write before, as one has failed.
    pub(super) retry_at: Millis,
    /// How the reading of it is.
    pub(super) stream: StreamState,
    /// The node leaves: what was read is finished, and no more is read.
    pub(super) is_leaving: bool,
    /// Whether the last write that was sent releases the stream.
    pub(super) is_releasing: bool,
}

/// How the reading of a stream is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StreamState {
    /// It is read; the number tells this opening from earlier ones.
    Open(u64),
    /// It is opened again then.
    Closed(Millis),
    /// All was accepted.
    Finished,
}

impl<T: Clone> HeldLease<T> {
    /// When the next write is due.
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

    /// Whether the next write lets the stream go.
    fn should_release(&self) -> bool {
        self.is_leaving && self.stream == StreamState::Finished
    }

    /// The write that is due now.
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
