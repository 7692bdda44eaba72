//! The timeout of the waits that keep a sender's commands in order, and its metric.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tidings_common::{clock::now_ms, log_throttle::LogThrottle};

/// Time for which a command waits for an earlier one. That takes a few round trips, unless a node
/// has failed or a disk hangs.
pub(crate) const ORDER_TIMEOUT: Duration = Duration::from_secs(1);

tidings_common::named! {
    /// The kind of wait that timed out.
    pub enum OrderTimeout {
        /// An event or message, which may have overtaken an earlier command.
        Emit = "emit",
        /// A join, leave, disconnect or logout, whose clients may have missed an earlier event.
        Action = "action",
        /// The sender of an action that a node has not confirmed.
        Confirmation = "confirmation",
    }
    /// Returns the value of the metric's label.
    name
}

/// Counts the waits that timed out.
#[derive(Debug, Default)]
pub struct OrderTimeouts([AtomicU64; OrderTimeout::ALL.len()]);

impl OrderTimeouts {
    /// Returns the number of timeouts of one kind.
    pub fn count(&self, kind: OrderTimeout) -> u64 {
        self.0[kind as usize].load(Relaxed)
    }

    pub(super) fn increment(&self, kind: OrderTimeout) {
        self.0[kind as usize].fetch_add(1, Relaxed);
    }

    /// Counts and logs a timeout.
    pub(crate) fn report(&self, kind: OrderTimeout) {
        self.report_with_nodes(kind, None);
    }

    /// Like `report`, and names the nodes that have not responded.
    pub(crate) fn report_with_nodes(&self, kind: OrderTimeout, nodes: Option<String>) {
        static LOGS: [LogThrottle; OrderTimeout::ALL.len()] =
            [const { LogThrottle::new() }; OrderTimeout::ALL.len()];
        self.increment(kind);
        if let Some(summary) = LOGS[kind as usize].record_occurrence(now_ms(), String::new) {
            tracing::warn!(
                kind = kind.name(),
                nodes,
                count = summary.occurrence_count,
                "timed out waiting for a node or disk; events, joins and leaves may take effect out of order"
            );
        }
    }
}
