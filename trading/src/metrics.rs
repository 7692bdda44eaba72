//! Metrics: how brokers answer, and how soon orders are sent.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use serde_json::{Value, json};
use tidings_base::{
    histogram::Counted,
    prometheus::{self, Page},
};

/// Upper ends of what is told apart, in ms.
const STEPS: [u64; 14] = [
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

/// All accounts together.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    answered: AtomicU64,
    failed: AtomicU64,
    /// Orders, by how long it took from the request until they were sent.
    sent: [AtomicU64; STEPS.len()],
    sent_ms: AtomicU64,
    /// Orders that the broker has not taken, or that could not be sent in time.
    refused: AtomicU64,
}

impl Figures {
    pub(crate) fn is_answered(&self) {
        self.answered.fetch_add(1, Relaxed);
    }

    pub(crate) fn has_failed(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    pub(crate) fn is_refused(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// An order was sent for the first time.
    pub(crate) fn is_sent(&self, after_ms: u64) {
        let at = STEPS.iter().position(|end| after_ms <= *end);
        self.sent[at.unwrap_or_default()].fetch_add(1, Relaxed);
        self.sent_ms.fetch_add(after_ms, Relaxed);
    }

    fn counts(&self) -> [u64; STEPS.len()] {
        std::array::from_fn(|at| self.sent[at].load(Relaxed))
    }

    /// Of a hundred orders, 95 were sent within this time, in ms; none, if none was sent.
    fn soon(&self) -> Option<u64> {
        let counts = self.counts();
        let all: u64 = counts.iter().sum();
        let mut sum = 0;
        let at = counts.iter().position(|count| {
            sum += count;
            sum * 100 >= all * 95
        });
        at.filter(|_| all > 0).map(|at| STEPS[at])
    }

    pub(crate) fn shown(&self) -> Value {
        let (answered, failed) = (self.answered.load(Relaxed), self.failed.load(Relaxed));
        let all = answered + failed;
        let sent: u64 = self.counts().iter().sum();
        json!({
            "brokerRequests": all,
            "brokerSuccess": (all > 0).then(|| answered as f64 / all as f64),
            "ordersSent": sent,
            "ordersRefused": self.refused.load(Relaxed),
            "orderLatencyP95Ms": self.soon(),
        })
    }

    /// The same for Prometheus.
    pub(crate) async fn metrics(self: Arc<Self>) -> String {
        prometheus::page("tidings_trader_", move |page| self.expose(page)).await
    }

    fn expose(&self, page: &mut Page) {
        let requests = [("answered", &self.answered), ("failed", &self.failed)];
        let requests = requests.map(|(outcome, count)| ([outcome], count.load(Relaxed) as f64));
        let help = "What was asked of brokers, by whether it was answered.";
        page.family("broker_requests_total", help, ["outcome"], requests);
        let refused = self.refused.load(Relaxed);
        let help = "Orders that a broker did not take, or that could not be sent in time.";
        page.one("orders_refused_total", help, refused as f64);
        let mut sent = Counted {
            seconds: self.sent_ms.load(Relaxed) as f64 / 1_000.0,
            ..Counted::default()
        };
        for (end, count) in STEPS.into_iter().zip(self.counts()) {
            sent.count += count;
            sent.at_most.push((Duration::from_millis(end), sent.count));
        }
        // What took longer than all steps is among the count.
        sent.at_most.pop();
        let help = "From the request for an order until it is sent.";
        page.histogram("order_seconds", help, &sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn most_orders_decide_how_soon_they_are_sent() {
        let figures = Figures::default();
        assert_eq!(figures.shown()["orderLatencyP95Ms"], Value::Null);
        (0..95).for_each(|_| figures.is_sent(7));
        (0..5).for_each(|_| figures.is_sent(70_000));
        figures.is_answered();
        figures.has_failed();
        let shown = figures.shown();
        assert_eq!(shown["orderLatencyP95Ms"], 10);
        assert_eq!(shown["brokerSuccess"], 0.5);
        let text = Arc::new(figures).metrics().await;
        for line in [
            "tidings_trader_order_seconds_bucket{le=\"0.01\"} 95",
            "tidings_trader_order_seconds_bucket{le=\"+Inf\"} 100",
            "tidings_trader_order_seconds_count 100",
            "tidings_trader_broker_requests_total{outcome=\"failed\"} 1",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
