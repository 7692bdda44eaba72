//! PURE: detects heavy and sustained loss on the path to a peer, from the replies to numbered probes.
//!
//! A probe counts as lost only once a later one is answered. Delay is therefore no loss, a dead peer
//! gives no samples, and an outage or a pause gives one. Both ends see the loss of either direction.

use std::mem;

/// Time for which a path is probed if no sample is bad.
const MIN_PROBING_MS: u64 = 1500;
/// Time without a sample after which the path counts as down, and no longer as lossy.
const SAMPLE_EXPIRY_MS: u64 = 5000;
const MIN_PROBES_PER_SAMPLE: u64 = 16;
/// Loss from which a sample is bad. A supported network loses 4 % of the probes or their replies.
const BAD_SAMPLE_PERCENT: u64 = 20;
/// Numbers of bad samples, among the last eight, for each [`LossLevel`].
const SUSPECTED_BAD_SAMPLES: u32 = 2;
const CONFIRMED_BAD_SAMPLES: u32 = 5;

/// How certain it is that a path loses too many packets to be of use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossLevel {
    /// The path cannot be relied on.
    Suspected,
    /// The loss has lasted for seconds.
    Confirmed,
}

/// The probes of one path.
#[derive(Debug, Default)]
pub(crate) struct LossDetector {
    probe_until_ms: u64,
    last_sent_seq: u64,
    last_answered_seq: u64,
    /// The current sample has the probes above this one.
    sample_start_seq: u64,
    replies_in_sample: u64,
    sampled_at_ms: u64,
    /// One bit for each of the last eight samples.
    bad_samples: u8,
}

impl LossDetector {
    /// Starts or prolongs the probing.
    pub(crate) fn start_probing(&mut self, now_ms: u64) {
        if !self.is_probing(now_ms) {
            self.sample_start_seq = self.last_sent_seq;
            self.last_answered_seq = self.last_sent_seq;
            self.replies_in_sample = 0;
        }
        self.probe_until_ms = now_ms + MIN_PROBING_MS;
    }

    pub(crate) fn is_probing(&self, now_ms: u64) -> bool {
        now_ms < self.probe_until_ms || self.has_bad_sample()
    }

    pub(crate) fn has_bad_sample(&self) -> bool {
        self.bad_samples != 0
    }

    /// Returns the number of the next probe, which the caller must send.
    pub(crate) fn next_probe(&mut self) -> u64 {
        self.last_sent_seq += 1;
        self.last_sent_seq
    }

    /// Counts a reply, unless no such probe was sent.
    pub(crate) fn on_reply(&mut self, seq: u64) {
        if (1..=self.last_sent_seq).contains(&seq) {
            self.last_answered_seq = self.last_answered_seq.max(seq);
            self.replies_in_sample += 1;
        }
    }

    /// Ends the current sample if it is large enough. A path that `is_busy` evidently works, and
    /// loses packets to its own congestion.
    pub(crate) fn tick(&mut self, is_busy: bool, now_ms: u64) {
        let probes = self.last_answered_seq - self.sample_start_seq;
        if probes >= MIN_PROBES_PER_SAMPLE {
            let lost = probes.saturating_sub(mem::take(&mut self.replies_in_sample));
            let is_bad = !is_busy && lost * 100 >= probes * BAD_SAMPLE_PERCENT;
            self.bad_samples = (self.bad_samples << 1) | u8::from(is_bad);
            (self.sample_start_seq, self.sampled_at_ms) = (self.last_answered_seq, now_ms);
        } else if now_ms >= self.sampled_at_ms + SAMPLE_EXPIRY_MS {
            self.bad_samples = 0;
        }
    }

    pub(crate) fn level(&self) -> Option<LossLevel> {
        match self.bad_samples.count_ones() {
            CONFIRMED_BAD_SAMPLES.. => Some(LossLevel::Confirmed),
            SUSPECTED_BAD_SAMPLES.. => Some(LossLevel::Suspected),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::splitmix64_finalize;

    #[derive(Default)]
    struct Path {
        detector: LossDetector,
        is_busy: bool,
        now_ms: u64,
    }

    impl Path {
        /// Probes for some seconds, and returns the highest level in that time.
        fn run(&mut self, seconds: u64, loss_percent: u64) -> Option<LossLevel> {
            let levels = (0..seconds * 2).map(|_| {
                self.detector.start_probing(self.now_ms);
                for _ in 0..20 {
                    let seq = self.detector.next_probe();
                    if splitmix64_finalize(seq) % 100 >= loss_percent {
                        self.detector.on_reply(seq);
                    }
                }
                self.now_ms += 500;
                self.detector.tick(self.is_busy, self.now_ms);
                self.detector.level()
            });
            levels.max().flatten()
        }
    }

    #[test]
    fn heavy_loss_is_confirmed_in_seconds_and_ends_with_repair_or_silence() {
        let mut path = Path::default();
        for later_loss in [0, 100].repeat(20) {
            assert_eq!(path.run(4, 51), Some(LossLevel::Confirmed));
            path.run(6, later_loss);
            assert_eq!(path.detector.level(), None);
            assert!(!path.detector.is_probing(path.now_ms + MIN_PROBING_MS));
        }
    }

    #[test]
    fn supported_loss_is_not_confirmed_in_a_day() {
        assert!(Path::default().run(86_400, 4) < Some(LossLevel::Confirmed));
    }

    #[test]
    fn outage_is_not_even_suspected() {
        let mut path = Path::default();
        for seconds in 1..12 {
            assert_eq!(path.run(seconds, 100).max(path.run(5, 0)), None);
        }
    }

    #[test]
    fn congestion_is_not_suspected() {
        let mut path = Path {
            is_busy: true,
            ..Path::default()
        };
        assert_eq!(path.run(30, 40), None);
    }

    #[test]
    fn reply_to_an_unsent_probe_is_ignored() {
        let mut detector = LossDetector::default();
        detector.on_reply(u64::MAX);
        detector.tick(false, 0);
        assert!(!detector.has_bad_sample());
    }
}
