//! Erasure: compacts every segment, so that no file holds a row that was dead at the request.

use std::io;
use std::time::{Duration, Instant};

use super::{Journal, JournalIndex};

/// Average rate at which repeated erasures rewrite the journal.
const BYTES_PER_SECOND: u64 = 2 << 20;

/// Maximum time between the starts of two erasures, whatever the journal's size.
const MAX_PAUSE_SECONDS: u64 = 60;

/// The requested and the running erasure.
#[derive(Default)]
pub(super) struct Erasure {
    is_requested: bool,
    paused_until: Option<Instant>,
    /// Number of the first segment that may stay.
    pub(super) first_clean_segment: u32,
}

impl<R: JournalIndex> Journal<R> {
    pub(crate) fn request_erasure(&mut self) {
        self.erasure.is_requested = true;
    }

    /// Seals the active segment and hands all sealed ones to compaction, if an erasure is due.
    pub(crate) fn start_erasure_if_due(&mut self) -> io::Result<()> {
        if !self.erasure.is_requested || self.erasure.paused_until > Some(Instant::now()) {
            return Ok(());
        }
        self.start_next_segment()?;
        let pause_seconds = (self.total_bytes() / BYTES_PER_SECOND).clamp(1, MAX_PAUSE_SECONDS);
        self.erasure = Erasure {
            is_requested: false,
            paused_until: Some(Instant::now() + Duration::from_secs(pause_seconds)),
            first_clean_segment: self.active_segment.number,
        };
        Ok(())
    }
}
