//! What this node has done with each stream.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use crate::{clock::now_ms, config::Stream};

/// How long health tells that changes were missed.
const GAP_REPORT_WINDOW_MS: u64 = 60 * 60 * 1000;

/// One stream.
#[derive(Debug, Default)]
pub(crate) struct StreamMetrics {
    pub(crate) name: String,
    /// Whether this node has it open.
    pub(crate) is_reading: AtomicBool,
    /// Changes that became events.
    pub(crate) emitted: AtomicU64,
    /// Changes that cannot become events.
    pub(crate) skipped: AtomicU64,
    /// Emits that were refused and tried again.
    pub(crate) retried: AtomicU64,
    /// How often changes were missed.
    pub(crate) gaps: AtomicU64,
    /// When that was last, Unix milliseconds.
    last_gap_ms: AtomicU64,
    /// The time of the place that this node has read up to, Unix seconds; 0 if it is not the reader.
    position_s: AtomicU64,
    /// Whether it was said that MongoDB has no change streams.
    unsupported: AtomicBool,
}

/// The figures of these streams.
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
    /// Changes were missed.
    pub(super) fn record_gap(&self) {
        self.gaps.fetch_add(1, Relaxed);
        self.last_gap_ms.store(now_ms(), Relaxed);
    }

    pub(super) fn set_position(&self, unix_seconds: Option<u32>) {
        self.position_s
            .store(unix_seconds.unwrap_or(0).into(), Relaxed);
    }

    /// How far this node is behind MongoDB's writes; 0 if it is not the reader.
    pub(crate) fn lag_seconds(&self) -> u64 {
        match self.position_s.load(Relaxed) {
            0 => 0,
            position_s => (now_ms() / 1000).saturating_sub(position_s),
        }
    }

    /// MongoDB has no change streams; true if that is to be said, which is once.
    pub(super) fn unsupported(&self) -> bool {
        !self.unsupported.swap(true, Relaxed)
    }

    /// A change cannot become an event; true if that is to be said, which is ever more rarely.
    pub(super) fn record_skip(&self) -> bool {
        (self.skipped.fetch_add(1, Relaxed) + 1).is_power_of_two()
    }

    /// When changes were missed last, if that was not long ago.
    pub(crate) fn recent_gap_ms(&self) -> Option<u64> {
        let at = self.last_gap_ms.load(Relaxed);
        (at > 0 && now_ms().saturating_sub(at) < GAP_REPORT_WINDOW_MS).then_some(at)
    }
}
