//! Backpressure: stops reading from a client that outpaces its linked server or its rate limit.
//!
//! Nothing is dropped: the WebSocket is not polled, and a POST is not answered, until reading
//! resumes. A pause starts after the event that reached the limit; input that was read along with
//! it is buffered in its `ReadPause`.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use tidings_protocol::reason::Reason;

use crate::{
    linked_servers::message::ClientNumber,
    shard::{
        keys::{ConnectionKey, SocketKey},
        state::ShardState,
    },
};

impl ShardState {
    /// Ends the pause that `pause_reading_for_connect` began.
    pub(in crate::shard) fn resume_reading_after_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.read_pause_mut(key) {
            pause.set_awaits_connect_task_start(false);
            self.try_resume_reading(key, Instant::now());
            // A poll response may have been held back for the POST.
            self.outboxes().schedule_flush(key);
        }
    }

    /// Pauses a socket's connection for at most `duration`, or else ends that pause after this turn.
    pub(in crate::shard) fn set_handler_pause(
        &mut self,
        key: SocketKey,
        duration: Option<Duration>,
    ) {
        let connection = self.sockets[key.index].connection_key;
        if duration.is_some() || self.connections.is_reading_paused(connection) {
            let until = Instant::now() + duration.unwrap_or_default();
            self.connections
                .pause_reading_for_handler(connection, until, &mut self.timers);
        }
    }

    /// Resumes clients whose linked servers have queue space again.
    pub(crate) fn resume_backpressured_clients(&mut self, clients: &[ClientNumber]) {
        for client in clients {
            if let Some(key) = self.linked_clients.find_connection(*client) {
                self.connections.on_server_queue_space(key);
                self.try_resume_reading(key, Instant::now());
            }
        }
    }

    /// Handles buffered input and resumes reading, if no reason to pause remains.
    pub(in crate::shard) fn try_resume_reading(&mut self, key: ConnectionKey, now: Instant) {
        let Some(mut unread) = self.connections.try_end_read_pause(key, now) else {
            return;
        };
        while let Some(input) = unread.pop_front() {
            self.process_unread_input(key, input);
            if let Some(pause) = self.connections.read_pause_mut(key) {
                pause.append_unread_input(unread.drain(..));
            }
        }
        self.connections.rearm_timer(key, &mut self.timers);
        self.connections.wake_reader(key);
    }

    /// Empties the buffer of a closing connection. After a transport failure or during shutdown,
    /// all of it is still handled, regardless of limits.
    pub(in crate::shard) fn drain_unread_input(&mut self, key: ConnectionKey, reason: Reason) {
        let should_process = matches!(
            reason,
            Reason::TransportClose | Reason::TransportError | Reason::ShuttingDown
        );
        let mut unread = VecDeque::new();
        loop {
            if let Some(mut pause) = self.connections.take_read_pause(key) {
                pause.append_unread_input(unread.drain(..));
                unread = pause.into_unread_input();
            }
            match unread.pop_front() {
                Some(input) if should_process => self.process_unread_input(key, input),
                Some(input) => input.discard(),
                None => return,
            }
        }
    }
}
