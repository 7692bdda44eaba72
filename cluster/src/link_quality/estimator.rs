//! PURE: estimates the loss and delay towards a peer from the counters of the links to it.

use std::{collections::VecDeque, time::Duration};

use super::{MAX_SUPPORTED_LOSS, MAX_SUPPORTED_ROUND_TRIP};

/// Time for which a sample counts.
const WINDOW_MS: u64 = 60_000;
/// Number of packets below which the loss is unknown.
const MIN_PACKETS: u64 = 50;
/// Number of samples that a warning needs. An outage or a burst shows in fewer.
const MIN_WARNING_SAMPLES: usize = 8;
/// Standard deviations by which the loss must exceed the supported one for a warning.
const WARNING_DEVIATIONS: f64 = 3.0;
/// Number of recent samples whose round trips must all be too long for a warning.
const ROUND_TRIP_SAMPLES: usize = 20;
/// Share of one sample's packets whose loss is a reason to probe the path.
const PROBE_LOSS: f64 = 0.08;
/// Number of packets in one sample that are a reason to probe if nothing comes back.
const PROBE_UNANSWERED_PACKETS: u64 = 4;

/// Loss and delay towards a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkQuality {
    /// Share of the last minute's packets that were lost, or `None` if too few were sent.
    pub packet_loss: Option<f64>,
    /// Whether the loss is above [`MAX_SUPPORTED_LOSS`], by more than chance explains.
    pub has_high_loss: bool,
    /// Whether the round trip stays above [`MAX_SUPPORTED_ROUND_TRIP`].
    pub has_high_round_trip: bool,
}

/// The counters of one link since it came up, and its current round trip.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkReading {
    pub(crate) link_id: u64,
    pub(crate) sent_packets: u64,
    pub(crate) lost_packets: u64,
    pub(crate) received_packets: u64,
    pub(crate) round_trip: Duration,
}

/// What happened between two readings.
#[derive(Debug)]
struct Sample {
    at_ms: u64,
    sent_packets: u64,
    lost_packets: u64,
    round_trip: Duration,
}

/// Accumulates the readings of the successive links to one peer.
#[derive(Debug, Default)]
pub(crate) struct QualityEstimator {
    last_reading: Option<LinkReading>,
    /// Oldest first.
    samples: VecDeque<Sample>,
}

impl QualityEstimator {
    /// Adds a reading, and returns whether it is a reason to probe the path.
    pub(crate) fn record(&mut self, reading: LinkReading, now_ms: u64) -> bool {
        let last = self.last_reading.replace(reading);
        let last = last
            .filter(|it| it.link_id == reading.link_id)
            .unwrap_or_default();
        let sent_packets = reading.sent_packets.saturating_sub(last.sent_packets);
        let lost_packets = reading.lost_packets.saturating_sub(last.lost_packets);
        self.samples.push_back(Sample {
            at_ms: now_ms,
            sent_packets,
            lost_packets,
            round_trip: reading.round_trip,
        });
        // QUIC counts a packet as lost only once a later one is acknowledged.
        let is_unanswered = sent_packets >= PROBE_UNANSWERED_PACKETS
            && reading.received_packets == last.received_packets;
        is_unanswered || lost_packets as f64 > sent_packets as f64 * PROBE_LOSS
    }

    /// Drops the samples that are too old to count.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let expired = self
            .samples
            .partition_point(|it| it.at_ms + WINDOW_MS <= now_ms);
        self.samples.drain(..expired);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    pub(crate) fn quality(&self) -> LinkQuality {
        let samples = || self.samples.iter();
        let sent: u64 = samples().map(|it| it.sent_packets).sum();
        let lost: u64 = samples().map(|it| it.lost_packets).sum();
        let packet_loss = (sent >= MIN_PACKETS).then(|| lost.min(sent) as f64 / sent as f64);
        let deviation = (MAX_SUPPORTED_LOSS / sent as f64).sqrt();
        let is_high = |loss| loss > MAX_SUPPORTED_LOSS + WARNING_DEVIATIONS * deviation;
        let lossy = samples()
            .filter(|it| it.lost_packets as f64 > it.sent_packets as f64 * MAX_SUPPORTED_LOSS);
        let slow = samples()
            .rev()
            .take_while(|it| it.round_trip > MAX_SUPPORTED_ROUND_TRIP);
        LinkQuality {
            packet_loss,
            has_high_loss: packet_loss.is_some_and(is_high) && lossy.count() >= MIN_WARNING_SAMPLES,
            has_high_round_trip: slow.count() >= ROUND_TRIP_SAMPLES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Link {
        estimator: QualityEstimator,
        reading: LinkReading,
        now_ms: u64,
    }

    impl Link {
        fn run(&mut self, samples: u64, sent: u64, lost: u64) -> LinkQuality {
            for _ in 0..samples {
                self.now_ms += 500;
                self.reading.sent_packets += sent;
                self.reading.lost_packets += lost;
                self.estimator.record(self.reading, self.now_ms);
                self.estimator.expire(self.now_ms);
            }
            self.estimator.quality()
        }
    }

    #[test]
    fn few_packets_give_no_estimate() {
        assert_eq!(Link::default().run(20, 2, 1), LinkQuality::default());
    }

    #[test]
    fn loss_accumulates_across_links_and_expires() {
        let mut link = Link::default();
        link.run(10, 10, 4);
        link.reading = LinkReading {
            link_id: 1,
            ..LinkReading::default()
        };
        let quality = link.run(10, 10, 1);
        assert_eq!(
            (quality.packet_loss, quality.has_high_loss),
            (Some(0.25), true)
        );
        let quality = link.run(120, 10, 0);
        assert_eq!(
            (quality.packet_loss, quality.has_high_loss),
            (Some(0.0), false)
        );
        link.estimator.expire(link.now_ms + WINDOW_MS);
        assert!(link.estimator.is_empty());
    }

    #[test]
    fn warning_needs_more_than_chance_or_one_outage() {
        assert!(!Link::default().run(10, 33, 1).has_high_loss);
        assert!(Link::default().run(100, 33, 1).has_high_loss);
        assert!(!Link::default().run(100, 1000, 20).has_high_loss);
        let mut link = Link::default();
        link.run(100, 3, 0);
        assert!(!link.run(2, 50, 50).has_high_loss);
    }

    #[test]
    fn only_a_lasting_delay_is_reported() {
        let mut link = Link::default();
        link.reading.round_trip = Duration::from_millis(150);
        assert!(!link.run(19, 1, 0).has_high_round_trip);
        assert!(link.run(1, 1, 0).has_high_round_trip);
        link.reading.round_trip = MAX_SUPPORTED_ROUND_TRIP;
        assert!(!link.run(1, 1, 0).has_high_round_trip);
    }

    #[test]
    fn heavy_loss_and_silence_are_reasons_to_probe() {
        let is_reason = |sent_packets, lost_packets, received_packets| {
            let reading = LinkReading {
                sent_packets,
                lost_packets,
                received_packets,
                ..LinkReading::default()
            };
            QualityEstimator::default().record(reading, 0)
        };
        assert!(is_reason(3, 1, 1) && is_reason(5, 0, 0));
        assert!(!is_reason(100, 2, 10) && !is_reason(1, 0, 0));
    }
}
