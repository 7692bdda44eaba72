//! PURE: what only peers of version 0.4 need. The version after 0.5 deletes this module.

/// Gossip keys without which a 0.4 peer takes this node's history for that of an older version.
pub const HISTORY_FLAG_KEYS: [&str; 7] = [
    "ahead",
    "ping",
    "reads",
    "backfill",
    "unproven",
    "compact-offsets",
    "deflate",
];
