//! PURE: room membership of one shard's sockets.
//!
//! A room exists while it has members. Joining and leaving are O(1), in both the room's size and
//! the socket's number of rooms.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use slab::Slab;

use crate::{
    event::{BROADCAST_ROOM, NamespaceId},
    room_index::RoomIndex,
    shard::keys::SocketIndex,
};

/// Maximum number of rooms that one socket can be in.
const MAX_ROOMS_PER_SOCKET: usize = 200_000;

/// Number of a socket's memberships that are searched linearly. Most sockets have no more, and so
/// need no index.
const MAX_LINEAR_SCAN_MEMBERSHIPS: usize = if cfg!(test) { 16 } else { 64 };

#[derive(Debug)]
struct Room {
    name: Arc<str>,
    namespace: NamespaceId,
    members: Vec<SocketIndex>,
}

/// One socket's membership of one room.
#[derive(Clone, Copy, Debug)]
struct Membership {
    room_index: u32,
    /// The socket's index in the room's `members`.
    index_in_members: u32,
}

/// The result of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinOutcome {
    /// The socket was already a member.
    AlreadyMember,
    /// The socket is in [`MAX_ROOMS_PER_SOCKET`] other rooms, and did not join.
    TooManyRooms,
    /// The socket joined a room that had other members.
    Added,
    /// The socket is the room's first member on this shard.
    AddedAsFirstMember,
}

/// The result of a leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaveOutcome {
    /// The socket was not a member.
    NotMember,
    /// The socket left, and other members remain.
    Removed,
    /// The socket was the last member on this shard, and the room was removed.
    RemovedLastMember,
}

/// All rooms of one shard.
#[derive(Debug, Default)]
pub struct Rooms {
    rooms: Slab<Room>,
    room_index_by_name: BTreeMap<NamespaceId, HashMap<Arc<str>, u32>>,
    memberships_by_socket: Vec<Vec<Membership>>,
    /// Index of a room in a socket's memberships, for entries beyond `MAX_LINEAR_SCAN_MEMBERSHIPS`.
    membership_position_index: HashMap<(SocketIndex, u32), usize>,
    membership_count: usize,
}

impl Rooms {
    /// Adds a socket to a room.
    pub(crate) fn join(
        &mut self,
        namespace: NamespaceId,
        name: &Arc<str>,
        socket: SocketIndex,
    ) -> JoinOutcome {
        let existing = self.find_room_index(namespace, name);
        if existing.is_some_and(|room| self.find_membership_position(socket, room).is_some()) {
            return JoinOutcome::AlreadyMember;
        }
        if self.memberships_by_socket.len() <= socket as usize {
            self.memberships_by_socket
                .resize_with(socket as usize + 1, Vec::new);
        }
        let membership_slot = self.memberships_by_socket[socket as usize].len();
        if membership_slot >= MAX_ROOMS_PER_SOCKET {
            return JoinOutcome::TooManyRooms;
        }
        let index = existing.unwrap_or_else(|| self.insert_room(namespace, name));
        if membership_slot >= MAX_LINEAR_SCAN_MEMBERSHIPS {
            self.membership_position_index
                .insert((socket, index), membership_slot);
        }
        let socket_rooms = &mut self.memberships_by_socket[socket as usize];
        let members = &mut self.rooms[index as usize].members;
        socket_rooms.push(Membership {
            room_index: index,
            index_in_members: members.len() as u32,
        });
        members.push(socket);
        self.membership_count += 1;
        if members.len() == 1 {
            JoinOutcome::AddedAsFirstMember
        } else {
            JoinOutcome::Added
        }
    }

    /// Removes a socket from a room.
    pub(crate) fn leave(
        &mut self,
        namespace: NamespaceId,
        name: &str,
        socket: SocketIndex,
    ) -> LeaveOutcome {
        let Some(index) = self.find_room_index(namespace, name) else {
            return LeaveOutcome::NotMember;
        };
        let Some(membership_slot) = self.find_membership_position(socket, index) else {
            return LeaveOutcome::NotMember;
        };
        let socket_rooms = &mut self.memberships_by_socket[socket as usize];
        let membership = socket_rooms.swap_remove(membership_slot);
        self.membership_position_index.remove(&(socket, index));
        if let Some(moved) = socket_rooms.get(membership_slot) {
            match membership_slot < MAX_LINEAR_SCAN_MEMBERSHIPS {
                true => self
                    .membership_position_index
                    .remove(&(socket, moved.room_index)),
                false => self
                    .membership_position_index
                    .insert((socket, moved.room_index), membership_slot),
            };
        }
        if self.remove_member(membership) {
            LeaveOutcome::RemovedLastMember
        } else {
            LeaveOutcome::Removed
        }
    }

    /// Removes a socket from all its rooms, and returns those that became empty.
    pub(crate) fn leave_all(&mut self, socket: SocketIndex) -> Vec<(NamespaceId, Arc<str>)> {
        let Some(socket_rooms) = self.memberships_by_socket.get_mut(socket as usize) else {
            return Vec::new();
        };
        let mut gone = Vec::new();
        for (membership_slot, membership) in std::mem::take(socket_rooms).into_iter().enumerate() {
            if membership_slot >= MAX_LINEAR_SCAN_MEMBERSHIPS {
                self.membership_position_index
                    .remove(&(socket, membership.room_index));
            }
            let room = &self.rooms[membership.room_index as usize];
            let key = (room.namespace, room.name.clone());
            if self.remove_member(membership) {
                gone.push(key);
            }
        }
        gone
    }

    /// Returns the number of pairs of a socket and a room that it is in.
    pub(crate) fn membership_count(&self) -> usize {
        self.membership_count
    }

    /// Returns the members of a room, in no particular order.
    pub(crate) fn members(&self, namespace: NamespaceId, name: &str) -> &[SocketIndex] {
        match self.find_room_index(namespace, name) {
            Some(index) => &self.rooms[index as usize].members,
            None => &[],
        }
    }

    /// Returns a room's name, which its members' tables share instead of copying it.
    pub(crate) fn shared_name(&self, namespace: NamespaceId, name: &str) -> Arc<str> {
        let index = self.find_room_index(namespace, name);
        index.map_or_else(|| name.into(), |it| self.rooms[it as usize].name.clone())
    }

    /// Iterates over the members of the rooms with this name, in one namespace or in all.
    pub(crate) fn members_in(
        &self,
        namespace: Option<NamespaceId>,
        name: &str,
    ) -> impl Iterator<Item = SocketIndex> {
        self.room_index_by_name
            .range(namespace.map_or(0..=NamespaceId::MAX, |it| it..=it))
            .filter_map(move |(_, names)| names.get(name))
            .flat_map(|index| self.rooms[*index as usize].members.iter().copied())
    }

    /// Returns whether a socket is in a room.
    pub(crate) fn has_member(
        &self,
        namespace: NamespaceId,
        name: &str,
        socket: SocketIndex,
    ) -> bool {
        let room = self.find_room_index(namespace, name);
        room.is_some_and(|room| self.find_membership_position(socket, room).is_some())
    }

    /// Iterates over a socket's room names, in join order unless it has left some.
    pub(crate) fn rooms_of_socket(&self, socket: SocketIndex) -> impl Iterator<Item = &Arc<str>> {
        self.memberships_by_socket
            .get(socket as usize)
            .into_iter()
            .flatten()
            .map(|membership| &self.rooms[membership.room_index as usize].name)
    }

    /// Iterates over the namespace, name and member count of every room.
    pub(crate) fn iter_member_counts(
        &self,
    ) -> impl Iterator<Item = (NamespaceId, &Arc<str>, usize)> {
        self.rooms
            .iter()
            .map(|(_, room)| (room.namespace, &room.name, room.members.len()))
    }

    /// Returns the member count of each of a namespace's rooms on this shard.
    pub(crate) fn count_members_per_room(&self, namespace: NamespaceId) -> Vec<(Arc<str>, usize)> {
        self.iter_member_counts()
            .filter(|(other, name, _)| *other == namespace && ***name != *BROADCAST_ROOM)
            .map(|(_, name, members)| (name.clone(), members))
            .collect()
    }

    /// Returns the number of this shard's sockets in each non-empty namespace.
    pub fn socket_counts_by_namespace(&self, room_index: &RoomIndex) -> Vec<(Arc<str>, usize)> {
        let named = room_index.namespaces.ids_and_names().into_iter();
        let sized = named.map(|(number, name)| (name, self.members(number, BROADCAST_ROOM).len()));
        sized.filter(|(_, sockets)| *sockets > 0).collect()
    }

    /// Returns a socket's rooms, excluding `BROADCAST_ROOM`.
    pub(crate) fn non_broadcast_rooms_of(&self, socket: SocketIndex) -> Vec<Arc<str>> {
        let rooms = self
            .rooms_of_socket(socket)
            .filter(|room| ***room != *BROADCAST_ROOM);
        rooms.cloned().collect()
    }

    /// Returns the index of `room` in a socket's memberships.
    fn find_membership_position(&self, socket: SocketIndex, room: u32) -> Option<usize> {
        let socket_rooms = self.memberships_by_socket.get(socket as usize)?;
        let mut first = socket_rooms.iter().take(MAX_LINEAR_SCAN_MEMBERSHIPS);
        let membership_slot = first.position(|membership| membership.room_index == room);
        membership_slot.or_else(|| self.membership_position_index.get(&(socket, room)).copied())
    }

    fn find_room_index(&self, namespace: NamespaceId, name: &str) -> Option<u32> {
        self.room_index_by_name.get(&namespace)?.get(name).copied()
    }

    fn insert_room(&mut self, namespace: NamespaceId, name: &Arc<str>) -> u32 {
        let names = self.room_index_by_name.entry(namespace).or_default();
        let room = Room {
            name: name.clone(),
            namespace,
            members: Vec::new(),
        };
        let index = self.rooms.insert(room) as u32;
        names.insert(name.clone(), index);
        index
    }

    /// Removes a member from its room. Returns `true` if that emptied and removed the room.
    fn remove_member(&mut self, membership: Membership) -> bool {
        self.membership_count -= 1;
        let room = &mut self.rooms[membership.room_index as usize];
        room.members
            .swap_remove(membership.index_in_members as usize);
        if let Some(moved) = room
            .members
            .get(membership.index_in_members as usize)
            .copied()
        {
            let membership_slot = self.find_membership_position(moved, membership.room_index);
            let membership_slot = membership_slot.expect("a member of a room lists that room");
            self.memberships_by_socket[moved as usize][membership_slot].index_in_members =
                membership.index_in_members;
        }
        if !self.rooms[membership.room_index as usize]
            .members
            .is_empty()
        {
            return false;
        }
        let room = self.rooms.remove(membership.room_index as usize);
        if let Some(names) = self.room_index_by_name.get_mut(&room.namespace) {
            names.remove(&room.name);
            if names.is_empty() {
                self.room_index_by_name.remove(&room.namespace);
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
    fn join_and_leave_report_first_and_last_room_member() {
        let mut rooms = Rooms::default();
        assert_eq!(
            rooms.join(0, &name("a"), 1),
            JoinOutcome::AddedAsFirstMember
        );
        assert_eq!(rooms.join(0, &name("a"), 1), JoinOutcome::AlreadyMember);
        assert_eq!(rooms.join(0, &name("a"), 2), JoinOutcome::Added);
        assert_eq!(
            rooms.join(1, &name("a"), 3),
            JoinOutcome::AddedAsFirstMember,
            "namespaces are independent"
        );
        assert_eq!(rooms.leave(0, "a", 1), LeaveOutcome::Removed);
        assert_eq!(rooms.leave(0, "a", 1), LeaveOutcome::NotMember);
        assert_eq!(rooms.leave(0, "a", 2), LeaveOutcome::RemovedLastMember);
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

    /// Would take hours if each operation searched the socket's rooms linearly.
    #[test]
    fn a_socket_joins_and_leaves_rooms_up_to_its_limit() {
        let mut rooms = Rooms::default();
        let names: Vec<_> = (0..MAX_ROOMS_PER_SOCKET)
            .map(|n| name(&n.to_string()))
            .collect();
        for room in &names {
            rooms.join(0, room, 2);
            assert_eq!(rooms.join(0, room, 1), JoinOutcome::Added);
        }
        assert_eq!(rooms.join(0, &name("more"), 1), JoinOutcome::TooManyRooms);
        assert_eq!(rooms.join(0, &names[99], 1), JoinOutcome::AlreadyMember);
        assert!(rooms.leave_all(2).is_empty());
        for room in names.iter().step_by(2).chain(names.iter().rev().step_by(2)) {
            assert_eq!(rooms.leave(0, room, 1), LeaveOutcome::RemovedLastMember);
        }
        assert!(
            rooms.membership_position_index.is_empty()
                && rooms.iter_member_counts().next().is_none()
        );
    }

    proptest! {
        /// Compares against a map of sets, for any sequence of joins and leaves.
        #[test]
        fn matches_reference_model(steps in proptest::collection::vec(
            (0u8..3, 0u32..6, any::<u8>().map_to_room_name()), 0..200))
        {
            let mut rooms = Rooms::default();
            let mut model: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
            for (op, socket, room) in steps {
                match op {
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
                let actual: BTreeMap<String, BTreeSet<u32>> = rooms
                    .iter_member_counts()
                    .map(|(_, room, _)| {
                        let members = rooms.members(0, room).iter().copied().collect();
                        (room.to_string(), members)
                    })
                    .collect();
                prop_assert_eq!(&actual, &model);
            }
        }
    }

    trait RoomNameStrategyExt {
        fn map_to_room_name(self) -> proptest::strategy::BoxedStrategy<String>;
    }

    impl<S: proptest::strategy::Strategy<Value = u8> + 'static> RoomNameStrategyExt for S {
        fn map_to_room_name(self) -> proptest::strategy::BoxedStrategy<String> {
            self.prop_map(|byte| format!("r{}", byte % 4)).boxed()
        }
    }
}
