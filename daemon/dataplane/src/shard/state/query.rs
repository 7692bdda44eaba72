//! One shard's part of the queries and actions in [`crate::hub::query`].

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use tidings_history::slots::RecordOwner;
use tokio::sync::oneshot;

use super::{
    command::SocketKey,
    rooms::SocketIndex,
    state::{ShardState, Socket},
    target::{EndedSessionOwners, SocketAction, SocketInfo, Target},
};
use crate::{
    clock::now_ms,
    cursor::slot::SlotNo,
    event::{BROADCAST_ROOM, NamespaceId},
    handler::Effect,
    protocol::reason::Reason,
    recovery::socket_state::{OwnedRecord, RecoveryState},
};

impl ShardState {
    /// Returns the connected sockets that match `target`.
    pub(crate) fn list_sockets(&mut self, target: &Target) -> Vec<SocketInfo> {
        let found = self.connected_sockets(target);
        found
            .into_iter()
            .filter_map(|key| self.socket_info(key.index))
            .collect()
    }

    /// Returns the number of matching sockets, and the `limit` lowest ids after `after`, unsorted.
    pub(crate) fn list_sockets_page(
        &mut self,
        target: &Target,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let found = self.connected_sockets(target);
        let ids = found.iter().map(|key| {
            let socket = &self.sockets[key.index as usize];
            (&socket.id, key.index)
        });
        let mut ids: Vec<_> = ids
            .filter(|(id, _)| after.is_none_or(|after| &***id > after))
            .collect();
        if ids.len() > limit {
            ids.select_nth_unstable(limit);
            ids.truncate(limit);
        }
        let indexes: Vec<SocketIndex> = ids.into_iter().map(|(_, index)| index).collect();
        let page = indexes
            .into_iter()
            .filter_map(|index| self.socket_info(index));
        (found.len(), page.collect())
    }

    fn socket_info(&self, index: SocketIndex) -> Option<SocketInfo> {
        let rooms = self.named_rooms(index);
        let key = self.sockets.get(index as usize)?.connection;
        let opened_at = self.connections.get(key as u32 as usize)?.opened_at;
        let age = opened_at.elapsed().as_millis() as u64;
        self.with_view(index, |view| SocketInfo {
            since_ms: now_ms().saturating_sub(age),
            node: self.plane.settings.name.clone(),
            id: view.id.clone(),
            namespace: view.namespace.clone(),
            user: view.user.cloned(),
            rooms,
            transport: view.transport,
            recovered: view.recovered,
            ip: view.handshake.ip,
            connection: view.connection.clone(),
            auth: view.auth.map(ToOwned::to_owned),
            handshake: view.handshake.clone(),
        })
    }

    /// Returns the member count of each of a namespace's rooms on this shard.
    pub(crate) fn count_rooms(&mut self, namespace: NamespaceId) -> Vec<(Arc<str>, usize)> {
        self.rooms
            .all()
            .filter(|(other, name, _)| *other == namespace && ***name != *BROADCAST_ROOM)
            .map(|(_, name, members)| (name.clone(), members))
            .collect()
    }

    /// Applies an action to the matching sockets. Returns their number, and one receiver per record
    /// write in flight, which closes when the write is done.
    pub(crate) fn apply_action(
        &mut self,
        target: &Target,
        action: &SocketAction,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let found = self.matching_sockets(target);
        for key in &found {
            match action {
                SocketAction::Join(rooms) => self.apply_effects(*key, effects(rooms, Effect::Join)),
                SocketAction::Leave(rooms) => {
                    self.apply_effects(*key, effects(rooms, Effect::Leave))
                }
                SocketAction::Disconnect { close } => self.disconnect(*key, *close),
                SocketAction::CloseTransport => {
                    if let Some(socket) = self.socket(*key) {
                        let connection = socket.connection;
                        self.close(connection, Reason::ForcedClose);
                    }
                }
            }
        }
        let mut pending_commits = Vec::new();
        for key in &found {
            pending_commits.extend(self.write_waiter(*key).flatten());
        }
        (found.len(), pending_commits)
    }

    /// Disconnects a user's sockets in the given sessions, and returns their number.
    pub(crate) fn end_sessions(&mut self, user: &str, sessions: &[String]) -> usize {
        let has_ended = |session: &Arc<str>| sessions.iter().any(|ended| **ended == **session);
        let ended = self.socket_keys_where(|_, socket| {
            socket.user.as_deref() == Some(user) && socket.session.as_ref().is_some_and(has_ended)
        });
        for key in &ended {
            self.disconnect(*key, false);
        }
        let now = Instant::now();
        let sessions = sessions.iter().cloned();
        self.ended_sessions
            .extend(sessions.map(|it| (it, (now, None))));
        ended.len()
    }

    /// Updates the expiry of the sockets in a session.
    pub(crate) fn renew_session(&mut self, user: &str, session: &str, expires_ms: u64) {
        for (_, socket) in &mut self.sockets {
            if socket.user.as_deref() == Some(user) && socket.session.as_deref() == Some(session) {
                socket.expires_ms = Some(expires_ms);
            }
        }
        self.ended_sessions.remove(session);
    }

    /// Applies `new_expiries`, and disconnects the sockets of `ended` sessions unless they belong
    /// to the session's new user.
    pub(crate) fn apply_session_changes(
        &mut self,
        ended: &EndedSessionOwners,
        new_expiries: &HashMap<String, u64>,
    ) {
        for (_, socket) in &mut self.sockets {
            let session = socket.session.as_deref();
            if let Some(expires_ms) = session.and_then(|session| new_expiries.get(session)) {
                socket.expires_ms = Some(*expires_ms);
            }
        }
        self.ended_sessions
            .retain(|session, _| !new_expiries.contains_key(session));
        let is_gone = |_, socket: &Socket| {
            let session = socket.session.as_deref();
            let owner = session.and_then(|session| ended.get(session));
            owner.is_some_and(|user| user.is_none() || user.as_deref() != socket.user.as_deref())
        };
        for key in self.socket_keys_where(is_gone) {
            self.disconnect(key, false);
        }
        let now = Instant::now();
        let ended = ended.iter();
        let ended = ended.map(|(session, user)| (session.clone(), (now, user.clone())));
        self.ended_sessions.extend(ended);
    }

    /// Returns the sessions that have sockets on this shard.
    pub(crate) fn live_sessions(&self) -> HashSet<Arc<str>> {
        let sessions = self.sockets.iter();
        let sessions = sessions.filter_map(|(_, socket)| socket.session.clone());
        sessions.collect()
    }

    /// Closes the connection that owned a recovery record, after another one has taken it over.
    pub(crate) fn close_record_owner(&mut self, owner: RecordOwner) {
        let Some(index) = self.by_record_owner.get(&owner.connection) else {
            return;
        };
        let socket = &self.sockets[*index as usize];
        if socket.record().is_some_and(|record| record.owner == owner) {
            self.close(socket.connection, Reason::Replaced);
        }
    }

    /// Disconnects the members of a recoverable room whose feed may have a gap. They reconnect, and
    /// either recover or learn that they cannot.
    pub(crate) fn reset_room(&mut self, namespace: NamespaceId, room: &str) {
        let members = self.rooms.members(namespace, room).to_vec();
        let named = self.socket_by_id(namespace, room);
        for index in members.into_iter().chain(named) {
            // Closing an earlier member's connection may have removed this socket too.
            if let Some(socket) = self.sockets.get(index as usize) {
                self.close_after_reset(socket.connection);
            }
        }
    }

    /// Rewrites this shard's records in `slot` after the slot's owner has changed.
    pub(crate) fn rewrite_records(&mut self, slot: SlotNo) {
        let is_in = |record: &OwnedRecord| record.slot == slot;
        for key in self.socket_keys_where(|_, socket| socket.record().is_some_and(is_in)) {
            self.write_record(key);
        }
    }

    /// Rewrites the records that have rooms in `slot`.
    pub(crate) fn renew_records(&mut self, slot: SlotNo) {
        let is_in =
            |recovery: &RecoveryState| recovery.has_record() && recovery.has_room_in_slot(slot);
        for key in self.socket_keys_where(|_, socket| socket.recovery.as_deref().is_some_and(is_in))
        {
            self.write_record(key);
        }
    }

    /// Returns the matching sockets whose CONNECT was answered. The others are not yet visible to
    /// operators.
    fn connected_sockets(&mut self, target: &Target) -> Vec<SocketKey> {
        let mut found = self.matching_sockets(target);
        found.retain(|key| self.sockets[key.index as usize].connect_buffer.is_none());
        found
    }

    fn matching_sockets(&mut self, target: &Target) -> Vec<SocketKey> {
        let namespace = target.namespace.as_deref();
        self.socket_keys_where(|index, socket| {
            let in_any = |rooms: &[String]| {
                // Callers cannot target the broadcast room by name.
                let mut named = rooms.iter().filter(|room| **room != *BROADCAST_ROOM);
                named.any(|room| {
                    *socket.id == **room || self.rooms.contains(socket.namespace, room, index)
                })
            };
            let is_targeted = |user: &Arc<str>| target.users.iter().any(|other| **other == **user);
            namespace.is_none_or(|name| name == &*socket.namespace_name)
                && (target.everybody
                    || socket.user.as_ref().is_some_and(is_targeted)
                    || in_any(&target.rooms))
                && !in_any(&target.except)
        })
    }
}

fn effects(rooms: &[String], effect: impl Fn(Arc<str>) -> Effect) -> Vec<Effect> {
    rooms
        .iter()
        .map(|room| effect(Arc::from(room.as_str())))
        .collect()
}
