//! Forwards emits to *disputed* rooms, which are recoverable on some nodes but not on others.
//!
//! Such an emit is both logged and forwarded. The forward marks the logged rooms, and each node
//! takes the event from one of the two, according to its own settings.

use std::{collections::HashSet, sync::Arc};

use crate::{
    event::{Emit, EmitRequest, RoomClass},
    handler::ApplicationHandler,
};

/// Excludes from a copy of an emit the rooms that this node serves from the log. Returns `None` if
/// no room is left.
pub(crate) fn exclude_logged_rooms(
    mut emit: Emit,
    handler: &dyn ApplicationHandler,
) -> Option<Emit> {
    let mut rooms = std::mem::take(&mut emit.options.logged_rooms);
    rooms
        .retain(|room| handler.room_class(&emit.request.namespace, room) == RoomClass::Recoverable);
    exclude_rooms(&mut emit.request, &rooms).then_some(emit)
}

/// Turns some of an emit's rooms into exclusions. Returns whether a room is left.
pub(super) fn exclude_rooms(request: &mut EmitRequest, rooms: &[Arc<str>]) -> bool {
    match rooms.len() {
        0 => return true,
        count if count >= request.rooms.len() => return false,
        _ => {}
    }
    let excluded: HashSet<&str> = rooms.iter().map(|room| &**room).collect();
    request
        .rooms
        .retain(|room| !excluded.contains(room.as_str()));
    request
        .excluded_rooms
        .extend(rooms.iter().map(|room| room.to_string()));
    !request.rooms.is_empty()
}
