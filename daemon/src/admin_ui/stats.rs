//! Per-second traffic statistics for the Admin UI, derived from the shards' existing counters.

use std::sync::atomic::Ordering::Relaxed;

use serde::Serialize;
use tidings_dataplane::shard::{command::ShardHandle, metrics::ShardMetrics};
use tidings_protocol::reason::Reason;

/// Counters summed over all shards since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TrafficTotals {
    open_connections: u64,
    /// Closed connections, indexed like [`Reason::ALL`].
    closes_by_reason: [u64; Reason::ALL.len()],
    packets_in: u64,
    packets_out: u64,
    bytes_in: u64,
    bytes_out: u64,
}

/// Count of one kind of event in one second, in the Admin UI's `aggregatedEvents` format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AggregatedEventCount {
    /// Start of the second, in Unix milliseconds.
    timestamp: u64,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sub_type: Option<&'static str>,
    count: u64,
}

impl TrafficTotals {
    /// Sums the current counters of `shards`.
    pub(super) fn from_shards(shards: &[ShardHandle]) -> Self {
        let sum = |counter: &dyn Fn(&ShardMetrics) -> u64| {
            shards.iter().map(|it| counter(&it.metrics)).sum()
        };
        Self {
            open_connections: sum(&|load| load.connection_count.load(Relaxed) as u64),
            closes_by_reason: Reason::ALL.map(|reason| sum(&|load| load.closes_by_reason(reason))),
            packets_in: sum(&|load| load.packets_in.load(Relaxed)),
            packets_out: sum(&|load| load.packets_out.load(Relaxed)),
            bytes_in: sum(&|load| load.bytes_in.load(Relaxed)),
            bytes_out: sum(&|load| load.written_bytes.load(Relaxed)),
        }
    }

    /// Returns the non-zero differences from `before`.
    pub(super) fn event_counts_since(
        &self,
        before: &Self,
        now_ms: u64,
    ) -> Vec<AggregatedEventCount> {
        let timestamp = now_ms - now_ms % 1000;
        let event = |kind, sub_type, count| AggregatedEventCount {
            timestamp,
            kind,
            sub_type,
            count,
        };
        let closes_by_reason = self.closes_by_reason.iter().zip(&before.closes_by_reason);
        let closes_by_reason: Vec<u64> = closes_by_reason
            .map(|(now, then)| now.saturating_sub(*then))
            .collect();
        let closed: u64 = closes_by_reason.iter().sum();
        let opened = (self.open_connections + closed).saturating_sub(before.open_connections);
        let mut all = vec![event("rawConnection", None, opened)];
        for (kind, now, then) in [
            ("packetsIn", self.packets_in, before.packets_in),
            ("packetsOut", self.packets_out, before.packets_out),
            ("bytesIn", self.bytes_in, before.bytes_in),
            ("bytesOut", self.bytes_out, before.bytes_out),
        ] {
            all.push(event(kind, None, now.saturating_sub(then)));
        }
        for (reason, count) in Reason::ALL.into_iter().zip(closes_by_reason) {
            all.push(event("rawDisconnection", Some(reason.name()), count));
        }
        all.retain(|event| event.count > 0);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_nonzero_deltas() {
        let mut before = TrafficTotals {
            open_connections: 5,
            packets_in: 10,
            ..TrafficTotals::default()
        };
        before.closes_by_reason[0] = 3;
        let mut after = before.clone();
        after.open_connections = 4;
        after.closes_by_reason[0] = 5;
        after.packets_in = 17;
        let event = after.event_counts_since(&before, 61_999);
        let text = serde_json::to_value(&event).unwrap();
        let expected = serde_json::json!([
            { "timestamp": 61_000, "type": "rawConnection", "count": 1 },
            { "timestamp": 61_000, "type": "packetsIn", "count": 7 },
            {
                "timestamp": 61_000, "type": "rawDisconnection", "subType": "transport close",
                "count": 2,
            },
        ]);
        assert_eq!(text, expected);
        assert_eq!(after.event_counts_since(&after, 0), []);
    }
}
