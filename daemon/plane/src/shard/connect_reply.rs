//! The answer to CONNECT, and what follows it: what a client missed that came back, then what was held back for
//! it on its way in.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    app_admission::Standing,
    command::{Connected, ConnectionKey, SocketKey},
    connection::Terms,
    rooms::SocketIndex,
    state::{HeldBack, HeldItem, State},
};
use crate::{
    cursor::slot::Position,
    event::{Body, Delivery},
    limits::window::WINDOW_MS,
    protocol::{reason::Reason, socket},
    recovery::socket_state::Back,
    transport::outbox::Keep,
};

impl State {
    /// A client is in.
    pub(super) fn welcome(&mut self, key: SocketKey, missed: Option<Box<Back>>) {
        match missed {
            Some(missed) => self.welcome_back(key, *missed),
            None => {
                self.answer_connect(key);
                self.let_in(key);
            }
        }
    }

    fn answer_connect(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let own = || socket.linked.as_ref().and_then(|linked| linked.pid.clone());
        let pid = socket.record().map(|held| held.pid.clone()).or_else(own);
        let answer = socket::connect(&socket.namespace_name, &socket.id, pid.as_deref());
        let connection = socket.connection;
        self.send(connection, &[answer], Keep::Always);
    }

    /// Answers CONNECT with the same ids, then what was missed, then what was held.
    fn welcome_back(&mut self, key: SocketKey, back: Back) {
        let Back {
            before,
            entries,
            after,
            had,
            seen,
            ..
        } = back;
        let Some(socket) = self.socket(key) else {
            return;
        };
        let user = socket.user.clone().unwrap_or_default();
        let connection = socket.connection;
        if let Some(following) = &mut socket.following {
            following.begin(before);
        }
        self.answer_connect(key);
        for missed in entries {
            let Some(socket) = self.socket(key) else {
                return;
            };
            let Some(following) = &mut socket.following else {
                return;
            };
            following.go_to(missed.offset);
            let body = Body::new(&socket.namespace_name, &missed.event, None);
            let frames = body.with_cursor(following.cursor());
            self.send_replay(connection, frames);
        }
        let Some(following) = self.following(key) else {
            return;
        };
        following.caught_up(after, seen);
        self.note_had(key.index, &had);
        if self.plane.recovery.lost().is_free(&user) {
            self.refund_handshake(connection);
        } else if self
            .connection(connection)
            .is_some_and(|c| c.terms == Terms::RecoveryOnly)
        {
            return self.close(connection, Reason::RateLimited);
        }
        self.let_in(key);
    }

    /// A socket has these emits to many rooms: it is to get no other copy.
    fn note_had(&mut self, index: SocketIndex, had: &[(Bytes, (Arc<str>, Position))]) {
        let socket = self.sockets.get_mut(index as usize);
        let Some(following) = socket.and_then(|socket| socket.following.as_mut()) else {
            return;
        };
        for (id, (room, position)) in had {
            let number = self.copies.number(id, room, *position, Instant::now());
            following.had.insert(number, self.copies.oldest());
        }
    }

    /// A valid recovery does not count against its address, nor what failed by the node's fault.
    pub(super) fn refund_handshake(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        // Later it counts no more, and another one would be taken back.
        let counts = connection.opened.elapsed() < Duration::from_millis(WINDOW_MS);
        if std::mem::replace(&mut connection.terms, Terms::Free) == Terms::Counted && counts {
            let ip = connection.handshake.ip;
            self.plane
                .limits
                .refund_handshake(ip, crate::clock::now_ms());
        }
    }

    /// Lets out what was held back, and tells the handler.
    fn let_in(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        socket.standing = Standing::In;
        let HeldBack { items, leave, .. } = socket.held.take().unwrap_or_default();
        self.load.asked(Connected::Accepted);
        for item in items {
            match item {
                // A conflated room's value follows by catching up.
                HeldItem::Emit(emit) if matches!(emit.delivery, Delivery::Conflated { .. }) => {}
                HeldItem::Emit(emit) => self.deliver_to(key.index, &emit),
                HeldItem::Frames(frames) => self.send(connection, &frames, Keep::Always),
            }
            if self.socket(key).is_none() {
                return;
            }
        }
        let namespace = self.sockets[key.index as usize].namespace;
        let rooms: Vec<Arc<str>> = self.rooms.of(key.index).cloned().collect();
        for room in rooms {
            self.catch_up(key.index, namespace, &room);
            if self.socket(key).is_none() {
                return;
            }
        }
        self.note_connected(key.index);
        let handler = self.plane.handler.clone();
        self.consult(key.index, |context| handler.connected(context));
        if let Some(leave) = leave {
            self.send(connection, &[leave], Keep::Always);
            if self.socket(key).is_some() {
                self.end_socket(key.index, Reason::ServerDisconnect);
            }
        }
        self.close_if_over(connection);
    }
}
