//! The log entries of an emit while a peer lacks `Capability::CopyIds`.
//!
//! Such a peer gives an emit to a few rooms one id per room, and each entry skips the members of the
//! earlier rooms. As a slot's owner, it would not recognize the copy that retries such an entry.
//!
//! In that form, a client that joins or leaves one of the rooms can miss or repeat the emit.

use super::PlannedEmit;
use crate::{
    peers::{Peers, capabilities::Capability},
    recovery::service::{AppendPolicy, EntryDraft},
};

/// Number of rooms above which those peers use copies too.
const MAX_ROOMS: usize = 16;

/// Returns the entries in that form, if the emit may have been tried at such a peer, or may be later.
pub(super) fn entries_for_older_peers(
    peers: &Peers,
    PlannedEmit { emit, plan, id, .. }: &PlannedEmit,
    policy: &AppendPolicy,
) -> Option<Vec<EntryDraft>> {
    let is_needed = (2..=MAX_ROOMS).contains(&plan.logged_rooms.len())
        && !plan.has_disputed_room
        && emit.request.idempotency_key.is_some()
        && !policy.is_retried_by_node()
        && emit.options.server_id.is_none()
        && !peers.table().peers_lacking(Capability::CopyIds).is_empty();
    let rooms = &plan.logged_rooms;
    let entries = rooms
        .iter()
        .enumerate()
        .map(|(index, room)| EntryDraft::new(emit, format!("{id} {room}"), &rooms[..index]));
    is_needed.then(|| entries.collect())
}
