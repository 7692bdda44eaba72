//! Starts and ends the pauses in reading from a connection.

use std::{collections::VecDeque, time::Instant};

use crate::shard::{
    connections::{ConnectionTable, UnreadInput, read_pause::ReadPause},
    keys::ConnectionKey,
    timers::{TimerKey, Timers},
};

impl ConnectionTable {
    /// Pauses reading from a connection, and returns the pause so that its reason can be set.
    fn pause_reading(&mut self, key: ConnectionKey) -> Option<&mut ReadPause> {
        let connection = self.get_mut(key)?;
        connection.state_machine.pause_timeouts();
        Some(&mut **connection.read_pause.get_or_insert_default())
    }

    /// Returns a connection's pause, if reading is paused.
    pub(crate) fn read_pause_mut(&mut self, key: ConnectionKey) -> Option<&mut ReadPause> {
        self.get_mut(key)?.read_pause.as_deref_mut()
    }

    pub(crate) fn is_reading_paused(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some_and(|it| it.read_pause.is_some())
    }

    /// Buffers input from a paused client.
    pub(crate) fn buffer_unread_input(
        &mut self,
        key: ConnectionKey,
        input: impl Iterator<Item = UnreadInput>,
    ) {
        if let Some(pause) = self.read_pause_mut(key) {
            pause.append_unread_input(input);
        }
    }

    /// Pauses reading until the client's linked server has queue space.
    pub(super) fn pause_reading_for_server_queue(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.pause_reading(key) {
            pause.set_awaits_server_queue_space(true);
        }
    }

    /// Removes the reason that `pause_reading_for_server_queue` set.
    pub(crate) fn on_server_queue_space(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.read_pause_mut(key) {
            pause.set_awaits_server_queue_space(false);
        }
    }

    /// Pauses reading until the client's CONNECT task has been polled once.
    pub(crate) fn pause_reading_for_connect(&mut self, key: ConnectionKey) {
        if let Some(pause) = self.pause_reading(key) {
            pause.set_awaits_connect_task_start(true);
        }
    }

    /// Pauses reading until `at`.
    pub(crate) fn pause_reading_until(
        &mut self,
        key: ConnectionKey,
        at: Instant,
        timers: &mut Timers,
    ) {
        if let Some(pause) = self.pause_reading(key) {
            pause.extend_until(at);
            timers.rearm(TimerKey::ResumeReading(key), None, Some(at));
        }
    }

    /// Pauses reading until `at`, which replaces the time that the handler has set before.
    pub(crate) fn pause_reading_for_handler(
        &mut self,
        key: ConnectionKey,
        at: Instant,
        timers: &mut Timers,
    ) {
        if let Some(pause) = self.pause_reading(key) {
            let earlier = pause.replace_handler_deadline(at);
            timers.rearm(TimerKey::ResumeReading(key), earlier, Some(at));
        }
    }

    /// Ends a pause for which no reason remains, and returns the input that it has buffered.
    pub(crate) fn try_end_read_pause(
        &mut self,
        key: ConnectionKey,
        now: Instant,
    ) -> Option<VecDeque<UnreadInput>> {
        let connection = self.get_mut(key)?;
        let pause = connection.read_pause.take_if(|pause| pause.is_over(now))?;
        connection
            .state_machine
            .resume_timeouts(&connection.options.timeouts, now);
        Some(pause.into_unread_input())
    }

    /// Takes the pause of a closing connection, whatever its reasons.
    pub(crate) fn take_read_pause(&mut self, key: ConnectionKey) -> Option<Box<ReadPause>> {
        self.get_mut(key)?.read_pause.take()
    }

    /// Makes the transport deliver input again, unless another pause has begun.
    pub(crate) fn wake_reader(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.get_mut(key).filter(|it| it.read_pause.is_none()) {
            connection.transport.wake_reader();
        }
    }

    /// Returns whether the messages of the stream `id` must wait. Those of a probe never do.
    pub(crate) fn is_stream_paused(&self, key: ConnectionKey, id: u64) -> bool {
        self.get(key)
            .is_some_and(|it| it.read_pause.is_some() && it.transport.is_current_stream(id))
    }
}
