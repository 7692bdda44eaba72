//! Statistics aggregated over all clients.

use hdrhistogram::Histogram;
use serde_json::{Value, json};

/// Largest recordable latency, one hour. Longer values are clamped.
const MAX_LATENCY_NS: u64 = 3_600_000_000_000;
/// Precision of the histograms.
const HISTOGRAM_SIGNIFICANT_DIGITS: u8 = 3;

/// Histogram of durations in nanoseconds.
pub(crate) struct LatencyHistogram(Histogram<u64>);

/// Counters and histograms aggregated over all clients.
#[derive(Default)]
pub(crate) struct FleetStats {
    /// Number of clients that are connected and subscribed.
    pub(crate) ready_clients: usize,
    /// Time from a client's first connection attempt until it was ready.
    pub(crate) time_to_ready: LatencyHistogram,
    /// Number of events received.
    pub(crate) received_events: u64,
    /// Total size of the event packets, without WebSocket frame headers.
    pub(crate) received_bytes: u64,
    /// Total size of all WebSocket frames as they arrived: with headers, and still compressed.
    pub(crate) wire_bytes: u64,
    /// Time from an event's timestamp until it was read.
    pub(crate) delivery_latency: LatencyHistogram,
    pub(crate) delivery_faults: DeliveryFaults,
    /// Time from a probe event to its acknowledgement.
    pub(crate) probe_ack_latency: LatencyHistogram,
    /// Number of probe acknowledgements with `ok: false`.
    pub(crate) error_ack_count: u64,
    /// Byte offsets at which the previous event packet had its timestamp, sequence number and room.
    /// They are tried first in the next packet; see `find_number_after_key`.
    pub(crate) json_key_offset_hints: [usize; 3],
}

/// Counts of incorrectly delivered events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryFaults {
    /// Events older than the client's previous event of the same room.
    pub(crate) out_of_order_events: u64,
    /// Events with the same sequence number as the client's previous event of that room.
    pub(crate) duplicates: u64,
    /// Events without a sequence number, or for a room that the client is not in.
    pub(crate) unexpected_events: u64,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        let histogram = Histogram::new_with_max(MAX_LATENCY_NS, HISTOGRAM_SIGNIFICANT_DIGITS);
        Self(histogram.expect("the constants are within its limits"))
    }
}

impl LatencyHistogram {
    pub(crate) fn record(&mut self, nanos: u64) {
        self.0.saturating_record(nanos);
    }

    pub(crate) fn merge(&mut self, others: &Self) {
        // Cannot fail: both histograms have the same bounds.
        let _ = self.0.add(&others.0);
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns quantiles in microseconds, or null if nothing was recorded.
    pub(crate) fn quantiles(&self) -> Value {
        let micros = |quantile| self.0.value_at_quantile(quantile) as f64 / 1e3;
        match self.0.len() {
            0 => Value::Null,
            _ => json!({
                "p50": micros(0.5),
                "p99": micros(0.99),
                "p999": micros(0.999),
                "max": micros(1.0),
            }),
        }
    }
}

/// Returns the number that follows `key`, such as `"ts":`. Fast path: similar packets have the key
/// at the same offset, so `offset_hint` is tried first and updated on a miss.
pub(crate) fn find_number_after_key(
    packet: &[u8],
    key: &[u8],
    offset_hint: &mut usize,
) -> Option<u64> {
    if !packet
        .get(*offset_hint..)
        .is_some_and(|rest| rest.starts_with(key))
    {
        *offset_hint = packet.windows(key.len()).position(|bytes| bytes == key)?;
    }
    parse_digits(&packet[*offset_hint + key.len()..])
}

/// Parses the decimal number at the start of `text`.
pub(crate) fn parse_digits(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit());
    let add = |number: Option<u64>, digit: &u8| {
        number
            .unwrap_or(0)
            .checked_mul(10)?
            .checked_add((digit - b'0').into())
    };
    digits.fold(None, |number, digit| {
        Some(add(number, digit).unwrap_or(u64::MAX))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_numbers_at_any_offset() {
        let mut offset_hint = 0;
        let mut stamp =
            |packet: &str| find_number_after_key(packet.as_bytes(), b"\"ts\":", &mut offset_hint);
        assert_eq!(stamp(r#"42["q",{"ts":17}]"#), Some(17));
        assert_eq!(stamp(r#"42["quote",{"ts":8,"p":1}]"#), Some(8));
        assert_eq!(stamp("42"), None);
        assert_eq!(stamp(r#"42["q",{"ts":"17"}]"#), None);
        assert_eq!(stamp(r#"42["q",{"ts":9"#), Some(9));
    }

    #[test]
    fn quantiles_are_in_microseconds() {
        let mut histogram = LatencyHistogram::default();
        assert_eq!(histogram.quantiles(), Value::Null);
        (1..=1000).for_each(|time| histogram.record(time * 1000));
        let p99 = histogram.quantiles()["p99"].as_f64().unwrap();
        assert!((985.0..=1000.0).contains(&p99), "{p99}");
        assert_eq!(histogram.count(), 1000);
    }
}
