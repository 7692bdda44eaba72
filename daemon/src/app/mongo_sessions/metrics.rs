//! What was asked of an application's logins and what ended, counted; and how ends are noticed.

use std::sync::atomic::AtomicU64;

/// How ends of sessions are noticed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Watching {
    /// Not yet, or MongoDB cannot be reached: open connections go on, and are looked at afterwards.
    #[default]
    Waiting,
    /// MongoDB tells of changes.
    Stream,
    /// It cannot; sessions of connected clients are looked at again and again.
    Recheck {
        /// Why there is no change stream.
        why: String,
        /// How many sessions the last round looked at.
        sessions: usize,
        /// How long it took, milliseconds.
        took_ms: u64,
    },
}

/// Counts since the start.
#[derive(Default)]
pub(crate) struct Figures {
    /// Logins that were known.
    pub(crate) cached: AtomicU64,
    /// Reads of a session from MongoDB.
    pub(crate) read: AtomicU64,
    /// Logins that were known, but not as fresh as wished, while MongoDB could not be read.
    pub(crate) stale: AtomicU64,
    /// Questions that could not be answered.
    pub(crate) unavailable: AtomicU64,
    /// Documents that could not be read.
    pub(crate) malformed: AtomicU64,
    /// Sessions that were seen to end.
    pub(crate) ended: AtomicU64,
    /// Change streams that were opened.
    pub(crate) streams: AtomicU64,
    /// Rounds in which the sessions of all connected clients were looked at.
    pub(crate) rounds: AtomicU64,
}
