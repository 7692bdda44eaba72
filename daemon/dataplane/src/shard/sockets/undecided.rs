//! PURE: emits that skip a socket only because of rooms whose snapshots may still refuse it.
//!
//! Such an emit waits in the `SnapshotBuffer`. A grant of one of these *deciding rooms* drops it.
//! Otherwise the socket was never their member, and gets the emit. This applies to `except` too,
//! because a peer forwards an emit's recoverable rooms in that form.

use std::sync::Arc;

use crate::event::EncodedEmit;

/// Precedes the deciding rooms in the exclusions. Never leaves the shard.
const MARKER: &str = "\u{1}\u{1}undecided";

/// Returns one socket's version of an emit, which `rooms` decide on.
pub(crate) fn with_deciding_rooms(emit: &EncodedEmit, mut rooms: Vec<Arc<str>>) -> EncodedEmit {
    rooms.insert(0, MARKER.into());
    EncodedEmit {
        namespace_id: emit.namespace_id,
        rooms: emit.rooms.clone(),
        excluded_rooms: rooms.into(),
        encoded_event: emit.encoded_event.clone(),
        delivery_mode: emit.delivery_mode.clone(),
    }
}

/// Returns an emit's deciding rooms. An ordinary emit has none.
pub(super) fn deciding_rooms(emit: &EncodedEmit) -> &[Arc<str>] {
    match emit.excluded_rooms.split_first() {
        Some((first, rooms)) if **first == *MARKER => rooms,
        _ => &[],
    }
}
