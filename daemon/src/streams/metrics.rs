//! Per-stream metrics of this node.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use tidings_common::clock::now_ms;
use tidings_config::ChangeStreamSettings;

/// Time for which health reports mention that a stream missed changes.
const MISSED_CHANGES_REPORT_WINDOW_MS: u64 = 60 * 60 * 1000;

/// Metrics of one change stream.
#[derive(Debug, Default)]
pub(crate) struct StreamMetrics {
    pub(crate) stream_name: String,
    /// Whether this node has the stream open.
    pub(crate) is_stream_open: AtomicBool,
    /// Changes emitted as events.
    pub(crate) emitted_changes: AtomicU64,
    /// Changes that could not be converted into events.
    pub(crate) skipped_changes: AtomicU64,
    /// Emits that failed and were retried.
    pub(crate) retried_emits: AtomicU64,
    /// Number of times that the stream missed changes because MongoDB could no longer deliver them.
    pub(crate) history_loss_count: AtomicU64,
    /// Time of the last gap, in Unix milliseconds.
    last_history_loss_at_ms: AtomicU64,
    /// Timestamp of the current resume token in Unix seconds; 0 if another node reads the stream.
    resume_token_unix_secs: AtomicU64,
    /// Whether the lack of change stream support has been logged.
    has_logged_streams_unsupported: AtomicBool,
}

/// Creates the metrics for each of `streams`.
pub(crate) fn create_stream_metrics(streams: &[ChangeStreamSettings]) -> Vec<Arc<StreamMetrics>> {
    let metrics = |stream: &ChangeStreamSettings| {
        Arc::new(StreamMetrics {
            stream_name: stream.name.clone(),
            ..StreamMetrics::default()
        })
    };
    streams.iter().map(metrics).collect()
}

impl StreamMetrics {
    /// Records that changes were missed.
    pub(super) fn record_history_loss(&self) {
        self.history_loss_count.fetch_add(1, Relaxed);
        self.last_history_loss_at_ms.store(now_ms(), Relaxed);
    }

    pub(super) fn set_resume_token_time(&self, unix_seconds: Option<u32>) {
        self.resume_token_unix_secs
            .store(unix_seconds.unwrap_or(0).into(), Relaxed);
    }

    /// Returns how far the reader lags behind MongoDB's writes, or 0 if this node is not the
    /// reader.
    pub(crate) fn lag_seconds(&self) -> u64 {
        match self.resume_token_unix_secs.load(Relaxed) {
            0 => 0,
            position_s => (now_ms() / 1000).saturating_sub(position_s),
        }
    }

    /// Records that MongoDB lacks change streams. Returns `true` the first time, when it should be
    /// logged.
    pub(super) fn record_streams_unsupported(&self) -> bool {
        !self.has_logged_streams_unsupported.swap(true, Relaxed)
    }

    /// Counts a skipped change. Returns whether to log it, which is at every power of two.
    pub(super) fn record_skipped_change(&self) -> bool {
        (self.skipped_changes.fetch_add(1, Relaxed) + 1).is_power_of_two()
    }

    /// Returns when the stream last missed changes, in Unix milliseconds, if that is within
    /// `MISSED_CHANGES_REPORT_WINDOW_MS`.
    pub(crate) fn recent_history_loss_at_ms(&self) -> Option<u64> {
        let at = self.last_history_loss_at_ms.load(Relaxed);
        (at > 0 && now_ms().saturating_sub(at) < MISSED_CHANGES_REPORT_WINDOW_MS).then_some(at)
    }
}
