//! Forwards emits to *disputed* rooms, which are recoverable on some nodes but not on others.
//!
//! Such an emit is both logged and forwarded. The forward marks the logged rooms, and each node
//! takes the event from one of the two, according to its own settings.

use std::{collections::HashSet, sync::Arc};

use crate::{
    event::{EmitRequest, RoomClass},
    handler::ApplicationHandler,
};

/// Prefix of an exclusion that names no sockets, but a room in whose log the emit is.
const LOGGED_ROOM_MARKER_PREFIX: &str = "\u{1}\u{1}emit:logged:";

/// Returns the emit to forward to the peers that call `exclude_logged_rooms`.
pub(super) fn mark_logged_rooms(mut request: EmitRequest, rooms: &[Arc<str>]) -> EmitRequest {
    let markers = rooms
        .iter()
        .map(|room| format!("{LOGGED_ROOM_MARKER_PREFIX}{room}"));
    request.excluded_rooms.extend(markers);
    request
}

/// Excludes from a forwarded emit the rooms that this node serves from the log. Returns `None` if
/// no room is left.
pub(super) fn exclude_logged_rooms(
    mut request: EmitRequest,
    handler: &dyn ApplicationHandler,
) -> Option<EmitRequest> {
    let rooms: Vec<Arc<str>> = request
        .excluded_rooms
        .extract_if(.., |it| it.starts_with(LOGGED_ROOM_MARKER_PREFIX))
        .map(|marker| Arc::from(&marker[LOGGED_ROOM_MARKER_PREFIX.len()..]))
        .filter(|room| handler.room_class(&request.namespace, room) == RoomClass::Recoverable)
        .collect();
    exclude_rooms(request, &rooms)
}

/// Turns some of an emit's rooms into exclusions. Returns `None` if no room is left.
pub(super) fn exclude_rooms(mut request: EmitRequest, rooms: &[Arc<str>]) -> Option<EmitRequest> {
    match rooms.len() {
        0 => return Some(request),
        count if count >= request.rooms.len() => return None,
        _ => {}
    }
    let excluded: HashSet<&str> = rooms.iter().map(|room| &**room).collect();
    request
        .rooms
        .retain(|room| !excluded.contains(room.as_str()));
    request
        .excluded_rooms
        .extend(rooms.iter().map(|room| room.to_string()));
    (!request.rooms.is_empty()).then_some(request)
}
