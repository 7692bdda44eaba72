//! PURE: selects the recipients of an emit, so that a socket in several of its rooms gets it once.

use crate::{
    event::{DeliveryMode, EncodedEmit},
    shard::{keys::SocketIndex, rooms::Rooms},
};

/// Scratch space for selecting recipients without allocating.
#[derive(Default)]
pub(super) struct RecipientSelector {
    /// One mark per socket index. A socket is already selected or excluded if its entry equals
    /// `selection_epoch`.
    last_seen_epoch_by_socket: Vec<u32>,
    /// The mark of the current emit. Never 0 during a selection, because new entries are 0.
    selection_epoch: u32,
    /// The buffer that `select` returns.
    recipient_buffer: Vec<SocketIndex>,
    /// The members that the last emit excludes, if it is a log entry.
    pub(super) excluded_members: Vec<SocketIndex>,
}

impl RecipientSelector {
    /// Returns the recipients of an emit, without duplicates. All socket indexes are below
    /// `index_bound`. `find_socket` looks up a socket by its id, which also serves as a room name.
    /// A socket for which `wants_each_room` holds is selected even if it got the emit in another room.
    pub(super) fn select(
        &mut self,
        emit: &EncodedEmit,
        rooms: &Rooms,
        index_bound: usize,
        find_socket: impl Fn(&str) -> Option<SocketIndex>,
        wants_each_room: impl Fn(SocketIndex) -> bool,
    ) -> Vec<SocketIndex> {
        let mut selected = std::mem::take(&mut self.recipient_buffer);
        selected.clear();
        self.excluded_members.clear();
        if let [room] = &emit.rooms[..]
            && emit.exclusions.is_empty()
        {
            let members = rooms.members(emit.namespace_id, room);
            selected.extend_from_slice(members);
            // Other sockets can join the room that a socket's id names.
            selected.extend(find_socket(room).filter(|index| !members.contains(index)));
            return selected;
        }
        self.advance_selection_epoch();
        self.last_seen_epoch_by_socket
            .resize(self.last_seen_epoch_by_socket.len().max(index_bound), 0);
        let members = |room: &str| {
            let members = rooms.members(emit.namespace_id, room).iter().copied();
            members.chain(find_socket(room))
        };
        // `Exclusions::allow` for all sockets at once.
        let exclusions = &emit.exclusions;
        let excluded = exclusions.unconditional().flat_map(|room| members(room));
        let served = exclusions.served().iter().flat_map(|room| members(room));
        for index in excluded.chain(served.filter(|index| !wants_each_room(*index))) {
            self.last_seen_epoch_by_socket[index as usize] = self.selection_epoch;
        }
        if matches!(emit.delivery_mode, DeliveryMode::Recoverable { .. }) {
            let is_excluded = |index: &SocketIndex| {
                self.last_seen_epoch_by_socket[*index as usize] == self.selection_epoch
            };
            self.excluded_members
                .extend(members(&emit.rooms[0]).filter(is_excluded));
        }
        for room in &emit.rooms {
            for index in members(room) {
                let mark = &mut self.last_seen_epoch_by_socket[index as usize];
                if *mark != self.selection_epoch {
                    *mark = self.selection_epoch;
                    selected.push(index);
                }
            }
        }
        if let Some(room) = exclusions.required() {
            selected.retain(|index| rooms.has_member(emit.namespace_id, room, *index));
        }
        selected
    }

    /// Keeps the allocation of a list that `select` returned.
    pub(super) fn recycle_buffer(&mut self, selected: Vec<SocketIndex>) {
        self.recipient_buffer = selected;
    }

    /// Advances to a mark that no socket has yet.
    fn advance_selection_epoch(&mut self) {
        if self.selection_epoch == u32::MAX {
            self.last_seen_epoch_by_socket.fill(0);
            self.selection_epoch = 0;
        }
        self.selection_epoch += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{DeliveryMode, Event, ExcludedRooms, Exclusions};

    /// Selects among socket 0 in room `a`, socket 1 in `a` and `b`, and socket 2 in `c`. Socket 3
    /// has the ids `id` and `other id`, and socket 0 is also in the room `other id`.
    fn select_recipient_sockets(
        selector: &mut RecipientSelector,
        to: &[&str],
        except: &[&str],
    ) -> Vec<SocketIndex> {
        let mut rooms = Rooms::default();
        for (room, socket) in [("a", 0), ("a", 1), ("b", 1), ("c", 2), ("other id", 0)] {
            rooms.join(0, &room.into(), socket);
        }
        let mut emit = EncodedEmit::for_test(&Event::for_test("e", &[]), "a", DeliveryMode::Live);
        emit.rooms = to.iter().map(|room| (*room).into()).collect();
        emit.exclusions = Exclusions::for_test(except);
        selector.select(
            &emit,
            &rooms,
            4,
            |id| id.ends_with("id").then_some(3),
            |_| false,
        )
    }

    #[test]
    fn selects_each_socket_once_unless_excluded() {
        let selector = &mut RecipientSelector::default();
        assert_eq!(
            select_recipient_sockets(selector, &["a", "b", "id"], &[]),
            [0, 1, 3]
        );
        assert_eq!(
            select_recipient_sockets(selector, &["a", "c"], &["b"]),
            [0, 2]
        );
        assert_eq!(select_recipient_sockets(selector, &["id"], &[]), [3]);
        assert_eq!(
            select_recipient_sockets(selector, &["other id"], &[]),
            [0, 3]
        );
    }

    #[test]
    fn socket_outside_the_required_room_is_skipped() {
        let mut rooms = Rooms::default();
        rooms.join(0, &"doc".into(), 1);
        let mut emit = EncodedEmit::for_test(&Event::for_test("e", &[]), "0", DeliveryMode::Live);
        emit.exclusions = Exclusions::from(ExcludedRooms {
            required: Some("doc".into()),
            ..ExcludedRooms::default()
        });
        let mut select = |ids: &[&str]| {
            emit.rooms = ids.iter().map(|id| (*id).into()).collect();
            RecipientSelector::default().select(&emit, &rooms, 2, |id| id.parse().ok(), |_| false)
        };
        assert_eq!(select(&["0", "1"]), [1]);
        assert!(select(&["0"]).is_empty());
    }

    #[test]
    fn new_socket_is_selected_when_epoch_counter_wraps() {
        let mut selector = RecipientSelector {
            selection_epoch: u32::MAX,
            ..RecipientSelector::default()
        };
        assert_eq!(
            select_recipient_sockets(&mut selector, &["a", "b"], &[]),
            [0, 1]
        );
    }

    #[test]
    fn no_socket_is_skipped_after_epoch_counter_wraps() {
        let selector = &mut RecipientSelector::default();
        // Leaves sockets 0 and 1 with mark 1, and socket 2 with mark 2.
        select_recipient_sockets(selector, &["a", "b"], &[]);
        select_recipient_sockets(selector, &["c", "empty"], &[]);
        selector.selection_epoch = u32::MAX;
        assert_eq!(select_recipient_sockets(selector, &["a", "b"], &[]), [0, 1]);
        assert_eq!(
            select_recipient_sockets(selector, &["c", "empty"], &[]),
            [2]
        );
    }
}
