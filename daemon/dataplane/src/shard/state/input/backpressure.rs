//! Backpressure: stops reading from a client that outpaces its linked server or its rate limit.
//!
//! Nothing is dropped: the WebSocket is not polled, and a POST is not answered, until reading
//! resumes. A pause starts after the event that reached the limit; input that was read along with
//! it is buffered in its `ReadPause`.

use std::{collections::VecDeque, time::Instant};

use crate::{
    linked_servers::message::ClientNumber,
    protocol::{poll_response::PostResponse, reason::Reason},
    shard::{connections::UnreadInput, keys::ConnectionKey, state::ShardState, timers::TimerKey},
};

impl ShardState {
    /// Pauses reading until the client's linked server has queue space.
    pub(in crate::shard) fn pause_for_queue_space(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.begin_pause(key) {
            pause.set_awaits_queue_space(true);
        }
    }

    /// Pauses reading until the client's CONNECT task has been polled once.
    pub(super) fn pause_for_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.begin_pause(key) {
            pause.set_awaits_connect_start(true);
        }
    }

    /// Ends the pause that `pause_for_connect` began.
    pub(in crate::shard) fn resume_after_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.pause_mut(key) {
            pause.set_awaits_connect_start(false);
            self.try_resume(key, Instant::now());
            // A poll response may have been held back for the POST.
            self.mark_dirty(key);
        }
    }

    /// Pauses reading until `at`.
    pub(in crate::shard) fn pause_until(&mut self, key: ConnectionKey, at: Instant) {
        if let Some(pause) = self.connections.begin_pause(key) {
            pause.extend_until(at);
            self.timers
                .rearm(TimerKey::ResumeReading(key), None, Some(at));
        }
    }

    /// Resumes clients whose linked servers have queue space again.
    pub(crate) fn resume_clients(&mut self, clients: &[ClientNumber]) {
        for client in clients {
            if let Some(key) = self.linked.find(*client) {
                self.resume_after_queue_space(key);
            }
        }
    }

    /// Ends the pause that `pause_for_queue_space` began.
    pub(in crate::shard) fn resume_after_queue_space(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.pause_mut(key) {
            pause.set_awaits_queue_space(false);
            self.try_resume(key, Instant::now());
        }
    }

    /// Handles buffered input and resumes reading, if no reason to pause remains.
    pub(in crate::shard) fn try_resume(&mut self, key: ConnectionKey, now: Instant) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let Some(pause) = connection.pause.take_if(|pause| pause.is_over(now)) else {
            return;
        };
        connection.machine.resume(&timing, now);
        let mut unread = pause.into_unread();
        while let Some(input) = unread.pop_front() {
            self.process_unread(key, input);
            if let Some(pause) = self.connections.pause_mut(key) {
                pause.append(&mut unread);
            }
        }
        self.connections.rearm(key, &mut self.timers);
        let connection = self.connections.get_mut(key);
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
    pub(in crate::shard) fn drain_unread(&mut self, key: ConnectionKey, reason: Reason) {
        let should_process = matches!(
            reason,
            Reason::TransportClose | Reason::TransportError | Reason::ShuttingDown
        );
        let mut unread = VecDeque::new();
        loop {
            if let Some(mut pause) = self.connections.get_mut(key).and_then(|it| it.pause.take()) {
                pause.append(&mut unread);
                unread = pause.into_unread();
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
