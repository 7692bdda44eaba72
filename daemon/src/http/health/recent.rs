//! PURE: judges the history by its results in the last seconds, whatever caused them.

use std::collections::VecDeque;

use tidings_history::HistoryStats;

/// Number of sample intervals that count as recent.
const WINDOW_INTERVALS: usize = 10;
/// Emits count as failing if at least one in this many fails. One slot in 256 must be enough.
const EMITS_PER_TOLERATED_FAILURE: u64 = 500;

/// A sliding window over the history's counters.
#[derive(Default)]
pub(super) struct RecentResults {
    samples: VecDeque<HistoryStats>,
}

impl RecentResults {
    pub(super) fn record(&mut self, stats: HistoryStats) {
        if self.samples.len() > WINDOW_INTERVALS {
            self.samples.pop_front();
        }
        self.samples.push_back(stats);
    }

    /// Returns whether a notable share of the emits was rejected or not kept.
    pub(super) fn are_emits_failing(&self) -> bool {
        let failed = self.increase(|it| it.emits_unavailable + it.emits_without_quorum);
        failed * EMITS_PER_TOLERATED_FAILURE > self.increase(|it| it.emits_with_quorum)
    }

    /// Returns whether a history was reset or lost events, or a room's clients were disconnected.
    pub(super) fn was_history_interrupted(&self) -> bool {
        self.increase(|it| it.history_resets + it.gaps_appended + it.room_feeds_interrupted) > 0
    }

    fn increase(&self, counter: fn(&HistoryStats) -> u64) -> u64 {
        let ends = self.samples.front().zip(self.samples.back());
        ends.map_or(0, |(oldest, newest)| counter(newest) - counter(oldest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(change: fn(&mut HistoryStats)) -> RecentResults {
        let (mut recent, mut stats) = (RecentResults::default(), HistoryStats::default());
        recent.record(stats);
        stats.emits_with_quorum = 2550;
        change(&mut stats);
        recent.record(stats);
        recent
    }

    #[test]
    fn one_failing_slot_is_reported_but_not_a_rare_timeout() {
        assert!(after(|it| it.emits_without_quorum = 10).are_emits_failing());
        assert!(after(|it| it.emits_unavailable = 10).are_emits_failing());
        assert!(!after(|it| it.emits_unavailable = 1).are_emits_failing());
        assert!(!after(|it| it.emits_with_quorum = 0).are_emits_failing());
    }

    #[test]
    fn interruption_is_reported_until_it_leaves_the_window() {
        for mut recent in [
            after(|it| it.history_resets = 1),
            after(|it| it.gaps_appended = 1),
            after(|it| it.room_feeds_interrupted = 1),
        ] {
            for _ in 0..WINDOW_INTERVALS {
                assert!(recent.was_history_interrupted());
                recent.record(recent.samples[1]);
            }
            assert!(!recent.was_history_interrupted());
        }
    }
}
