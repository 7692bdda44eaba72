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
    /// The mark of the current emit. Never 0 during a selection, because new entries are 0.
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
        self.advance_mark();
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

    /// Moves to a mark that no entry of `marks` has.
    fn advance_mark(&mut self) {
        if self.mark == u32::MAX {
            self.marks.fill(0);
            self.mark = 0;
        }
        self.mark += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Delivery, Event};

    /// Selects among socket 0 in room `a`, socket 1 in `a` and `b`, and socket 2 in `c`. Socket 3
    /// has the id `id`.
    fn select(selector: &mut RecipientSelector, to: &[&str], except: &[&str]) -> Vec<SocketIndex> {
        let mut rooms = Rooms::default();
        for (room, socket) in [("a", 0), ("a", 1), ("b", 1), ("c", 2)] {
            rooms.join(0, &room.into(), socket);
        }
        let mut emit = Emit::for_test(&Event::for_test("e", &[]), "a", Delivery::Live);
        emit.rooms = to.iter().map(|room| (*room).into()).collect();
        emit.except = except.iter().map(|room| (*room).into()).collect();
        selector.select(&emit, &rooms, 4, |id| (id == "id").then_some(3))
    }

    #[test]
    fn selects_each_socket_once_unless_excluded() {
        let selector = &mut RecipientSelector::default();
        assert_eq!(select(selector, &["a", "b", "id"], &[]), [0, 1, 3]);
        assert_eq!(select(selector, &["a", "c"], &["b"]), [0, 2]);
        assert_eq!(select(selector, &["id"], &[]), [3]);
    }

    #[test]
    fn unmarked_socket_is_selected_when_the_mark_wraps() {
        let mut selector = RecipientSelector {
            mark: u32::MAX,
            ..RecipientSelector::default()
        };
        assert_eq!(select(&mut selector, &["a", "b"], &[]), [0, 1]);
    }

    #[test]
    fn marks_from_before_the_wrap_exclude_no_socket() {
        let selector = &mut RecipientSelector::default();
        // Leaves sockets 0 and 1 with mark 1, and socket 2 with mark 2.
        select(selector, &["a", "b"], &[]);
        select(selector, &["c", "empty"], &[]);
        selector.mark = u32::MAX;
        assert_eq!(select(selector, &["a", "b"], &[]), [0, 1]);
        assert_eq!(select(selector, &["c", "empty"], &[]), [2]);
    }
}
