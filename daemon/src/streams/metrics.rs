//! Per-stream metrics of this node.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use crate::{clock::now_ms, config::Stream};

/// Time for which health reports mention a gap in a stream.
const GAP_REPORT_WINDOW_MS: u64 = 60 * 60 * 1000;

/// Metrics of one change stream.
#[derive(Debug, Default)]
pub(crate) struct StreamMetrics {
    pub(crate) name: String,
    /// Whether this node has the stream open.
    pub(crate) is_reading: AtomicBool,
    /// Changes emitted as events.
    pub(crate) emitted: AtomicU64,
    /// Changes that could not be converted into events.
    pub(crate) skipped: AtomicU64,
    /// Emits that failed and were retried.
    pub(crate) retried: AtomicU64,
    /// Number of gaps, in which changes were missed.
    pub(crate) gaps: AtomicU64,
    /// Time of the last gap, in Unix milliseconds.
    last_gap_ms: AtomicU64,
    /// Timestamp of the current resume token in Unix seconds; 0 if another node reads the stream.
    position_s: AtomicU64,
    /// Whether the lack of change stream support has been logged.
    unsupported: AtomicBool,
}

/// Creates the metrics for each of `streams`.
pub(crate) fn metrics_for_streams(streams: &[Stream]) -> Vec<Arc<StreamMetrics>> {
    let metrics = |stream: &Stream| {
        Arc::new(StreamMetrics {
            name: stream.name.clone(),
            ..StreamMetrics::default()
        })
    };
    streams.iter().map(metrics).collect()
}

impl StreamMetrics {
    /// Records that changes were missed.
    pub(super) fn record_gap(&self) {
        self.gaps.fetch_add(1, Relaxed);
        self.last_gap_ms.store(now_ms(), Relaxed);
    }

    pub(super) fn set_position(&self, unix_seconds: Option<u32>) {
        self.position_s
            .store(unix_seconds.unwrap_or(0).into(), Relaxed);
    }

    /// Returns how far the reader lags behind MongoDB's writes, or 0 if this node is not the
    /// reader.
    pub(crate) fn lag_seconds(&self) -> u64 {
        match self.position_s.load(Relaxed) {
            0 => 0,
            position_s => (now_ms() / 1000).saturating_sub(position_s),
        }
    }

    /// Records that MongoDB lacks change streams. Returns `true` the first time, when it should be
    /// logged.
    pub(super) fn unsupported(&self) -> bool {
        !self.unsupported.swap(true, Relaxed)
    }

    /// Counts a skipped change. Returns whether to log it, which is at every power of two.
    pub(super) fn record_skip(&self) -> bool {
        (self.skipped.fetch_add(1, Relaxed) + 1).is_power_of_two()
    }

    /// Returns the time of the last gap if it is within `GAP_REPORT_WINDOW_MS`.
    pub(crate) fn recent_gap_ms(&self) -> Option<u64> {
        let at = self.last_gap_ms.load(Relaxed);
        (at > 0 && now_ms().saturating_sub(at) < GAP_REPORT_WINDOW_MS).then_some(at)
    }
}
