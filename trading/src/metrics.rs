//! Metrics of broker requests and order latency.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use serde::Serialize;
use tidings_common::{
    histogram::HistogramSnapshot,
    prometheus::{self, MetricsPage},
};

/// Upper bounds of the latency histogram's buckets.
const LATENCY_BUCKETS_MS: [u64; 14] = [
    5,
    10,
    25,
    50,
    100,
    250,
    500,
    1_000,
    3_000,
    5_000,
    10_000,
    30_000,
    60_000,
    u64::MAX,
];

/// Counters aggregated over all accounts.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    broker_response_count: AtomicU64,
    broker_failure_count: AtomicU64,
    /// Histogram of the time from an order's submission to its first send.
    send_latency_buckets: [AtomicU64; LATENCY_BUCKETS_MS.len()],
    send_latency_sum_ms: AtomicU64,
    /// Number of orders rejected by the broker or refused before being sent.
    refused_order_count: AtomicU64,
}

/// The figures that the health report shows.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MetricsSummary {
    pub(crate) broker_requests: u64,
    /// Share of the requests that the broker answered.
    pub(crate) broker_success: Option<f64>,
    pub(crate) orders_sent: u64,
    pub(crate) orders_refused: u64,
    pub(crate) order_latency_p95_ms: Option<u64>,
}

impl Metrics {
    pub(crate) fn record_broker_response(&self) {
        self.broker_response_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_broker_failure(&self) {
        self.broker_failure_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_order_refusal(&self) {
        self.refused_order_count.fetch_add(1, Relaxed);
    }

    /// Records the latency of an order's first send.
    pub(crate) fn record_send_latency(&self, latency_ms: u64) {
        let at = LATENCY_BUCKETS_MS.iter().position(|end| latency_ms <= *end);
        self.send_latency_buckets[at.unwrap_or_default()].fetch_add(1, Relaxed);
        self.send_latency_sum_ms.fetch_add(latency_ms, Relaxed);
    }

    fn latency_bucket_counts(&self) -> [u64; LATENCY_BUCKETS_MS.len()] {
        std::array::from_fn(|at| self.send_latency_buckets[at].load(Relaxed))
    }

    /// Returns the upper bound of the bucket that holds the 95th percentile, or `None` if no order
    /// was sent.
    fn latency_p95_ms(&self) -> Option<u64> {
        let counts = self.latency_bucket_counts();
        let all: u64 = counts.iter().sum();
        let mut sum = 0;
        let at = counts.iter().position(|count| {
            sum += count;
            sum * 100 >= all * 95
        });
        at.filter(|_| all > 0).map(|at| LATENCY_BUCKETS_MS[at])
    }

    pub(crate) fn summary(&self) -> MetricsSummary {
        let (broker_responses, broker_failures) = (
            self.broker_response_count.load(Relaxed),
            self.broker_failure_count.load(Relaxed),
        );
        let all = broker_responses + broker_failures;
        let sent: u64 = self.latency_bucket_counts().iter().sum();
        MetricsSummary {
            broker_requests: all,
            broker_success: (all > 0).then(|| broker_responses as f64 / all as f64),
            orders_sent: sent,
            orders_refused: self.refused_order_count.load(Relaxed),
            order_latency_p95_ms: self.latency_p95_ms(),
        }
    }

    /// Renders the metrics in Prometheus text format.
    pub(crate) async fn render_prometheus(
        self: Arc<Self>,
        accounts_needing_login: usize,
    ) -> String {
        prometheus::render_page("tidings_trader_", move |page| {
            let help = "Accounts whose broker login or key is missing, refused or wrong.";
            page.add_metric(
                "accounts_needing_login",
                help,
                accounts_needing_login as f64,
            );
            self.write_metric_families(page)
        })
        .await
    }

    fn write_metric_families(&self, page: &mut MetricsPage) {
        let requests = [
            ("answered", &self.broker_response_count),
            ("failed", &self.broker_failure_count),
        ];
        let requests = requests.map(|(outcome, count)| ([outcome], count.load(Relaxed) as f64));
        let help = "Requests to brokers, by outcome.";
        page.add_family("broker_requests_total", help, ["outcome"], requests);
        let orders_refused = self.refused_order_count.load(Relaxed);
        let help = "Orders rejected by a broker or refused before being sent.";
        page.add_metric("orders_refused_total", help, orders_refused as f64);
        let mut sent = HistogramSnapshot {
            sum_seconds: self.send_latency_sum_ms.load(Relaxed) as f64 / 1_000.0,
            ..HistogramSnapshot::default()
        };
        for (end, count) in LATENCY_BUCKETS_MS
            .into_iter()
            .zip(self.latency_bucket_counts())
        {
            sent.sample_count += count;
            sent.cumulative_buckets
                .push((Duration::from_millis(end), sent.sample_count));
        }
        // The last bucket is `+Inf`, which the total count represents.
        sent.cumulative_buckets.pop();
        let help = "Time from an order's submission until it is first sent.";
        page.add_histogram("order_seconds", help, &sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_p95_latency_and_histogram() {
        let metrics = Metrics::default();
        assert_eq!(metrics.summary().order_latency_p95_ms, None);
        (0..95).for_each(|_| metrics.record_send_latency(7));
        (0..5).for_each(|_| metrics.record_send_latency(70_000));
        metrics.record_broker_response();
        metrics.record_broker_failure();
        let body = serde_json::to_value(metrics.summary()).unwrap();
        assert_eq!(body["orderLatencyP95Ms"], 10);
        assert_eq!(body["brokerSuccess"], 0.5);
        let text = Arc::new(metrics).render_prometheus(2).await;
        for line in [
            "tidings_trader_accounts_needing_login 2",
            "tidings_trader_order_seconds_bucket{le=\"0.01\"} 95",
            "tidings_trader_order_seconds_bucket{le=\"+Inf\"} 100",
            "tidings_trader_order_seconds_count 100",
            "tidings_trader_broker_requests_total{outcome=\"failed\"} 1",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
