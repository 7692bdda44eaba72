//! PURE: a one-minute sliding window counter, in at most [`MAX_TIME_SLICES`] slices.
//!
//! A slice starts with its first hit and takes the hits of the next [`TIME_SLICE_DURATION_MS`]. It
//! expires as a whole, one minute after its *last* hit. For any limit `L`, this guarantees:
//!
//! - at most `L` hits pass in any 60-second period;
//! - a hit counts for at most one minute plus one slice, and an instantaneous burst for exactly one
//!   minute.
//!
//! Only the sum matters, so other nodes' hits are simply added when a hit is checked
//! ([`SlidingWindow::try_record_hit_with_peer_counts`]).

use std::time::Duration;

use bytes::{Buf, BufMut};

/// Length of the window.
pub const WINDOW_MS: u64 = 60_000;
/// Length of one slice, which is the granularity of expiry.
pub const TIME_SLICE_DURATION_MS: u64 = 5_000;
/// Maximum number of live slices, given that their starts are at least `TIME_SLICE_DURATION_MS`
/// apart.
pub const MAX_TIME_SLICES: usize = (WINDOW_MS / TIME_SLICE_DURATION_MS) as usize + 1;
/// Largest step back of the clock that is not treated as a clock adjustment. Threads read the clock
/// before taking a lock, so hits may be slightly out of order.
const BACKWARD_CLOCK_TOLERANCE_MS: u64 = 1_000;
/// The part of its limit that a thinned stream may send at once, and the least number of such hits.
const BURST_DIVISOR: u32 = 6;
const MIN_BURST: u32 = 10;
/// First byte of a stored window.
const FORMAT_VERSION: u8 = 1;
const ENCODED_SLICE_BYTES: usize = 8 + 2 + 4;

/// Hits counted by other nodes: expiry in Unix milliseconds, and count.
pub type RemoteHits = (u64, u32);

/// The hits of one key in the last minute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlidingWindow {
    /// The time slices that still count, oldest first. Each has at least one hit.
    time_slices: Vec<TimeSlice>,
}

/// Hits that expire together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeSlice {
    /// Time of the first hit, in Unix milliseconds.
    start_ms: u64,
    /// Time from the first to the last hit; less than [`TIME_SLICE_DURATION_MS`].
    first_to_last_hit_ms: u16,
    hit_count: u32,
}

/// The result of checking a hit against the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateLimitDecision {
    /// The hit was counted.
    Allowed {
        /// Number of further hits that would pass right now.
        remaining_hits: u32,
    },
    /// The hit was not counted, so that a rejected client does not prolong its own wait.
    Rejected {
        /// Time until the next hit can pass, if nothing else is counted meanwhile.
        retry_after: Duration,
    },
}

impl SlidingWindow {
    /// Counts one hit, unless the window already has `limit` hits.
    pub fn try_record_hit(&mut self, now_ms: u64, limit: u32) -> RateLimitDecision {
        self.try_record_hit_with_peer_counts(&[], now_ms, limit)
    }

    /// Counts one hit, unless local and `remote` hits already total `limit`. `remote` must be
    /// sorted by expiry.
    pub fn try_record_hit_with_peer_counts(
        &mut self,
        remote: &[RemoteHits],
        now_ms: u64,
        limit: u32,
    ) -> RateLimitDecision {
        let now_ms = self.expire_old_slices(now_ms);
        let decision = self.check(remote, now_ms, limit);
        if matches!(decision, RateLimitDecision::Allowed { .. }) {
            self.record_hit(now_ms);
        }
        decision
    }

    /// Returns what would become of a hit, without counting it.
    pub fn check(&mut self, remote: &[RemoteHits], now_ms: u64, limit: u32) -> RateLimitDecision {
        let now_ms = self.expire_old_slices(now_ms);
        let count = self
            .total_hits()
            .saturating_add(sum_remote_hits(remote, now_ms));
        match limit.checked_sub(count.saturating_add(1)) {
            Some(remaining_hits) => RateLimitDecision::Allowed { remaining_hits },
            None => RateLimitDecision::Rejected {
                retry_after: self.retry_after(remote, now_ms, limit),
            },
        }
    }

    /// Counts one hit of a stream that is thinned out, rather than stopped, above `limit`. Returns the
    /// time until the next hit can pass if this one cannot.
    ///
    /// From the start of each slice, a burst may pass at once, and the rest of `limit` evenly.
    pub fn try_record_even_hit(
        &mut self,
        remote: &[RemoteHits],
        now_ms: u64,
        limit: u32,
    ) -> Result<(), Duration> {
        let now_ms = self.expire_old_slices(now_ms);
        let burst = u64::from((limit / BURST_DIVISOR).max(limit.min(MIN_BURST)));
        let own = self.time_slices.iter();
        let own = own.map(|it| (it.start_ms, it.expires_at_ms(), it.hit_count));
        // Only the end of a peer's slice is known.
        let remote = remote.iter().filter(|it| is_unexpired(it, now_ms));
        let remote = remote.map(|&(expires_at_ms, hits)| {
            let start_ms = expires_at_ms.saturating_sub(WINDOW_MS + TIME_SLICE_DURATION_MS);
            (start_ms, expires_at_ms, hits)
        });
        let mut slices = Vec::from_iter(own.chain(remote));
        slices.sort_unstable();
        let (mut total, mut due_ms) = (1, now_ms);
        for (start_ms, expires_at_ms, hits) in slices.into_iter().rev() {
            total += u64::from(hits);
            if total > burst {
                let needed_ms = ((total - burst) * WINDOW_MS).checked_div(u64::from(limit) - burst);
                let earned_at_ms = needed_ms.map_or(u64::MAX, |it| start_ms + it);
                due_ms = due_ms.max(earned_at_ms.min(expires_at_ms));
            }
        }
        if due_ms > now_ms {
            return Err(Duration::from_millis(due_ms - now_ms));
        }
        self.record_hit(now_ms);
        Ok(())
    }

    /// Removes the newest hit, which turned out to be exempt.
    pub fn refund_hit(&mut self, now_ms: u64) {
        self.expire_old_slices(now_ms);
        let Some(newest) = self.time_slices.last_mut() else {
            return;
        };
        newest.hit_count -= 1;
        if newest.hit_count == 0 {
            self.time_slices.pop();
        }
    }

    /// Returns whether the window is empty, so that its key can be removed.
    pub fn is_idle(&mut self, now_ms: u64) -> bool {
        self.expire_old_slices(now_ms);
        self.time_slices.is_empty()
    }

    /// Returns the time of the newest hit, or `None` if the window is empty.
    pub fn last_hit_at_ms(&self) -> Option<u64> {
        self.time_slices.last().map(TimeSlice::last_hit_at_ms)
    }

    /// Returns when the window will be empty, in Unix milliseconds; 0 if it already is.
    pub fn expires_at_ms(&self) -> u64 {
        self.time_slices.last().map_or(0, TimeSlice::expires_at_ms)
    }

    /// Returns each slice as remaining lifetime in milliseconds and hit count.
    pub fn ttl_and_hit_count_pairs(&mut self, now_ms: u64) -> impl Iterator<Item = (u32, u32)> {
        let now_ms = self.expire_old_slices(now_ms);
        let left =
            move |slice: &TimeSlice| ((slice.expires_at_ms() - now_ms) as u32, slice.hit_count);
        self.time_slices.iter().map(left)
    }

    /// Serializes the window: a version byte, then each slice as start (u64), span (u16) and hits
    /// (u32), all big-endian.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1 + self.time_slices.len() * ENCODED_SLICE_BYTES);
        bytes.push(FORMAT_VERSION);
        for slice in &self.time_slices {
            bytes.put_u64(slice.start_ms);
            bytes.put_u16(slice.first_to_last_hit_ms);
            bytes.put_u32(slice.hit_count);
        }
        bytes
    }

    /// Decodes a window. Returns `None` for bytes that [`Self::to_bytes`] cannot produce.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&FORMAT_VERSION, rest) = bytes.split_first()? else {
            return None;
        };
        let (chunks, remainder) = rest.as_chunks::<ENCODED_SLICE_BYTES>();
        if !remainder.is_empty() || chunks.len() > MAX_TIME_SLICES {
            return None;
        }
        let time_slices: Vec<TimeSlice> = chunks
            .iter()
            .map(|it| TimeSlice::from_bytes(it))
            .collect::<Option<_>>()?;
        let apart =
            |pair: &[TimeSlice]| pair[1].start_ms - pair[0].start_ms >= TIME_SLICE_DURATION_MS;
        let ordered = time_slices
            .windows(2)
            .all(|pair| pair[0].start_ms <= pair[1].start_ms && apart(pair));
        let countable = time_slices
            .iter()
            .try_fold(0_u32, |sum, s| sum.checked_add(s.hit_count))
            .is_some();
        (ordered && countable).then_some(Self { time_slices })
    }

    /// Drops expired slices, and returns the time at which to count a hit.
    fn expire_old_slices(&mut self, now_ms: u64) -> u64 {
        let Some(last_ms) = self.last_hit_at_ms() else {
            return now_ms;
        };
        if now_ms >= last_ms {
            let gone = self
                .time_slices
                .iter()
                .take_while(|s| s.expires_at_ms() <= now_ms)
                .count();
            self.time_slices.drain(..gone);
            return now_ms;
        }
        let behind = last_ms - now_ms;
        if behind <= BACKWARD_CLOCK_TOLERANCE_MS {
            return last_ms;
        }
        self.adjust_for_clock_rollback(behind);
        now_ms
    }

    /// Shifts slices after the clock was set back. Otherwise every hit would be rejected until the
    /// clock caught up.
    fn adjust_for_clock_rollback(&mut self, behind: u64) {
        self.time_slices.retain(|slice| slice.start_ms >= behind);
        for slice in &mut self.time_slices {
            slice.start_ms -= behind;
        }
    }

    fn record_hit(&mut self, now_ms: u64) {
        if let Some(newest) = self.time_slices.last_mut() {
            let span = now_ms - newest.start_ms;
            if span < TIME_SLICE_DURATION_MS {
                newest.first_to_last_hit_ms = span as u16;
                newest.hit_count += 1;
                return;
            }
        }
        // Most keys are hit rarely; `Vec`'s default capacity of four would double their memory.
        if self.time_slices.is_empty() {
            self.time_slices.reserve_exact(1);
        }
        self.time_slices.push(TimeSlice {
            start_ms: now_ms,
            first_to_last_hit_ms: 0,
            hit_count: 1,
        });
    }

    fn total_hits(&self) -> u32 {
        self.time_slices.iter().map(|slice| slice.hit_count).sum()
    }

    fn retry_after(&self, remote: &[RemoteHits], now_ms: u64, limit: u32) -> Duration {
        let own = self
            .time_slices
            .iter()
            .map(|slice| (slice.expires_at_ms(), slice.hit_count));
        let remote = remote.iter().copied().filter(|it| is_unexpired(it, now_ms));
        let (mut own, mut remote) = (own.rev(), remote.rev());
        let (mut last_own, mut last_other) = (own.next(), remote.next());
        // Walk backwards from the last expiry. The entry that reaches the limit must expire before
        // a retry.
        let mut total = 0_u32;
        // The default applies only to a limit of 0, for which the caller waits a whole window.
        let mut at = now_ms + WINDOW_MS;
        while let Some((ends_ms, hits)) = last_own.max(last_other) {
            total = total.saturating_add(hits);
            if total >= limit {
                at = ends_ms;
                break;
            }
            if last_own >= last_other {
                last_own = own.next();
            } else {
                last_other = remote.next();
            }
        }
        Duration::from_millis(at - now_ms)
    }
}

/// Sums the remote hits that have not expired.
pub fn sum_remote_hits(remote: &[RemoteHits], now_ms: u64) -> u32 {
    let counting = remote.iter().filter(|it| is_unexpired(it, now_ms));
    counting.fold(0, |sum, it| sum.saturating_add(it.1))
}

/// Returns whether remote hits still count. An expiry more than a window ahead means that the clock
/// was set back; such hits are ignored rather than counted indefinitely.
fn is_unexpired((until_ms, _): &RemoteHits, now_ms: u64) -> bool {
    (now_ms..=now_ms + WINDOW_MS + BACKWARD_CLOCK_TOLERANCE_MS).contains(until_ms)
        && *until_ms > now_ms
}

impl TimeSlice {
    fn last_hit_at_ms(&self) -> u64 {
        self.start_ms + u64::from(self.first_to_last_hit_ms)
    }

    fn expires_at_ms(&self) -> u64 {
        self.last_hit_at_ms() + WINDOW_MS
    }

    fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let slice = Self {
            start_ms: bytes.try_get_u64().ok()?,
            first_to_last_hit_ms: bytes.try_get_u16().ok()?,
            hit_count: bytes.try_get_u32().ok()?,
        };
        // Far from overflow, so that no arithmetic on a stored time needs a check.
        let sane = slice.start_ms < u64::MAX / 2
            && u64::from(slice.first_to_last_hit_ms) < TIME_SLICE_DURATION_MS;
        (sane && slice.hit_count > 0).then_some(slice)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        MAX_TIME_SLICES, RateLimitDecision, SlidingWindow, TIME_SLICE_DURATION_MS, WINDOW_MS,
    };
    use proptest::collection::vec;
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest};
    use std::time::Duration;

    const START_TIME_MS: u64 = 1_800_000_000_000;

    fn is_hit_allowed(window: &mut SlidingWindow, now_ms: u64, limit: u32) -> bool {
        matches!(
            window.try_record_hit(now_ms, limit),
            RateLimitDecision::Allowed { .. }
        )
    }

    impl SlidingWindow {
        /// Returns the number of hits in the window that ends now.
        fn current_hit_count(&mut self, now_ms: u64) -> u32 {
            self.expire_old_slices(now_ms);
            self.total_hits()
        }
    }

    #[test]
    fn a_fresh_window_lets_exactly_the_limit_pass() {
        let mut window = SlidingWindow::default();
        for left in (0..10).rev() {
            assert_eq!(
                window.try_record_hit(START_TIME_MS, 10),
                RateLimitDecision::Allowed {
                    remaining_hits: left
                }
            );
        }
        let refused = RateLimitDecision::Rejected {
            retry_after: Duration::from_secs(60),
        };
        assert_eq!(window.try_record_hit(START_TIME_MS, 10), refused);
        assert_eq!(window.current_hit_count(START_TIME_MS), 10);
    }

    #[test]
    fn a_burst_is_forgotten_after_a_minute_to_the_millisecond() {
        let mut window = SlidingWindow::default();
        for _ in 0..3 {
            assert!(is_hit_allowed(&mut window, START_TIME_MS + 123, 3));
        }
        assert!(!is_hit_allowed(
            &mut window,
            START_TIME_MS + 123 + WINDOW_MS - 1,
            3
        ));
        assert!(is_hit_allowed(
            &mut window,
            START_TIME_MS + 123 + WINDOW_MS,
            3
        ));
    }

    #[test]
    fn refund_allows_one_more_hit() {
        let mut window = SlidingWindow::default();
        assert!(is_hit_allowed(&mut window, START_TIME_MS, 1));
        window.refund_hit(START_TIME_MS + 5);
        assert!(is_hit_allowed(&mut window, START_TIME_MS + 6, 1));
        assert!(!is_hit_allowed(&mut window, START_TIME_MS + 7, 1));
        window.refund_hit(START_TIME_MS + 8);
        window.refund_hit(START_TIME_MS + 9);
        assert_eq!(window.current_hit_count(START_TIME_MS + 9), 0);
        assert_eq!(window.expires_at_ms(), 0);
    }

    #[test]
    fn slightly_out_of_order_hits_do_not_expire_early() {
        let mut window = SlidingWindow::default();
        let first = START_TIME_MS - 6_000;
        window.try_record_hit(first, 2_000);
        for _ in 0..500 {
            window.try_record_hit(START_TIME_MS + 1, 2_000);
            window.try_record_hit(START_TIME_MS, 2_000);
        }
        assert_eq!(window.current_hit_count(first + WINDOW_MS - 1), 1_001);
        assert_eq!(window.current_hit_count(first + WINDOW_MS), 1_000);
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        let mut window = SlidingWindow::default();
        window.try_record_hit(START_TIME_MS, 5);
        let good = window.to_bytes();
        for (at, byte) in [(0, 2), (9, 0xff), (1, 0xff)] {
            let mut bad = good.clone();
            bad[at] = byte;
            assert_eq!(SlidingWindow::from_bytes(&bad), None, "byte {at}");
        }
        assert_eq!(SlidingWindow::from_bytes(&[]), None);
        assert_eq!(SlidingWindow::from_bytes(&good[..good.len() - 1]), None);
        assert_eq!(
            SlidingWindow::from_bytes(&[&good[..], &good[1..]].concat()),
            None
        );
    }

    /// Generates gaps between hits: bursts, trickles and long silences.
    fn hit_interval_strategy() -> impl Strategy<Value = Vec<u64>> {
        let pause = prop_oneof![0..20_u64, 0..2_000_u64, 0..20_000_u64, 50_000..70_000_u64];
        vec(pause, 1..300)
    }

    proptest! {
        #[test]
        fn stays_within_bounds_of_an_exact_log(pauses in hit_interval_strategy(), limit in 1..20_u32) {
            let (mut window, mut log, mut now) = (SlidingWindow::default(), Vec::new(), START_TIME_MS);
            for pause in pauses {
                now += pause;
                let within = |ms: u64| log.iter().filter(|&&at| at + ms > now).count() as u32;
                let (minute, longer) = (within(WINDOW_MS), within(WINDOW_MS + TIME_SLICE_DURATION_MS));
                match window.try_record_hit(now, limit) {
                    RateLimitDecision::Allowed { remaining_hits } => {
                        prop_assert!(minute < limit);
                        prop_assert!(remaining_hits < limit - minute);
                        log.push(now);
                    }
                    RateLimitDecision::Rejected { retry_after } => {
                        prop_assert!(longer >= limit);
                        prop_assert!(retry_after > Duration::ZERO);
                        let later = now + retry_after.as_millis() as u64;
                        prop_assert!(!is_hit_allowed(&mut window.clone(), later - 1, limit));
                        prop_assert!(is_hit_allowed(&mut window.clone(), later, limit));
                    }
                }
                let count = window.current_hit_count(now);
                prop_assert!(window.time_slices.len() <= MAX_TIME_SLICES);
                prop_assert!(count >= minute && count <= longer + 1);
                let stored = SlidingWindow::from_bytes(&window.to_bytes());
                prop_assert_eq!(stored.as_ref(), Some(&window));
            }
        }

        #[test]
        fn tolerates_arbitrary_clock_jumps(
            times in vec(prop_oneof![0..200_000_u64, 0..u64::MAX / 2], 1..100),
            limit in 0..5_u32,
        ) {
            let mut window = SlidingWindow::default();
            for now in times {
                window.try_record_hit(now, limit);
                prop_assert!(window.current_hit_count(now) <= limit);
                prop_assert!(window.time_slices.len() <= MAX_TIME_SLICES);
                // A second of tolerance for unordered hits, a slice for rounding.
                let free = now + WINDOW_MS + TIME_SLICE_DURATION_MS + 1_000;
                prop_assert!(limit == 0 || is_hit_allowed(&mut window.clone(), free, limit));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in vec(any::<u8>(), 0..200),
            now in 0..u64::MAX / 2,
        ) {
            if let Some(mut window) = SlidingWindow::from_bytes(&bytes) {
                prop_assert_eq!(window.to_bytes(), bytes);
                window.try_record_hit(now, 3);
                window.refund_hit(now);
            }
        }
    }

    #[test]
    fn stored_format_is_unchanged() {
        let mut window = SlidingWindow::default();
        assert!(is_hit_allowed(&mut window, 258, 9) && is_hit_allowed(&mut window, 261, 9));
        let expected = b"\x01\0\0\0\0\0\0\x01\x02\0\x03\0\0\0\x02";
        assert_eq!(window.to_bytes(), expected);
        assert_eq!(SlidingWindow::from_bytes(expected), Some(window));
    }

    /// Sends hits to two nodes in turn, or to one, for five minutes. Returns the times of those that pass.
    fn thin(per_second: u64, limit: u32, node_count: usize) -> Vec<u64> {
        let mut windows = [SlidingWindow::default(), SlidingWindow::default()];
        let hits = (0..300 * per_second)
            .map(|n| (n as usize % node_count, 100_000 + n * 1000 / per_second));
        let passed = hits.filter(|&(node, at_ms)| {
            let others = windows[1 - node].ttl_and_hit_count_pairs(at_ms);
            let others =
                Vec::from_iter(others.map(|(ttl_ms, hits)| (at_ms + u64::from(ttl_ms), hits)));
            windows[node]
                .try_record_even_hit(&others, at_ms, limit)
                .is_ok()
        });
        passed.map(|(_, at_ms)| at_ms).collect()
    }

    #[test]
    fn stream_above_its_limit_is_thinned_out_without_a_pause() {
        for (per_second, node_count) in [(60, 1), (120, 1), (1000, 1), (120, 2)] {
            let passed = thin(per_second, 3000, node_count);
            let longest_gap_ms = passed.windows(2).map(|it| it[1] - it[0]).max();
            assert!(
                longest_gap_ms < Some(100),
                "{longest_gap_ms:?} at {per_second}"
            );
            assert!(
                (12_000..15_500).contains(&passed.len()),
                "{} at {per_second}",
                passed.len()
            );
            assert!(passed.windows(3300).all(|it| it[3299] - it[0] > WINDOW_MS));
        }
    }

    #[test]
    fn stream_within_its_limit_is_not_thinned_out() {
        for node_count in [1, 2] {
            assert_eq!(thin(45, 3000, node_count).len(), 45 * 300);
        }
    }
}
