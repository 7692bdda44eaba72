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
    state::{ShardState, connection_of},
    timers::TimerKey,
};
use crate::{
    linked_servers::message::ClientNumber,
    protocol::{poll_response::PostResponse, reason::Reason},
    transport::reader::WsMessage,
};

/// Why a client is not read, and what it has said.
#[derive(Default)]
pub(super) struct ReadPause {
    /// Whether its backend has to make room first.
    awaits_queue_space: bool,
    /// Whether the shard has to look first at what it asked for: it may be in a namespace by then.
    awaits_connect_start: bool,
    /// Before when it may not go on in any case.
    not_before: Option<Instant>,
    /// In order.
    unread: VecDeque<UnreadInput>,
}

/// What nobody has looked at.
pub(super) enum UnreadInput {
    /// A message, and the WebSocket that it came by.
    Message(u64, WsMessage),
    /// Packets that were posted.
    Post(PendingPost),
}

/// Packets of one POST.
pub(super) struct PendingPost {
    pub(super) body: Utf8Bytes,
    /// Where those begin that were not looked at.
    pub(super) offset: usize,
    /// Gets the answer.
    pub(super) reply: oneshot::Sender<PostResponse>,
}

impl ReadPause {
    /// Whether a POST waits.
    pub(super) fn has_post(&self) -> bool {
        let mut unread = self.unread.iter();
        unread.any(|input| matches!(input, UnreadInput::Post(_)))
    }

    /// Whether a POST will be answered in a moment: it waits for nothing but the shard.
    pub(super) fn is_post_about_to_complete(&self) -> bool {
        self.awaits_connect_start
            && !self.awaits_queue_space
            && self.not_before.is_none()
            && self.has_post()
    }
}

impl ShardState {
    /// A client is not read on before its backend has room for it.
    pub(super) fn pause_for_queue_space(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.begin_pause(key) {
            pause.awaits_queue_space = true;
        }
    }

    /// A client that has asked for a namespace is not read on before the shard has looked at that.
    pub(super) fn pause_for_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.begin_pause(key) {
            pause.awaits_connect_start = true;
        }
    }

    /// The shard has looked at what a client asked for.
    pub(super) fn resume_after_connect(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.awaits_connect_start = false;
            self.try_resume(key, Instant::now());
            // A poll may have waited for this.
            self.mark_dirty(key);
        }
    }

    /// A client is not read on before a time.
    pub(super) fn pause_until(&mut self, key: ConnectionKey, at: Instant) {
        if let Some(pause) = self.begin_pause(key) {
            pause.not_before = pause.not_before.max(Some(at));
            self.timers
                .rearm(TimerKey::ResumeReading(key), None, Some(at));
        }
    }

    fn begin_pause(&mut self, key: ConnectionKey) -> Option<&mut ReadPause> {
        let connection = self.connection(key)?;
        connection.machine.pause();
        Some(&mut **connection.pause.get_or_insert_default())
    }

    pub(super) fn is_paused(&mut self, key: ConnectionKey) -> bool {
        let connection = self.connection(key);
        connection.is_some_and(|connection| connection.pause.is_some())
    }

    /// Keeps what a paused client has said.
    pub(super) fn buffer_unread(
        &mut self,
        key: ConnectionKey,
        input: impl Iterator<Item = UnreadInput>,
    ) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.unread.extend(input);
        }
    }

    /// Backends have room again for these clients.
    pub(crate) fn resume_clients(&mut self, clients: &[ClientNumber]) {
        for client in clients {
            if let Some(&key) = self.by_client_number.get(client) {
                self.resume_after_queue_space(key);
            }
        }
    }

    /// The backend of a client has room for it.
    pub(super) fn resume_after_queue_space(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.awaits_queue_space = false;
            self.try_resume(key, Instant::now());
        }
    }

    /// Looks at what a client has said, and reads on, if nothing speaks against it any more.
    pub(super) fn try_resume(&mut self, key: ConnectionKey, now: Instant) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connection(key) else {
            return;
        };
        let can_resume = |pause: &mut Box<ReadPause>| {
            !pause.awaits_queue_space
                && !pause.awaits_connect_start
                && pause.not_before.is_none_or(|at| at <= now)
        };
        let Some(pause) = connection.pause.take_if(can_resume) else {
            return;
        };
        connection.machine.resume(&timing, now);
        let mut unread = pause.unread;
        while let Some(input) = unread.pop_front() {
            self.process_unread(key, input);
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

    fn process_unread(&mut self, key: ConnectionKey, input: UnreadInput) {
        match input {
            UnreadInput::Message(websocket, message) => {
                self.handle_message(key, websocket, message)
            }
            UnreadInput::Post(post) => self.read_post(key, post),
        }
    }

    /// A connection is about to end. What its client had said before it went is still heard, however much
    /// that is.
    pub(super) fn drain_unread(&mut self, key: ConnectionKey, reason: Reason) {
        let should_process = matches!(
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
                Some(input) if should_process => self.process_unread(key, input),
                Some(UnreadInput::Post(post)) => drop(post.reply.send(PostResponse::ok().0)),
                Some(UnreadInput::Message(..)) => {}
                None => return,
            }
        }
    }
}
