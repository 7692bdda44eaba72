//! Clients that are not read for now: they have said more to their backend than it can take, or say it
//! faster than they may. What they say waits with them, so nothing of it is lost: a WebSocket is not read
//! on, a POST is not answered yet.
//!
//! A pause begins behind the event that was one too many. What was read with it waits here.

use std::{collections::VecDeque, time::Instant};

use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::{
    command::ConnectionKey,
    state::{State, connection_of},
    timers::Due,
};
use crate::{
    linked_servers::message::ClientNumber,
    protocol::{poll_response::PostAnswer, reason::Reason},
    transport::reader::Received,
};

/// Why a client is not read, and what it has said.
#[derive(Default)]
pub(super) struct Pause {
    /// Whether its backend has to make room first.
    needs_room: bool,
    /// Whether the shard has to look first at what it asked for: it may be in a namespace by then.
    needs_look: bool,
    /// Before when it may not go on in any case.
    not_before: Option<Instant>,
    /// In order.
    unread: VecDeque<Unread>,
}

/// What nobody has looked at.
pub(super) enum Unread {
    /// A message, and the WebSocket that it came by.
    Message(u64, Received),
    /// Packets that were posted.
    Post(Post),
}

/// Packets of one POST.
pub(super) struct Post {
    pub(super) body: Utf8Bytes,
    /// Where those begin that were not looked at.
    pub(super) at: usize,
    /// Gets the answer.
    pub(super) reply: oneshot::Sender<PostAnswer>,
}

impl Pause {
    /// Whether a POST waits.
    pub(super) fn has_post(&self) -> bool {
        let mut unread = self.unread.iter();
        unread.any(|said| matches!(said, Unread::Post(_)))
    }

    /// Whether a POST will be answered in a moment: it waits for nothing but the shard.
    pub(super) fn is_about_to_answer(&self) -> bool {
        self.needs_look && !self.needs_room && self.not_before.is_none() && self.has_post()
    }
}

impl State {
    /// A client is not read on before its backend has room for it.
    pub(super) fn wait_for_room(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.pause(key) {
            pause.needs_room = true;
        }
    }

    /// A client that has asked for a namespace is not read on before the shard has looked at that.
    pub(super) fn wait_for_look(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.pause(key) {
            pause.needs_look = true;
        }
    }

    /// The shard has looked at what a client asked for.
    pub(super) fn has_looked(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.needs_look = false;
            self.read_on(key, Instant::now());
            // A poll may have waited for this.
            self.mark_dirty(key);
        }
    }

    /// A client is not read on before a time.
    pub(super) fn wait_until(&mut self, key: ConnectionKey, at: Instant) {
        if let Some(pause) = self.pause(key) {
            pause.not_before = pause.not_before.max(Some(at));
            self.timers.rearm(Due::Unread(key), None, Some(at));
        }
    }

    fn pause(&mut self, key: ConnectionKey) -> Option<&mut Pause> {
        let connection = self.connection(key)?;
        connection.machine.leave_unread();
        Some(&mut **connection.pause.get_or_insert_default())
    }

    pub(super) fn is_paused(&mut self, key: ConnectionKey) -> bool {
        let connection = self.connection(key);
        connection.is_some_and(|connection| connection.pause.is_some())
    }

    /// Keeps what a paused client has said.
    pub(super) fn leave_unread(&mut self, key: ConnectionKey, said: impl Iterator<Item = Unread>) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.unread.extend(said);
        }
    }

    /// Backends have room again for these clients.
    pub(crate) fn have_room(&mut self, clients: &[ClientNumber]) {
        for client in clients {
            if let Some(&key) = self.clients.get(client) {
                self.has_room(key);
            }
        }
    }

    /// The backend of a client has room for it.
    pub(super) fn has_room(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.needs_room = false;
            self.read_on(key, Instant::now());
        }
    }

    /// Looks at what a client has said, and reads on, if nothing speaks against it any more.
    pub(super) fn read_on(&mut self, key: ConnectionKey, now: Instant) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connection(key) else {
            return;
        };
        let is_over = |pause: &mut Box<Pause>| {
            !pause.needs_room && !pause.needs_look && pause.not_before.is_none_or(|at| at <= now)
        };
        let Some(pause) = connection.pause.take_if(is_over) else {
            return;
        };
        connection.machine.read_on(&timing, now);
        let mut unread = pause.unread;
        while let Some(said) = unread.pop_front() {
            self.hear(key, said);
            let connection = connection_of(&mut self.connections, key);
            if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
                pause.unread.append(&mut unread);
            }
        }
        self.rearm(key);
        let connection = self.connection(key);
        let connection = connection.filter(|connection| connection.pause.is_none());
        if let Some(websocket) = connection.and_then(|connection| connection.websocket.as_mut()) {
            websocket.wake();
        }
    }

    fn hear(&mut self, key: ConnectionKey, said: Unread) {
        match said {
            Unread::Message(websocket, message) => self.heard(key, websocket, message),
            Unread::Post(post) => self.read_post(key, post),
        }
    }

    /// A connection is about to end. What its client had said before it went is still heard, however much
    /// that is.
    pub(super) fn hear_out(&mut self, key: ConnectionKey, reason: Reason) {
        let is_heard = matches!(
            reason,
            Reason::TransportClose | Reason::TransportError | Reason::ShuttingDown
        );
        let mut unread = VecDeque::new();
        loop {
            if let Some(mut pause) = self.connection(key).and_then(|it| it.pause.take()) {
                pause.unread.append(&mut unread);
                unread = pause.unread;
            }
            match unread.pop_front() {
                Some(said) if is_heard => self.hear(key, said),
                Some(Unread::Post(post)) => drop(post.reply.send(PostAnswer::ok().0)),
                Some(Unread::Message(..)) => {}
                None => return,
            }
        }
    }
}
