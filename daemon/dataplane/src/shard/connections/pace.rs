//! PURE: whether a client keeps up with its output, reads it more slowly, or does not read at all.

/// Queued bytes from which a client that reads counts as lagging.
pub(crate) const MIN_LAG_BYTES: usize = 64 << 10;

/// Number of sweeps without progress after which a client is stalled. Two are a second apart.
const STALL_SWEEPS: u8 = 2;

/// A client's progress with the output that a flush could not write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadPace {
    /// Whether the last flush left output in the queue.
    is_behind: bool,
    /// Whether the client has read since it fell behind, and has not stalled since.
    is_reading: bool,
    is_lagging: bool,
    sweeps_without_progress: u8,
    /// Whether the client has shown that it reads, although buffers hide that for seconds.
    pub(super) reads_in_steps: bool,
}

impl ReadPace {
    /// Returns whether the client is far behind although it reads. Only such a client gains from
    /// slower emitters.
    pub(crate) fn is_lagging(self) -> bool {
        self.is_lagging
    }

    pub(crate) fn is_behind(self) -> bool {
        self.is_behind
    }

    /// Returns whether the client has had output, and has read none, for at least a second.
    pub(crate) fn is_stalled(self) -> bool {
        self.sweeps_without_progress >= STALL_SWEEPS
    }

    /// Records a flush, and updates the shard's count of lagging clients.
    #[inline]
    pub(super) fn on_flush(
        &mut self,
        sent_bytes: usize,
        queued_bytes: usize,
        lagging_count: &mut usize,
    ) {
        if sent_bytes > 0 || queued_bytes == 0 {
            self.sweeps_without_progress = 0;
            self.is_reading = self.is_behind && queued_bytes > 0;
        }
        self.is_behind = queued_bytes > 0;
        self.set_lagging(
            self.is_reading && queued_bytes >= MIN_LAG_BYTES,
            lagging_count,
        );
    }

    /// Records a sweep, and updates the shard's count of lagging clients.
    pub(super) fn on_sweep(&mut self, lagging_count: &mut usize) {
        if self.is_behind && !self.is_stalled() {
            self.sweeps_without_progress += 1;
            self.is_reading &= !self.is_stalled();
            self.set_lagging(self.is_lagging && self.is_reading, lagging_count);
        }
    }

    fn set_lagging(&mut self, is_lagging: bool, lagging_count: &mut usize) {
        *lagging_count = *lagging_count + usize::from(is_lagging) - usize::from(self.is_lagging);
        self.is_lagging = is_lagging;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_lags_only_while_it_reads() {
        let (mut pace, mut count) = (ReadPace::default(), 0);
        // The kernel takes the first bytes even if the client does not read.
        pace.on_flush(1000, MIN_LAG_BYTES, &mut count);
        pace.on_flush(0, 2 * MIN_LAG_BYTES, &mut count);
        assert_eq!(count, 0);
        pace.on_flush(1000, MIN_LAG_BYTES, &mut count);
        pace.on_sweep(&mut count);
        assert_eq!((count, pace.is_stalled()), (1, false));
        pace.on_sweep(&mut count);
        pace.on_flush(0, 2 * MIN_LAG_BYTES, &mut count);
        assert_eq!((count, pace.is_stalled()), (0, true));
        pace.on_flush(1000, MIN_LAG_BYTES, &mut count);
        assert_eq!((count, pace.is_stalled()), (1, false));
        pace.on_flush(MIN_LAG_BYTES, 0, &mut count);
        assert_eq!(count, 0);
    }
}
