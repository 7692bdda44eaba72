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
    pub(in crate::shard) fn pause_reading_for_server_queue(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.pause_reading(key) {
            pause.set_awaits_server_queue_space(true);
        }
    }

    /// Pauses reading until the client's CONNECT task has been polled once.
    pub(super) fn pause_reading_for_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.pause_reading(key) {
            pause.set_awaits_connect_task_start(true);
        }
    }

    /// Ends the pause that `pause_reading_for_connect` began.
    pub(in crate::shard) fn resume_reading_after_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.read_pause_mut(key) {
            pause.set_awaits_connect_task_start(false);
            self.try_resume_reading(key, Instant::now());
            // A poll response may have been held back for the POST.
            self.schedule_flush(key);
        }
    }

    /// Pauses reading until `at`.
    pub(in crate::shard) fn pause_reading_until(&mut self, key: ConnectionKey, at: Instant) {
        if let Some(pause) = self.connections.pause_reading(key) {
            pause.extend_until(at);
            self.timers
                .rearm(TimerKey::ResumeReading(key), None, Some(at));
        }
    }

    /// Resumes clients whose linked servers have queue space again.
    pub(crate) fn resume_backpressured_clients(&mut self, clients: &[ClientNumber]) {
        for client in clients {
            if let Some(key) = self.linked_clients.find_connection(*client) {
                self.resume_reading_on_queue_space(key);
            }
        }
    }

    /// Ends the pause that `pause_reading_for_server_queue` began.
    pub(in crate::shard) fn resume_reading_on_queue_space(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.connections.read_pause_mut(key) {
            pause.set_awaits_server_queue_space(false);
            self.try_resume_reading(key, Instant::now());
        }
    }

    /// Handles buffered input and resumes reading, if no reason to pause remains.
    pub(in crate::shard) fn try_resume_reading(&mut self, key: ConnectionKey, now: Instant) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let Some(pause) = connection.read_pause.take_if(|pause| pause.is_over(now)) else {
            return;
        };
        connection
            .state_machine
            .resume_timeouts(&connection.options.timeouts, now);
        let mut unread = pause.into_unread_input();
        while let Some(input) = unread.pop_front() {
            self.process_unread_input(key, input);
            if let Some(pause) = self.connections.read_pause_mut(key) {
                pause.append_unread_input(&mut unread);
            }
        }
        self.connections.rearm_timer(key, &mut self.timers);
        let connection = self.connections.get_mut(key);
        let connection = connection.filter(|connection| connection.read_pause.is_none());
        if let Some(websocket) = connection.and_then(|connection| connection.websocket.as_mut()) {
            websocket.wake_reader_task();
        }
    }

    fn process_unread_input(&mut self, key: ConnectionKey, input: UnreadInput) {
        match input {
            UnreadInput::Message(websocket, message) => {
                self.handle_websocket_message(key, websocket, message)
            }
            UnreadInput::Post(post) => self.process_post_packets(key, post),
        }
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
            if let Some(mut pause) = self
                .connections
                .get_mut(key)
                .and_then(|it| it.read_pause.take())
            {
                pause.append_unread_input(&mut unread);
                unread = pause.into_unread_input();
            }
            match unread.pop_front() {
                Some(input) if should_process => self.process_unread_input(key, input),
                Some(UnreadInput::Post(post)) => drop(
                    post.response_tx
                        .send(PostResponse::ok_with_written_signal().0),
                ),
                Some(UnreadInput::Message(..)) => {}
                None => return,
            }
        }
    }
}
