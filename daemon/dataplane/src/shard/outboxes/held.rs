//! Output that may have to wait until the record of a socket's removal is committed.

use tidings_protocol::frame::Frame;

use super::{Outboxes, QueueFailure, QueueResult, drop_policy};
use crate::{
    shard::{
        connections::QueueError,
        keys::{SocketIndex, SocketKey},
        rooms::LossNotice,
        sockets::HeldOutput,
    },
    transport::outbox::DropPolicy,
};

impl Outboxes<'_> {
    /// Enforces the limit on the output that is held back for a socket.
    pub(in crate::shard) fn check_held_output(&self, index: SocketIndex) -> QueueResult {
        let socket = &self.sockets[index];
        let (key, held) = (socket.connection_key, socket.held.total_bytes());
        let limits = self.connections.outbox_limits();
        let connection = self.connections.get(key);
        let limits = connection.map_or(limits, |it| limits.raised_for(it.options()));
        if !limits.allows_held_bytes(held) {
            return Err(QueueFailure {
                key,
                error: QueueError::BacklogExceeded,
            });
        }
        Ok(())
    }

    /// Queues the output that waited for the write that has just been committed.
    pub(in crate::shard) fn release_committed_output(&mut self, key: SocketKey) -> QueueResult {
        let Some(socket) = self.sockets.get_mut(key) else {
            return Ok(());
        };
        // A socket that continues without a record has nothing to wait for.
        let version = socket.recovery_record().map_or(u64::MAX, |it| it.version);
        let Some(buffer) = &mut socket.held.for_removals else {
            return Ok(());
        };
        buffer.on_committed(version);
        while let Some(output) = self.sockets.pop_held_output(key, version) {
            self.queue_held_output(key, output)?;
        }
        if let Some(socket) = self.sockets.get_mut(key) {
            socket.held.for_removals.take_if(|it| it.is_empty());
        }
        Ok(())
    }

    /// Queues a linked server's packet to an existing socket, behind any held events.
    pub(in crate::shard) fn queue_packet_in_order(
        &mut self,
        key: SocketKey,
        frames: Vec<Frame>,
        policy: DropPolicy,
    ) -> QueueResult {
        let socket = &mut self.sockets[key.index];
        let connection = socket.connection_key;
        let Some(buffer) = socket
            .held
            .for_removals
            .as_mut()
            .filter(|it| it.has_events())
        else {
            return self.queue_frames(connection, &frames, policy);
        };
        buffer.push(0, HeldOutput::Packet(frames));
        self.check_held_output(key.index)
    }

    /// Queues a notice for an existing socket, unless it must wait for the record.
    pub(in crate::shard) fn queue_notice(
        &mut self,
        key: SocketKey,
        notice: LossNotice,
    ) -> QueueResult {
        let socket = &mut self.sockets[key.index];
        let connection = socket.connection_key;
        match socket.defer_notice_until_commit(notice) {
            Some(frames) => self.queue_frames(connection, &frames, DropPolicy::Never),
            None => Ok(()),
        }
    }

    /// Queues output that was held back for an existing socket.
    pub(in crate::shard) fn queue_held_output(
        &mut self,
        key: SocketKey,
        output: HeldOutput,
    ) -> QueueResult {
        let socket = &self.sockets[key.index];
        let connection = socket.connection_key;
        let (emit, mut extra, offset) = match output {
            HeldOutput::Emit {
                emit,
                room_names,
                offset,
            } => (emit, room_names, offset),
            HeldOutput::Packet(frames) | HeldOutput::Reply(frames) => {
                return self.queue_frames(connection, &frames, DropPolicy::Never);
            }
        };
        if let Some(((mut cursor, progress), record)) = offset.zip(socket.recovery_record()) {
            // The cursor is valid only with a record that has the removal.
            cursor.set_recovery_record_position(record.slot, record.last_write_position);
            extra.push_offset(&cursor, progress);
        }
        let (event, policy) = (&emit.encoded_event, drop_policy(&emit.delivery_mode));
        let (frames, is_sse) = (socket.frames_of(event), socket.is_sse);
        self.queue(connection, |client, limits, counters| {
            match extra.is_empty() && !is_sse {
                true => client.queue_frames(
                    frames,
                    |it| event.compress_frame(it),
                    policy,
                    limits,
                    counters,
                ),
                false => client.queue_event(event, &extra, policy, limits, counters),
            }
        })
    }
}
