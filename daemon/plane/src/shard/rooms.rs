//! PURE: which of this shard's sockets are in which rooms.
//!
//! A room lives as long as it has members. Joining and leaving are O(1) in the room's size and in
//! the number of the socket's rooms.

use std::{collections::HashMap, sync::Arc};

use slab::Slab;

use crate::event::NamespaceId;

/// A socket's place in the shard.
pub type SocketIndex = u32;

/// Rooms that one socket can be in.
pub const MAX_ROOMS_PER_SOCKET: usize = 200_000;

/// So many of a socket's memberships are searched linearly. Most sockets have no more, and need no
/// memory for an index.
const UNINDEXED: usize = 16;

#[derive(Debug)]
struct Room {
    name: Arc<str>,
    namespace: NamespaceId,
    members: Vec<SocketIndex>,
}

/// One socket's membership of one room.
#[derive(Clone, Copy, Debug)]
struct Membership {
    room: u32,
    /// Where the socket stands in the room's members.
    position: u32,
}

/// What a join changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The socket was a member already.
    Already,
    /// The socket is in [`MAX_ROOMS_PER_SOCKET`] other rooms, and has not joined.
    TooMany,
    /// The socket is new; the room had other members.
    Member,
    /// The socket is the room's first member on this shard.
    First,
}

/// What a leave changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// The socket was no member.
    Not,
    /// Others remain.
    Member,
    /// The room is empty on this shard and gone.
    Last,
}

/// All rooms of one shard.
#[derive(Debug, Default)]
pub struct Rooms {
    rooms: Slab<Room>,
    by_name: HashMap<NamespaceId, HashMap<Arc<str>, u32>>,
    memberships: Vec<Vec<Membership>>,
    /// Where a room stands in a socket's memberships, from [`UNINDEXED`] on.
    places: HashMap<(SocketIndex, u32), usize>,
}

impl Rooms {
    /// Puts a socket into a room.
    pub fn join(&mut self, namespace: NamespaceId, name: &Arc<str>, socket: SocketIndex) -> Joined {
        if self.contains(namespace, name, socket) {
            return Joined::Already;
        }
        if self.memberships.len() <= socket as usize {
            self.memberships.resize_with(socket as usize + 1, Vec::new);
        }
        let place = self.memberships[socket as usize].len();
        if place >= MAX_ROOMS_PER_SOCKET {
            return Joined::TooMany;
        }
        let index = self.room_index(namespace, name);
        if place >= UNINDEXED {
            self.places.insert((socket, index), place);
        }
        let mine = &mut self.memberships[socket as usize];
        let members = &mut self.rooms[index as usize].members;
        mine.push(Membership {
            room: index,
            position: members.len() as u32,
        });
        members.push(socket);
        if members.len() == 1 {
            Joined::First
        } else {
            Joined::Member
        }
    }

    /// Takes a socket out of a room.
    pub fn leave(&mut self, namespace: NamespaceId, name: &str, socket: SocketIndex) -> Left {
        let Some(index) = self.find(namespace, name) else {
            return Left::Not;
        };
        let Some(place) = self.place(socket, index) else {
            return Left::Not;
        };
        let mine = &mut self.memberships[socket as usize];
        let membership = mine.swap_remove(place);
        self.places.remove(&(socket, index));
        if let Some(moved) = mine.get(place) {
            match place < UNINDEXED {
                true => self.places.remove(&(socket, moved.room)),
                false => self.places.insert((socket, moved.room), place),
            };
        }
        if self.remove_member(membership) {
            Left::Last
        } else {
            Left::Member
        }
    }

    /// Takes a socket out of all its rooms; returns those that are gone with it.
    pub fn leave_all(&mut self, socket: SocketIndex) -> Vec<(NamespaceId, Arc<str>)> {
        let Some(mine) = self.memberships.get_mut(socket as usize) else {
            return Vec::new();
        };
        let mut gone = Vec::new();
        for (place, membership) in std::mem::take(mine).into_iter().enumerate() {
            if place >= UNINDEXED {
                self.places.remove(&(socket, membership.room));
            }
            let room = &self.rooms[membership.room as usize];
            let key = (room.namespace, room.name.clone());
            if self.remove_member(membership) {
                gone.push(key);
            }
        }
        gone
    }

    /// The members of a room, in no order.
    pub fn members(&self, namespace: NamespaceId, name: &str) -> &[SocketIndex] {
        match self.find(namespace, name) {
            Some(index) => &self.rooms[index as usize].members,
            None => &[],
        }
    }

    /// Whether a socket is in a room.
    pub fn contains(&self, namespace: NamespaceId, name: &str, socket: SocketIndex) -> bool {
        let room = self.find(namespace, name);
        room.is_some_and(|room| self.place(socket, room).is_some())
    }

    /// The names of a socket's rooms, in the order of joining as far as leaves allow.
    pub fn of(&self, socket: SocketIndex) -> impl Iterator<Item = &Arc<str>> {
        self.memberships
            .get(socket as usize)
            .into_iter()
            .flatten()
            .map(|membership| &self.rooms[membership.room as usize].name)
    }

    /// Every room: namespace, name, number of members.
    pub fn all(&self) -> impl Iterator<Item = (NamespaceId, &Arc<str>, usize)> {
        self.rooms
            .iter()
            .map(|(_, room)| (room.namespace, &room.name, room.members.len()))
    }

    /// Where a room stands in a socket's memberships.
    fn place(&self, socket: SocketIndex, room: u32) -> Option<usize> {
        let mine = self.memberships.get(socket as usize)?;
        let mut first = mine.iter().take(UNINDEXED);
        let place = first.position(|membership| membership.room == room);
        place.or_else(|| self.places.get(&(socket, room)).copied())
    }

    fn find(&self, namespace: NamespaceId, name: &str) -> Option<u32> {
        self.by_name.get(&namespace)?.get(name).copied()
    }

    fn room_index(&mut self, namespace: NamespaceId, name: &Arc<str>) -> u32 {
        let names = self.by_name.entry(namespace).or_default();
        if let Some(index) = names.get(&**name) {
            return *index;
        }
        let room = Room {
            name: name.clone(),
            namespace,
            members: Vec::new(),
        };
        let index = self.rooms.insert(room) as u32;
        names.insert(name.clone(), index);
        index
    }

    /// Removes the member at a position; true if the room is gone with it.
    fn remove_member(&mut self, membership: Membership) -> bool {
        let room = &mut self.rooms[membership.room as usize];
        room.members.swap_remove(membership.position as usize);
        if let Some(moved) = room.members.get(membership.position as usize).copied() {
            let place = self.place(moved, membership.room);
            let place = place.expect("a member of a room lists that room");
            self.memberships[moved as usize][place].position = membership.position;
        }
        if !self.rooms[membership.room as usize].members.is_empty() {
            return false;
        }
        let room = self.rooms.remove(membership.room as usize);
        if let Some(names) = self.by_name.get_mut(&room.namespace) {
            names.remove(&room.name);
            if names.is_empty() {
                self.by_name.remove(&room.namespace);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};

    use super::*;

    fn name(text: &str) -> Arc<str> {
        Arc::from(text)
    }

    #[test]
    fn tells_first_and_last() {
        let mut rooms = Rooms::default();
        assert_eq!(rooms.join(0, &name("a"), 1), Joined::First);
        assert_eq!(rooms.join(0, &name("a"), 1), Joined::Already);
        assert_eq!(rooms.join(0, &name("a"), 2), Joined::Member);
        assert_eq!(
            rooms.join(1, &name("a"), 3),
            Joined::First,
            "namespaces are apart"
        );
        assert_eq!(rooms.leave(0, "a", 1), Left::Member);
        assert_eq!(rooms.leave(0, "a", 1), Left::Not);
        assert_eq!(rooms.leave(0, "a", 2), Left::Last);
        assert_eq!(rooms.members(1, "a"), [3]);
    }

    #[test]
    fn leaving_all_returns_the_emptied_rooms() {
        let mut rooms = Rooms::default();
        for room in ["a", "b", "c"] {
            rooms.join(0, &name(room), 7);
        }
        rooms.join(0, &name("b"), 8);
        assert_eq!(rooms.leave_all(7), [(0, name("a")), (0, name("c"))]);
        assert_eq!(rooms.members(0, "b"), [8]);
        assert!(rooms.leave_all(99).is_empty());
    }

    /// A search through the socket's rooms at each step would take hours.
    #[test]
    fn a_socket_joins_and_leaves_rooms_up_to_its_limit() {
        let mut rooms = Rooms::default();
        let names: Vec<_> = (0..MAX_ROOMS_PER_SOCKET)
            .map(|n| name(&n.to_string()))
            .collect();
        for room in &names {
            rooms.join(0, room, 2);
            assert_eq!(rooms.join(0, room, 1), Joined::Member);
        }
        assert_eq!(rooms.join(0, &name("more"), 1), Joined::TooMany);
        assert_eq!(rooms.join(0, &names[99], 1), Joined::Already);
        assert!(rooms.leave_all(2).is_empty());
        for room in names.iter().step_by(2).chain(names.iter().rev().step_by(2)) {
            assert_eq!(rooms.leave(0, room, 1), Left::Last);
        }
        assert!(rooms.places.is_empty() && rooms.all().next().is_none());
    }

    proptest! {
        /// The same as a plain map of sets, whatever the order of joins and leaves.
        #[test]
        fn agrees_with_a_plain_model(steps in proptest::collection::vec(
            (0u8..3, 0u32..6, any::<u8>().prop_map_room()), 0..200))
        {
            let mut rooms = Rooms::default();
            let mut model: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
            for (what, socket, room) in steps {
                match what {
                    0 => {
                        rooms.join(0, &name(&room), socket);
                        model.entry(room).or_default().insert(socket);
                    }
                    1 => {
                        rooms.leave(0, &room, socket);
                        if let Some(members) = model.get_mut(&room) {
                            members.remove(&socket);
                        }
                    }
                    _ => {
                        rooms.leave_all(socket);
                        model.values_mut().for_each(|members| { members.remove(&socket); });
                    }
                }
                model.retain(|_, members| !members.is_empty());
                let seen: BTreeMap<String, BTreeSet<u32>> = rooms
                    .all()
                    .map(|(_, room, _)| {
                        let members = rooms.members(0, room).iter().copied().collect();
                        (room.to_string(), members)
                    })
                    .collect();
                prop_assert_eq!(&seen, &model);
            }
        }
    }

    trait PropMapRoom {
        fn prop_map_room(self) -> proptest::strategy::BoxedStrategy<String>;
    }

    impl<S: proptest::strategy::Strategy<Value = u8> + 'static> PropMapRoom for S {
        fn prop_map_room(self) -> proptest::strategy::BoxedStrategy<String> {
            self.prop_map(|byte| format!("r{}", byte % 4)).boxed()
        }
    }
}
