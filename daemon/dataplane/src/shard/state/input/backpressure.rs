//! Backpressure: stops reading from a client that outpaces its linked server or its rate limit.
//!
//! Nothing is dropped: the WebSocket is not polled, and a POST is not answered, until reading
//! resumes. A pause starts after the event that reached the limit; input that was read along with
//! it is buffered here.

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

/// Reasons why reading is paused, and the input buffered in the meantime.
#[derive(Default)]
pub(super) struct ReadPause {
    /// Whether the linked server's queue must have space first.
    awaits_queue_space: bool,
    /// Whether a CONNECT task must be polled first, which may admit the client before its next
    /// packet.
    awaits_connect_start: bool,
    /// Earliest time at which reading may resume.
    not_before: Option<Instant>,
    /// Buffered input, in order.
    unread: VecDeque<UnreadInput>,
}

/// Input that was received but not yet handled.
pub(super) enum UnreadInput {
    /// A message and the id of the WebSocket that it arrived on.
    Message(u64, WsMessage),
    /// The remaining packets of a POST.
    Post(PendingPost),
}

/// A POST that has not been fully handled.
pub(super) struct PendingPost {
    pub(super) body: Utf8Bytes,
    /// Byte offset of the first unhandled packet.
    pub(super) offset: usize,
    /// Receives the response.
    pub(super) reply: oneshot::Sender<PostResponse>,
}

impl ReadPause {
    /// Returns whether a POST is waiting for its response.
    pub(super) fn has_post(&self) -> bool {
        let mut unread = self.unread.iter();
        unread.any(|input| matches!(input, UnreadInput::Post(_)))
    }

    /// Returns whether a POST is waiting only for a CONNECT task's first poll.
    pub(super) fn is_post_about_to_complete(&self) -> bool {
        self.awaits_connect_start
            && !self.awaits_queue_space
            && self.not_before.is_none()
            && self.has_post()
    }
}

impl ShardState {
    /// Pauses reading until the client's linked server has queue space.
    pub(super) fn pause_for_queue_space(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.begin_pause(key) {
            pause.awaits_queue_space = true;
        }
    }

    /// Pauses reading until the client's CONNECT task has been polled once.
    pub(super) fn pause_for_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.begin_pause(key) {
            pause.awaits_connect_start = true;
        }
    }

    /// Ends the pause that `pause_for_connect` began.
    pub(super) fn resume_after_connect(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.awaits_connect_start = false;
            self.try_resume(key, Instant::now());
            // A poll response may have been held back for the POST.
            self.mark_dirty(key);
        }
    }

    /// Pauses reading until `at`.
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

    /// Buffers input from a paused client.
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

    /// Resumes clients whose linked servers have queue space again.
    pub(crate) fn resume_clients(&mut self, clients: &[ClientNumber]) {
        for client in clients {
            if let Some(&key) = self.by_client_number.get(client) {
                self.resume_after_queue_space(key);
            }
        }
    }

    /// Ends the pause that `pause_for_queue_space` began.
    pub(super) fn resume_after_queue_space(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if let Some(pause) = connection.and_then(|connection| connection.pause.as_mut()) {
            pause.awaits_queue_space = false;
            self.try_resume(key, Instant::now());
        }
    }

    /// Handles buffered input and resumes reading, if no reason to pause remains.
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

    /// Empties the buffer of a closing connection. After a transport failure or during shutdown,
    /// all of it is still handled, regardless of limits.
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
