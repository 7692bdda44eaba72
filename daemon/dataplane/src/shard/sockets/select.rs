//! Finds the sockets of users, sessions and rooms without visiting any others.

use super::{Socket, SocketTable};
use crate::{
    event::{BROADCAST_ROOM, NamespaceId},
    shard::{
        keys::{SocketIndex, SocketKey},
        rooms::Rooms,
        target::SocketSelector,
    },
};

impl SocketTable {
    /// Iterates over a user's sockets in all namespaces.
    pub(crate) fn keys_of_user(&self, user: &str) -> impl Iterator<Item = SocketKey> {
        self.by_user
            .candidates(user)
            .filter(move |index| self[*index].user.as_deref() == Some(user))
            .map(|index| self.key_of(index))
    }

    /// Iterates over a session's sockets in all namespaces.
    pub(crate) fn keys_of_session(&self, session: &str) -> impl Iterator<Item = SocketKey> {
        self.by_session
            .candidates(session)
            .filter(move |index| self[*index].session.as_deref() == Some(session))
            .map(|index| self.key_of(index))
    }

    /// Returns the sockets that match `target`, whose namespace has the id `namespace`. A room
    /// selects only the members that `accepts_member` accepts.
    pub(crate) fn find_matching(
        &self,
        target: &SocketSelector,
        namespace: Option<NamespaceId>,
        rooms: &Rooms,
        accepts_member: impl Fn(&Socket, &str) -> bool,
    ) -> Vec<SocketKey> {
        let mut found = Vec::new();
        if target.everybody {
            found.extend(self.iter().map(|(index, _)| index));
        }
        for user in &target.users {
            found.extend(self.keys_of_user(user).map(|key| key.index));
        }
        // Callers cannot target the broadcast room by name.
        for room in target.rooms.iter().filter(|it| **it != *BROADCAST_ROOM) {
            let members = rooms
                .members_in(namespace, room)
                .chain(self.indexes_of_id(room));
            found.extend(members.filter(|index| accepts_member(&self[*index], room)));
        }
        found.sort_unstable();
        found.dedup();
        found.retain(|index| {
            let socket = &self[*index];
            let is_in = |room: &String| {
                *socket.id == **room || rooms.has_member(socket.namespace, room, *index)
            };
            namespace.is_none_or(|it| it == socket.namespace) && !target.except.iter().any(is_in)
        });
        found.into_iter().map(|index| self.key_of(index)).collect()
    }

    /// Iterates over the socket with this id, and its predecessors that are not closed yet.
    fn indexes_of_id(&self, id: &str) -> impl Iterator<Item = SocketIndex> {
        self.predecessors_by_id
            .candidates(id)
            .filter(move |index| *self[*index].id == *id)
            .chain(self.index_by_id.get(id).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::sockets::{ConnectPhase, HeldEvents};

    fn socket(id: &str, user: &str, namespace: NamespaceId) -> Socket {
        Socket {
            generation: 0,
            id: id.into(),
            namespace,
            namespace_name: "/".into(),
            connection_key: 0,
            user: Some(user.into()),
            session: Some(format!("of {user}").into()),
            session_expires_at_ms: None,
            is_session_shared: false,
            login: None,
            join_log: Default::default(),
            is_recovered: false,
            recovery_state: None,
            room_announcement_seq: 0,
            held: HeldEvents::until_connected(),
            handler_state: None,
            pending_acks: Default::default(),
            auth_payload: None,
            wants_room_names: false,
            sends_requests: false,
            is_sse: false,
            connect_phase: ConnectPhase::Admitted,
            linked_server_state: None,
        }
    }

    fn indexes(keys: impl IntoIterator<Item = SocketKey>) -> Vec<SocketIndex> {
        keys.into_iter().map(|key| key.index).collect()
    }

    #[test]
    fn selection_scans_only_for_everybody() {
        let (mut table, mut rooms) = (SocketTable::new(Default::default(), 0), Rooms::default());
        for (id, user, namespace, room) in [
            ("s0", "ann", 0, "a"),
            ("s1", "ann", 1, "a"),
            ("s2", "bob", 0, "a"),
            ("s3", "eve", 0, "s0"),
        ] {
            let index = table.insert(socket(id, user, namespace));
            rooms.join(namespace, &room.into(), index);
        }
        let list = |names: &str| names.split_whitespace().map(String::from).collect();
        for (namespace, users, in_rooms, except, expected) in [
            (None, "ann ann nobody", "", "", vec![0, 1]),
            (Some(1), "ann bob", "s0", "", vec![1]),
            (None, "", "a", "", vec![0, 1, 2]),
            (Some(0), "ann", "a", "", vec![0, 2]),
            (None, "", "s0", "", vec![0, 3]),
            (None, "eve", "a", "s0", vec![1, 2]),
        ] {
            let target = SocketSelector {
                users: list(users),
                rooms: list(in_rooms),
                except: list(except),
                ..SocketSelector::default()
            };
            let found = table.find_matching(&target, namespace, &rooms, |_, _| true);
            assert_eq!(indexes(found), expected, "{target:?}");
        }
        table.renew_session("ann", "of ann", 1);
        table.renew_sessions(&[("of bob".to_owned(), 2)].into());
        let expiries = [0, 1, 2, 3].map(|index| table[index].session_expires_at_ms);
        assert_eq!(expiries, [Some(1), Some(1), Some(2), None]);
        assert_eq!(table.scan_count.get(), 0);
        let all = table.find_matching(&SocketSelector::all(), Some(0), &rooms, |_, _| true);
        assert_eq!((indexes(all), table.scan_count.get()), (vec![0, 2, 3], 1));
    }

    #[test]
    fn socket_is_found_until_it_is_removed_even_if_another_takes_its_id() {
        let mut table = SocketTable::new(Default::default(), 0);
        let mut left = vec![
            table.insert(socket("s", "ann", 0)),
            table.insert(socket("s", "ann", 0)),
        ];
        loop {
            assert_eq!(Vec::from_iter(table.indexes_of_id("s")), left);
            assert_eq!(indexes(table.keys_of_user("ann")), left);
            assert_eq!(indexes(table.keys_of_session("of ann")), left);
            let Some(index) = left.pop() else { break };
            table.remove(index);
        }
    }

    #[test]
    fn paging_scans_once_and_follows_later_changes() {
        let (mut table, rooms) = (SocketTable::new(Default::default(), 0), Rooms::default());
        let insert = |table: &mut SocketTable, id: &str, is_connected: bool| {
            let mut socket = socket(id, "ann", 0);
            socket.held.for_connect = (!is_connected).then(Box::default);
            table.insert(socket)
        };
        let [_, b, _, _, _, e] =
            ["d", "b", "a", "c", "f", "e"].map(|id| insert(&mut table, id, id != "e"));
        let page = |table: &mut SocketTable, after| {
            let found = table.find_page_by_index((&SocketSelector::all(), None), &rooms, after, 2);
            let (count, keys) = found.unwrap();
            (
                count,
                keys.iter()
                    .map(|it| &*table[it.index].id)
                    .collect::<String>(),
            )
        };
        assert_eq!(page(&mut table, "a"), (5, "bc".into()));
        assert_eq!(page(&mut table, "c"), (5, "df".into()));
        table.remove(b);
        insert(&mut table, "aa", false);
        insert(&mut table, "g", true);
        table[e].held.for_connect = None;
        assert_eq!(page(&mut table, "a"), (6, "cd".into()));
        assert_eq!(page(&mut table, "d"), (6, "ef".into()));
        assert_eq!(page(&mut table, "f"), (6, "g".into()));
        assert_eq!(table.scan_count.get(), 1);
        table.drop_idle_page_index(std::time::Instant::now() + std::time::Duration::from_secs(61));
        assert!(table.page_index.is_none());
    }
}
