//! Pauses in reading from a client, and the input that is buffered during them.

use std::{collections::VecDeque, time::Instant};

use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::ConnectionTable;
use crate::{
    protocol::poll_response::PostResponse, shard::keys::ConnectionKey, transport::reader::WsMessage,
};

/// Reasons why reading is paused, and the input buffered in the meantime.
#[derive(Default)]
pub(crate) struct ReadPause {
    /// Whether reading waits for space in the linked server's queue.
    awaits_server_queue_space: bool,
    /// Whether reading waits for a CONNECT task's first poll, which may admit the client before its
    /// next packet.
    awaits_connect_task_start: bool,
    /// Earliest time at which reading may resume.
    earliest_resume_at: Option<Instant>,
    /// Buffered input, in order.
    unread_input: VecDeque<UnreadInput>,
}

/// Input that was received but not yet handled.
pub(crate) enum UnreadInput {
    /// A message and the id of the WebSocket that it arrived on.
    Message(u64, WsMessage),
    /// The remaining packets of a POST.
    Post(PendingPost),
}

/// A POST that has not been fully handled.
pub(crate) struct PendingPost {
    pub(crate) body: Utf8Bytes,
    /// Byte offset of the first unhandled packet.
    pub(crate) next_packet_offset: usize,
    /// Receives the response.
    pub(crate) response_tx: oneshot::Sender<PostResponse>,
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

    /// Returns whether no reason to pause remains.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        !self.awaits_server_queue_space
            && !self.awaits_connect_task_start
            && self.earliest_resume_at.is_none_or(|at| at <= now)
    }

    /// Moves `input` to the end of the buffer.
    pub(crate) fn append_unread_input(&mut self, input: &mut VecDeque<UnreadInput>) {
        self.unread_input.append(input);
    }

    /// Returns the buffered input, in order.
    pub(crate) fn into_unread_input(self) -> VecDeque<UnreadInput> {
        self.unread_input
    }

    /// Returns whether a POST is waiting for its response.
    pub(crate) fn has_pending_post(&self) -> bool {
        let mut unread = self.unread_input.iter();
        unread.any(|input| matches!(input, UnreadInput::Post(_)))
    }

    /// Returns whether a POST is waiting only for a CONNECT task's first poll.
    pub(crate) fn is_post_about_to_complete(&self) -> bool {
        self.awaits_connect_task_start
            && !self.awaits_server_queue_space
            && self.earliest_resume_at.is_none()
            && self.has_pending_post()
    }
}

impl ConnectionTable {
    /// Pauses reading from a connection, and returns the pause so that its reason can be set.
    pub(crate) fn pause_reading(&mut self, key: ConnectionKey) -> Option<&mut ReadPause> {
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
            pause.unread_input.extend(input);
        }
    }
}
