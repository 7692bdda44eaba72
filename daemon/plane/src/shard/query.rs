//! A shard's part of the questions and acts in [`crate::hub::query`].

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use tidings_history::slots::Home;
use tokio::sync::oneshot;

use super::{
    command::SocketKey,
    rooms::SocketIndex,
    state::{Socket, State},
    target::{Act, Ended, SocketInfo, Target},
};
use crate::{
    clock::now_ms,
    cursor::slot::SlotNo,
    event::{EVERYBODY, NamespaceId},
    handler::Effect,
    protocol::reason::Reason,
    recovery::socket_state::{Following, HeldRecord},
};

impl State {
    /// What can be known of the sockets of a target.
    pub(crate) fn look_at(&mut self, target: &Target) -> Vec<SocketInfo> {
        let found = self.visible(target);
        found
            .into_iter()
            .filter_map(|key| self.info(key.index))
            .collect()
    }

    /// How many sockets a target has, and what can be known of the first `limit` of them, by id,
    /// after `after`.
    pub(crate) fn look_at_page(
        &mut self,
        target: &Target,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let found = self.visible(target);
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
        let page = indexes.into_iter().filter_map(|index| self.info(index));
        (found.len(), page.collect())
    }

    fn info(&self, index: SocketIndex) -> Option<SocketInfo> {
        let rooms = self.named_rooms(index);
        let key = self.sockets.get(index as usize)?.connection;
        let opened = self.connections.get(key as u32 as usize)?.opened;
        let age = opened.elapsed().as_millis() as u64;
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

    /// The rooms of a namespace on this shard and their sizes.
    pub(crate) fn count_rooms(&mut self, namespace: NamespaceId) -> Vec<(Arc<str>, usize)> {
        self.rooms
            .all()
            .filter(|(other, name, _)| *other == namespace && ***name != *EVERYBODY)
            .map(|(_, name, members)| (name.clone(), members))
            .collect()
    }

    /// Does something with the sockets of a target. Returns how many there were, and for each whose
    /// rooms are not kept yet something that is dropped once they are.
    pub(crate) fn act_on(
        &mut self,
        target: &Target,
        act: &Act,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let found = self.matching(target);
        for key in &found {
            match act {
                Act::Join(rooms) => self.apply(*key, effects(rooms, Effect::Join)),
                Act::Leave(rooms) => self.apply(*key, effects(rooms, Effect::Leave)),
                Act::Disconnect { close } => self.disconnect(*key, *close),
                Act::CloseTransport => {
                    if let Some(socket) = self.socket(*key) {
                        let connection = socket.connection;
                        self.close(connection, Reason::ForcedClose);
                    }
                }
            }
        }
        let mut unkept = Vec::new();
        for key in &found {
            unkept.extend(self.written(*key).flatten());
        }
        (found.len(), unkept)
    }

    /// Ends the sockets of a user that live under one of the sessions.
    pub(crate) fn end_sessions(&mut self, user: &str, sessions: &[String]) -> usize {
        let has_ended = |session: &Arc<str>| sessions.iter().any(|ended| **ended == **session);
        let ended = self.keys(|_, socket| {
            socket.user.as_deref() == Some(user) && socket.session.as_ref().is_some_and(has_ended)
        });
        for key in &ended {
            self.disconnect(*key, false);
        }
        let now = Instant::now();
        let sessions = sessions.iter().cloned();
        self.ended.extend(sessions.map(|it| (it, (now, None))));
        ended.len()
    }

    /// A session was given another end.
    pub(crate) fn renew_session(&mut self, user: &str, session: &str, expires_ms: u64) {
        for (_, socket) in &mut self.sockets {
            if socket.user.as_deref() == Some(user) && socket.session.as_deref() == Some(session) {
                socket.expires_ms = Some(expires_ms);
            }
        }
        self.ended.remove(session);
    }

    /// Some sessions ended, and others were given another end. Whoever their users are: the caller
    /// knows the sessions.
    pub(crate) fn sessions_changed(&mut self, ended: &Ended, moved: &HashMap<String, u64>) {
        for (_, socket) in &mut self.sockets {
            let session = socket.session.as_deref();
            if let Some(expires_ms) = session.and_then(|session| moved.get(session)) {
                socket.expires_ms = Some(*expires_ms);
            }
        }
        self.ended.retain(|session, _| !moved.contains_key(session));
        let is_gone = |_, socket: &Socket| {
            let session = socket.session.as_deref();
            let owner = session.and_then(|session| ended.get(session));
            owner.is_some_and(|user| user.is_none() || user.as_deref() != socket.user.as_deref())
        };
        for key in self.keys(is_gone) {
            self.disconnect(key, false);
        }
        let now = Instant::now();
        let ended = ended.iter();
        let ended = ended.map(|(session, user)| (session.clone(), (now, user.clone())));
        self.ended.extend(ended);
    }

    /// The sessions that sockets live under.
    pub(crate) fn live_sessions(&self) -> HashSet<Arc<str>> {
        let sessions = self.sockets.iter();
        let sessions = sessions.filter_map(|(_, socket)| socket.session.clone());
        sessions.collect()
    }

    /// Another connection has taken over a record: the one that held it is closed.
    pub(crate) fn release(&mut self, home: Home) {
        let Some(index) = self.by_home.get(&home.connection) else {
            return;
        };
        let socket = &self.sockets[*index as usize];
        if socket.record().is_some_and(|held| held.home == home) {
            self.close(socket.connection, Reason::Replaced);
        }
    }

    /// What follows in a recoverable room cannot be proved to be all: the members' clients come
    /// again, and get it or are told.
    pub(crate) fn cut(&mut self, namespace: NamespaceId, room: &str) {
        let members = self.rooms.members(namespace, room).to_vec();
        let named = self.socket_named(namespace, room);
        for index in members.into_iter().chain(named) {
            // One connection may have several of them.
            if let Some(socket) = self.sockets.get(index as usize) {
                self.close_cut(socket.connection);
            }
        }
    }

    /// The records of a slot have another owner: those that are at home here are written again.
    pub(crate) fn write_records(&mut self, slot: SlotNo) {
        let is_in = |held: &HeldRecord| held.slot == slot;
        for key in self.keys(|_, socket| socket.record().is_some_and(is_in)) {
            self.keep_record(key);
        }
    }

    /// Records with rooms of the slot are written again.
    pub(crate) fn renew_records(&mut self, slot: SlotNo) {
        let is_in = |following: &Following| following.has_record() && following.is_in(slot);
        for key in self.keys(|_, socket| socket.following.as_deref().is_some_and(is_in)) {
            self.keep_record(key);
        }
    }

    /// The sockets of a target whose CONNECT is answered: the others are not there yet as far as
    /// anybody can tell.
    fn visible(&mut self, target: &Target) -> Vec<SocketKey> {
        let mut found = self.matching(target);
        found.retain(|key| self.sockets[key.index as usize].held.is_none());
        found
    }

    fn matching(&mut self, target: &Target) -> Vec<SocketKey> {
        let namespace = target.namespace.as_deref();
        self.keys(|index, socket| {
            let in_any = |rooms: &[String]| {
                // The room of everybody has no name that somebody could say.
                let mut named = rooms.iter().filter(|room| **room != *EVERYBODY);
                named.any(|room| {
                    *socket.id == **room || self.rooms.contains(socket.namespace, room, index)
                })
            };
            let is_meant = |user: &Arc<str>| target.users.iter().any(|other| **other == **user);
            namespace.is_none_or(|name| name == &*socket.namespace_name)
                && (target.everybody
                    || socket.user.as_ref().is_some_and(is_meant)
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
