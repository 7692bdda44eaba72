//! Metrics of the MongoDB session cache.

use std::sync::atomic::AtomicU64;

/// Method by which ended sessions are currently detected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WatchMode {
    /// Not started yet, or MongoDB is unreachable. Connections stay open and are checked
    /// afterwards.
    #[default]
    Waiting,
    /// A change stream is open.
    ChangeStream,
    /// There is no usable change stream, so the sessions of connected clients are polled.
    Polling {
        /// Reason why the change stream cannot be used.
        reason: String,
        /// Number of sessions checked in the last scan.
        sessions: usize,
        /// Duration of the last scan in milliseconds.
        took_ms: u64,
    },
}

/// Counters since startup.
#[derive(Default)]
pub(crate) struct Metrics {
    /// Lookups served from the cache.
    pub(crate) cache_hits: AtomicU64,
    /// Session reads from MongoDB.
    pub(crate) reads: AtomicU64,
    /// Lookups served from a stale entry because MongoDB was unavailable.
    pub(crate) stale_hits: AtomicU64,
    /// Lookups that failed.
    pub(crate) unavailable: AtomicU64,
    /// Session documents that could not be parsed.
    pub(crate) malformed: AtomicU64,
    /// Sessions detected as ended.
    pub(crate) ended: AtomicU64,
    /// Change streams opened.
    pub(crate) streams_opened: AtomicU64,
    /// Scans of all connected clients' sessions.
    pub(crate) full_scans: AtomicU64,
}
