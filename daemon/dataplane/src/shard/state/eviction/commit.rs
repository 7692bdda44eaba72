//! Ends the wait for a removal's record: releases the held output, or stores the removal instead.

use tidings_protocol::{frame::Frame, reason::Reason};

use crate::{
    recovery::{commands::SocketChange, unrecorded::UnrecordedChanges},
    shard::{
        keys::SocketKey,
        sockets::{HeldOutput, Socket},
        state::{ShardState, deliver::drop_policy},
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Sends the output that waited for the write that has just been committed.
    pub(in crate::shard) fn release_committed_output(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        // A socket that continues without a record has nothing to wait for.
        let version = socket.recovery_record().map_or(u64::MAX, |it| it.version);
        let Some(buffer) = &mut socket.held.for_removals else {
            return;
        };
        buffer.on_committed(version);
        while let Some(output) = self.sockets.pop_held_output(key, version) {
            self.send_held_output(key, output);
        }
        if let Some(socket) = self.sockets.get_mut(key) {
            socket.held.for_removals.take_if(|it| it.is_empty());
        }
    }

    /// Sends a linked server's packet to an existing socket, behind any held events.
    pub(in crate::shard) fn send_packet_in_order(
        &mut self,
        key: SocketKey,
        frames: Vec<Frame>,
        policy: DropPolicy,
    ) {
        let socket = &mut self.sockets[key.index];
        let connection = socket.connection_key;
        let Some(buffer) = socket
            .held
            .for_removals
            .as_mut()
            .filter(|it| it.has_events())
        else {
            return self.send_frames(connection, &frames, policy);
        };
        buffer.push(0, HeldOutput::Packet(frames));
        self.check_held_output(key.index);
    }

    pub(super) fn send_held_output(&mut self, key: SocketKey, output: HeldOutput) {
        let socket = &self.sockets[key.index];
        let connection = socket.connection_key;
        let (emit, mut extra, offset) = match output {
            HeldOutput::Emit {
                emit,
                room_names,
                offset,
            } => (emit, room_names, offset),
            HeldOutput::Packet(frames) | HeldOutput::Reply(frames) => {
                return self.send_frames(connection, &frames, DropPolicy::Never);
            }
        };
        if let Some(((mut cursor, progress), record)) = offset.zip(socket.recovery_record()) {
            // The cursor is valid only with a record that has the removal.
            cursor.set_recovery_record_position(record.slot, record.last_write_position);
            extra.push_offset(&cursor, progress);
        }
        let (event, policy) = (&emit.encoded_event, drop_policy(&emit.delivery_mode));
        let (frames, is_sse) = (socket.frames_of(event), socket.is_sse);
        self.queue_output(connection, |client, limits, counters| {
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
        });
    }

    /// Keeps a closed socket from recovering the rooms whose removal is not committed.
    pub(in crate::shard) fn store_uncommitted_removals(&mut self, socket: &Socket, reason: Reason) {
        let rooms = socket
            .held
            .for_removals
            .as_ref()
            .map(|it| it.backend_removals());
        let Some(rooms) = rooms.filter(|it| !it.is_empty() && reason.is_recoverable()) else {
            return;
        };
        let removals = UnrecordedChanges {
            namespace: Some(socket.namespace_name.to_string()),
            socket_id: socket.id.clone(),
            changes: rooms
                .into_iter()
                .map(|(room, at_ms)| (SocketChange::Leave(vec![room.to_string()]), at_ms))
                .collect(),
            may_be_replaced: reason == Reason::Replaced,
        };
        let plane = self.data_plane.clone();
        let job = async move {
            let _ = plane
                .recovery_service
                .store_unrecorded_changes(removals)
                .await;
        };
        self.job_backlog
            .submit(Box::pin(job), None, &self.connections);
    }
}
