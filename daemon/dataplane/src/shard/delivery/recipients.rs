//! PURE: selects the recipients of an emit, so that a socket in several of its rooms gets it once.

use crate::{
    event::Emit,
    shard::{keys::SocketIndex, rooms::Rooms},
};

/// Scratch space for selecting recipients without allocating.
#[derive(Default)]
pub(super) struct RecipientSelector {
    /// One mark per socket index. A socket is already selected or excluded if its entry equals
    /// `mark`.
    marks: Vec<u32>,
    /// The mark of the current emit.
    mark: u32,
    /// The buffer that `select` returns.
    selected: Vec<SocketIndex>,
}

impl RecipientSelector {
    /// Returns the recipients of an emit, without duplicates. All socket indexes are below
    /// `index_bound`. `find_socket` looks up a socket by its id, which also serves as a room name.
    pub(super) fn select(
        &mut self,
        emit: &Emit,
        rooms: &Rooms,
        index_bound: usize,
        find_socket: impl Fn(&str) -> Option<SocketIndex>,
    ) -> Vec<SocketIndex> {
        let mut selected = std::mem::take(&mut self.selected);
        selected.clear();
        if let ([room], []) = (&emit.rooms[..], &emit.except[..]) {
            let members = rooms.members(emit.namespace, room);
            selected.extend_from_slice(members);
            if members.is_empty() {
                selected.extend(find_socket(room));
            }
            return selected;
        }
        self.mark = self.mark.wrapping_add(1);
        self.marks.resize(self.marks.len().max(index_bound), 0);
        let members = |room: &str| {
            let members = rooms.members(emit.namespace, room).iter().copied();
            members.chain(find_socket(room))
        };
        for room in &emit.except {
            for index in members(room) {
                self.marks[index as usize] = self.mark;
            }
        }
        for room in &emit.rooms {
            for index in members(room) {
                let mark = &mut self.marks[index as usize];
                if *mark != self.mark {
                    *mark = self.mark;
                    selected.push(index);
                }
            }
        }
        selected
    }

    /// Keeps the allocation of a list that `select` returned.
    pub(super) fn recycle(&mut self, selected: Vec<SocketIndex>) {
        self.selected = selected;
    }
}
