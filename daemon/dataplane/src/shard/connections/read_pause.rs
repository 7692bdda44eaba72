//! Pauses in reading from a client, and the input that is buffered during them.

use std::{collections::VecDeque, time::Instant};

use super::transport::UnreadInput;

/// Reasons why reading is paused, and the input buffered in the meantime.
#[derive(Default)]
pub(crate) struct ReadPause {
    /// Whether reading waits for space in the linked server's queue.
    awaits_server_queue_space: bool,
    /// Whether reading waits for the first steps of a CONNECT task, which may admit the client before
    /// its next packet.
    awaits_connect_task_start: bool,
    /// Earliest time at which reading may resume.
    earliest_resume_at: Option<Instant>,
    /// The time until which the handler holds the input back.
    handler_deadline: Option<Instant>,
    /// Buffered input, in order.
    unread_input: VecDeque<UnreadInput>,
}

impl ReadPause {
    pub(crate) fn set_awaits_server_queue_space(&mut self, awaits: bool) {
        self.awaits_server_queue_space = awaits;
    }

    pub(crate) fn set_awaits_connect_task_start(&mut self, awaits: bool) {
        self.awaits_connect_task_start = awaits;
    }

    /// Makes the pause last at least until `at`.
    pub(crate) fn extend_until(&mut self, at: Instant) {
        self.earliest_resume_at = self.earliest_resume_at.max(Some(at));
    }

    pub(crate) fn replace_handler_deadline(&mut self, at: Instant) -> Option<Instant> {
        self.handler_deadline.replace(at)
    }

    /// Returns whether no reason to pause remains.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        !self.awaits_server_queue_space
            && !self.awaits_connect_task_start
            && self
                .earliest_resume_at
                .max(self.handler_deadline)
                .is_none_or(|at| at <= now)
    }

    /// Moves `input` to the end of the buffer.
    pub(crate) fn append_unread_input(&mut self, input: impl Iterator<Item = UnreadInput>) {
        self.unread_input.extend(input);
    }

    /// Returns the buffered input, in order.
    pub(crate) fn into_unread_input(self) -> VecDeque<UnreadInput> {
        self.unread_input
    }

    /// Returns whether a POST is waiting for its response.
    pub(crate) fn has_pending_post(&self) -> bool {
        self.unread_input.iter().any(UnreadInput::awaits_response)
    }

    /// Returns whether a POST is waiting only for a CONNECT task's first poll.
    pub(crate) fn is_post_about_to_complete(&self) -> bool {
        self.awaits_connect_task_start
            && !self.awaits_server_queue_space
            && self.earliest_resume_at.is_none()
            && self.handler_deadline.is_none()
            && self.has_pending_post()
    }
}
