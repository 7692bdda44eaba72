//! Delivers emits to their recipients' outboxes. A delivery costs one reference to the shared
//! frames, one queue slot and a share of a system call.

mod batch;
mod conflated;

use std::{slice, sync::Arc, time::Instant};

use super::ShardState;
use crate::{
    event::{AckReport, Delivery, Emit},
    protocol::reason::Reason,
    shard::{
        keys::SocketIndex,
        sockets::{BufferedItem, MAX_BUFFERED_BYTES},
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Delivers an emit to its recipients on this shard.
    pub(super) fn emit(&mut self, emit: &Arc<Emit>) {
        let before = self.counters.deliveries;
        self.dispatch_emit(emit);
        if self.counters.deliveries > before {
            self.delivery.track_unflushed(slice::from_ref(emit));
        }
    }

    fn dispatch_emit(&mut self, emit: &Arc<Emit>) {
        match &emit.delivery {
            Delivery::Conflated { .. } => self.conflate(emit, Instant::now()),
            Delivery::Acknowledged(call) => {
                let call = call.clone();
                let sent = self.deliver_with_ack(emit);
                let _ = call.reports.send(AckReport::Sent(sent));
            }
            Delivery::Live | Delivery::Volatile | Delivery::Recoverable { .. } => {
                self.deliver(emit);
            }
        }
    }

    fn deliver(&mut self, emit: &Arc<Emit>) {
        let targets = self.begin_delivery(slice::from_ref(emit));
        for index in &targets {
            self.deliver_to(*index, emit);
        }
        self.delivery.recycle_recipients(targets);
    }

    /// Delivers an emit that requests acknowledgements, and returns the recipients' ids.
    fn deliver_with_ack(&mut self, emit: &Arc<Emit>) -> Vec<Arc<str>> {
        let targets = self.begin_delivery(slice::from_ref(emit));
        let mut sent = Vec::with_capacity(targets.len());
        for index in &targets {
            self.deliver_to(*index, emit);
            if let Some(socket) = self.sockets.at(*index) {
                sent.push(socket.id.clone());
            }
        }
        self.delivery.recycle_recipients(targets);
        sent
    }

    /// Returns the recipients that `emits` share, and reports the delivery to the Admin UI.
    fn begin_delivery(&mut self, emits: &[Arc<Emit>]) -> Vec<SocketIndex> {
        let targets = self
            .delivery
            .select_recipients(&emits[0], &self.rooms, &self.sockets);
        self.admin
            .report_sent(&targets, emits, &self.sockets, &self.plane.room_index);
        targets
    }

    /// Delivers an emit to one socket, or buffers it during a CONNECT or a snapshot.
    pub(super) fn deliver_to(&mut self, index: SocketIndex, emit: &Arc<Emit>) {
        let Some(socket) = self.sockets.at_mut(index) else {
            return;
        };
        let connection = socket.connection;
        if let Some(held) = &mut socket.connect_buffer {
            if held.push(BufferedItem::Emit(emit.clone())) > MAX_BUFFERED_BYTES {
                self.close(connection, Reason::Unavailable);
            }
            return;
        }
        if let Some(buffer) = &mut socket.snapshot_buffer
            && buffer.must_buffer(emit)
        {
            if buffer.push(emit.clone()) > MAX_BUFFERED_BYTES {
                self.close(connection, Reason::Unavailable);
            }
            return;
        }
        if let Delivery::Recoverable {
            offset,
            copy_id: Some(id),
        } = &emit.delivery
            && let Some(recovery) = &mut socket.recovery
        {
            let room = &emit.rooms[0];
            if !self
                .recovery
                .receive_copy(recovery, id, room, offset.position)
            {
                // The socket already got this emit through another room.
                recovery.advance(room, *offset);
                return;
            }
        }
        let policy = match &emit.delivery {
            Delivery::Live | Delivery::Acknowledged(_) | Delivery::Recoverable { .. } => {
                DropPolicy::Never
            }
            Delivery::Volatile => DropPolicy::Volatile,
            Delivery::Conflated { key, .. } => DropPolicy::Conflate(*key),
        };
        if let Delivery::Acknowledged(call) = &emit.delivery {
            socket.acks.insert(call.id, call.clone());
        }
        self.counters.deliveries += 1;
        let recovery = socket.recovery.as_mut();
        match (&emit.delivery, recovery.filter(|it| it.has_record())) {
            (Delivery::Recoverable { offset, .. }, Some(recovery)) => {
                // A log entry always has exactly one room.
                if !recovery.advance(&emit.rooms[0], *offset) {
                    return;
                }
                match emit.body.offset_frames() {
                    Some(frames) if recovery.cursor().is_exactly(*offset) => {
                        self.send(connection, frames, policy);
                    }
                    _ => {
                        let frames = emit.body.frames_with_cursor(recovery.cursor());
                        self.send(connection, &frames, policy);
                    }
                }
            }
            (_, Some(_)) => self.send(connection, emit.body.pid_frames(), policy),
            (_, None) => self.send(connection, emit.body.plain_frames(), policy),
        }
    }
}
