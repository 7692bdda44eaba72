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
    pub(crate) offset: usize,
    /// Receives the response.
    pub(crate) reply: oneshot::Sender<PostResponse>,
}

impl ReadPause {
    pub(crate) fn set_awaits_queue_space(&mut self, awaits: bool) {
        self.awaits_queue_space = awaits;
    }

    pub(crate) fn set_awaits_connect_start(&mut self, awaits: bool) {
        self.awaits_connect_start = awaits;
    }

    /// Makes the pause last at least until `at`.
    pub(crate) fn extend_until(&mut self, at: Instant) {
        self.not_before = self.not_before.max(Some(at));
    }

    /// Returns whether no reason to pause remains.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        !self.awaits_queue_space
            && !self.awaits_connect_start
            && self.not_before.is_none_or(|at| at <= now)
    }

    /// Moves `input` to the end of the buffer.
    pub(crate) fn append(&mut self, input: &mut VecDeque<UnreadInput>) {
        self.unread.append(input);
    }

    /// Returns the buffered input, in order.
    pub(crate) fn into_unread(self) -> VecDeque<UnreadInput> {
        self.unread
    }

    /// Returns whether a POST is waiting for its response.
    pub(crate) fn has_post(&self) -> bool {
        let mut unread = self.unread.iter();
        unread.any(|input| matches!(input, UnreadInput::Post(_)))
    }

    /// Returns whether a POST is waiting only for a CONNECT task's first poll.
    pub(crate) fn is_post_about_to_complete(&self) -> bool {
        self.awaits_connect_start
            && !self.awaits_queue_space
            && self.not_before.is_none()
            && self.has_post()
    }
}

impl ConnectionTable {
    /// Pauses reading from a connection, and returns the pause so that its reason can be set.
    pub(crate) fn begin_pause(&mut self, key: ConnectionKey) -> Option<&mut ReadPause> {
        let connection = self.get_mut(key)?;
        connection.machine.pause();
        Some(&mut **connection.pause.get_or_insert_default())
    }

    /// Returns a connection's pause, if reading is paused.
    pub(crate) fn pause_mut(&mut self, key: ConnectionKey) -> Option<&mut ReadPause> {
        self.get_mut(key)?.pause.as_deref_mut()
    }

    pub(crate) fn is_paused(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some_and(|it| it.pause.is_some())
    }

    /// Buffers input from a paused client.
    pub(crate) fn buffer_unread(
        &mut self,
        key: ConnectionKey,
        input: impl Iterator<Item = UnreadInput>,
    ) {
        if let Some(pause) = self.pause_mut(key) {
            pause.unread.extend(input);
        }
    }
}
