//! Metrics of the MongoDB session cache.

use std::sync::atomic::AtomicU64;

/// Method by which ended sessions are currently detected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LogoutDetectionMode {
    /// Watching has not started yet, or MongoDB is unreachable. Clients stay connected, and their
    /// sessions are checked once MongoDB responds.
    #[default]
    WaitingForMongo,
    /// A change stream is open.
    ChangeStream,
    /// There is no usable change stream, so the sessions of connected clients are polled.
    Polling {
        /// Reason why the change stream cannot be used.
        fallback_reason: String,
        /// Number of sessions checked in the last scan.
        scanned_session_count: usize,
        /// Duration of the last scan in milliseconds.
        scan_duration_ms: u64,
    },
}

/// Counters of the MongoDB session cache since startup.
#[derive(Default)]
pub(crate) struct SessionCacheMetrics {
    /// Lookups served from the cache.
    pub(crate) cache_hits: AtomicU64,
    /// Session reads from MongoDB.
    pub(crate) mongo_reads: AtomicU64,
    /// Lookups served from a stale entry because MongoDB was unavailable.
    pub(crate) stale_cache_hits: AtomicU64,
    /// Lookups that failed.
    pub(crate) failed_lookups: AtomicU64,
    /// Session documents that could not be parsed.
    pub(crate) malformed_documents: AtomicU64,
    /// Sessions detected as ended.
    pub(crate) ended_sessions: AtomicU64,
    /// Change streams opened.
    pub(crate) change_streams_opened: AtomicU64,
    /// Scans of all connected clients' sessions.
    pub(crate) full_session_scans: AtomicU64,
}
