//! What is told to whoever looks by the admin UI. While nobody does, each of these is one look at a
//! field of the shard's own; while somebody does, a note in a bounded queue, and nothing waits.
//!
//! There are bounds on how much is told. Beyond them events are left out and counted; of sockets
//! and rooms that are left out, whoever looks is shown all anew.

use std::{sync::Arc, time::Instant};

use super::{
    command::{ConnectionKey, SocketKey},
    rooms::SocketIndex,
    state::State,
};
use crate::{
    admin_events::{Bucket, Named, Note, Notes, SHOWN, Seen, What, shown_data, shown_event},
    clock::now_ms,
    event::{EVERYBODY, Emit, Event, NamespaceId},
    handler::Effect,
    protocol::reason::Reason,
};

/// Events of clients and to clients that a shard tells in a second.
const EVENTS: u32 = 100;

/// Changes of sockets and rooms that a shard tells in a second, and at once.
const CHANGES: (u32, u32) = (250, 1000);

/// Somebody looks.
pub(super) struct Watched {
    notes: Arc<Notes>,
    /// The admin UI's own namespace, of which no events are told: each would lead to another.
    own: Option<NamespaceId>,
    events: Bucket,
    changes: Bucket,
}

impl State {
    /// Somebody looks: some of the sockets that there are. What happens to them from here on is told.
    pub fn begin_watch(&mut self, notes: &Arc<Notes>) -> Vec<Seen> {
        if self.watched.is_none() {
            let now = Instant::now();
            self.watched = Some(Box::new(Watched {
                notes: notes.clone(),
                own: self.plane.board.namespaces.intern(&notes.namespace),
                events: Bucket::new(EVENTS, EVENTS, now),
                changes: Bucket::new(CHANGES.0, CHANGES.1, now),
            }));
        }
        let visible = self.sockets.iter().filter(|(_, it)| it.held.is_none());
        let indexes: Vec<SocketIndex> = visible
            .take(SHOWN)
            .map(|(index, _)| index as SocketIndex)
            .collect();
        let seen = indexes.into_iter();
        seen.filter_map(|index| self.seen(index)).collect()
    }

    /// Nobody looks any more.
    pub fn end_watch(&mut self) {
        self.watched = None;
    }

    /// Has something carried out for each member of a room.
    pub fn apply_to_members(&mut self, namespace: &str, room: &str, effect: impl Fn() -> Effect) {
        let Some(namespace) = self.plane.board.namespaces.find(namespace) else {
            return;
        };
        for index in self.rooms.members(namespace, room).to_vec() {
            if self.sockets.contains(index as usize) {
                let key = self.socket_key(index);
                self.apply(key, vec![effect()]);
            }
        }
    }

    /// How many sockets of this shard are in each namespace.
    pub fn namespace_sizes(&self) -> Vec<(Arc<str>, usize)> {
        let namespaces = &self.plane.board.namespaces;
        let named = namespaces.all().into_iter();
        let sized = named.map(|(number, name)| (name, self.rooms.members(number, EVERYBODY).len()));
        sized.filter(|(_, sockets)| *sockets > 0).collect()
    }

    /// A socket is in.
    pub(super) fn note_connected(&mut self, index: SocketIndex) {
        if self.watched.is_some()
            && let Some(seen) = self.seen(index)
        {
            self.change(What::Connected(Box::new(seen)));
        }
    }

    /// A socket is about to leave its rooms and go.
    pub(super) fn note_gone(&mut self, index: SocketIndex, reason: Reason) {
        if self.watched.is_some() {
            let rooms = self.named_rooms(index);
            self.change(What::Gone(self.named(index), rooms, reason));
        }
    }

    /// A socket has joined a room.
    pub(super) fn note_joined(&mut self, index: SocketIndex, room: &Arc<str>) {
        if self.watched.is_some() {
            self.change(What::Joined(self.named(index), room.clone()));
        }
    }

    /// A socket has left a room.
    pub(super) fn note_left(&mut self, index: SocketIndex, room: &str) {
        if self.watched.is_some() {
            self.change(What::Left(self.named(index), room.into()));
        }
    }

    /// A connection has changed over to another transport.
    pub(super) fn note_moved(&mut self, key: ConnectionKey) {
        if self.watched.is_none() {
            return;
        }
        let Some(connection) = self.connection(key) else {
            return;
        };
        let transport = connection.machine.transport();
        for (_, index) in connection.sockets.clone() {
            self.change(What::Moved(self.named(index), transport));
        }
    }

    /// A client sent an event.
    pub(super) fn note_received(&mut self, index: SocketIndex, data: &str) {
        let namespace = self.sockets[index as usize].namespace;
        if self.may_tell(namespace, 1) > 0 {
            self.event(What::Received(self.named(index), shown_data(data)));
        }
    }

    /// A handler sends a socket an event of its own.
    pub(super) fn note_answered(&mut self, key: SocketKey, event: &Event) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let namespace = socket.namespace;
        if self.may_tell(namespace, 1) > 0 {
            self.event(What::Answered(self.named(key.index), shown_event(event)));
        }
    }

    /// Sockets of one namespace are sent emits.
    pub(super) fn note_sent(&mut self, targets: &[SocketIndex], emits: &[Arc<Emit>]) {
        if self.watched.is_none() || targets.is_empty() {
            return;
        }
        for emit in emits {
            let told = self.may_tell(emit.namespace, targets.len());
            let told = targets[..told].iter();
            let sockets = told.filter_map(|index| self.sockets.get(*index as usize));
            let ids: Vec<Arc<str>> = sockets.map(|socket| socket.id.clone()).collect();
            let namespace = self.plane.board.namespaces.name(emit.namespace);
            if let Some(namespace) = namespace.filter(|_| !ids.is_empty()) {
                self.event(What::Sent(namespace, ids, emit.clone()));
            }
        }
    }

    /// How many of so many events of a namespace may be told; the others are counted.
    fn may_tell(&mut self, namespace: NamespaceId, wanted: usize) -> usize {
        let Some(watched) = &mut self.watched else {
            return 0;
        };
        if watched.own == Some(namespace) {
            return 0;
        }
        let told = match watched.notes.is_idle() {
            true => watched.events.take(wanted, Instant::now()),
            false => 0,
        };
        self.tally.unshown += (wanted - told) as u64;
        told
    }

    fn event(&mut self, what: What) {
        if let Some(watched) = &self.watched
            && !watched.notes.tell(now(what))
        {
            self.tally.unshown += 1;
        }
    }

    fn change(&mut self, what: What) {
        let Some(watched) = &mut self.watched else {
            return;
        };
        let may = watched.changes.take(1, Instant::now()) > 0;
        if !may || !watched.notes.tell(now(what)) {
            watched.notes.lose();
        }
    }

    fn seen(&self, index: SocketIndex) -> Option<Seen> {
        let socket = self.sockets.get(index as usize)?;
        let connection = self.connections.get(socket.connection as u32 as usize)?;
        let age = connection.opened.elapsed().as_millis() as u64;
        let rooms = self.named_rooms(index);
        self.with_view(index, |view| Seen {
            id: view.id.clone(),
            namespace: view.namespace.clone(),
            connection: view.connection.clone(),
            user: view.user.cloned(),
            transport: view.transport,
            rooms,
            handshake: view.handshake.clone(),
            issued_ms: now_ms().saturating_sub(age),
        })
    }

    /// The namespace and the id of a socket that exists.
    fn named(&self, index: SocketIndex) -> Named {
        let socket = &self.sockets[index as usize];
        (socket.namespace_name.clone(), socket.id.clone())
    }

    /// The rooms of a socket that have names.
    pub(super) fn named_rooms(&self, index: SocketIndex) -> Vec<Arc<str>> {
        let rooms = self.rooms.of(index).filter(|room| ***room != *EVERYBODY);
        rooms.cloned().collect()
    }
}

fn now(what: What) -> Note {
    let at_ms = now_ms();
    Note { at_ms, what }
}
