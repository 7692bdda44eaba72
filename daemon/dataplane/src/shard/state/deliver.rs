//! Delivers emits to their recipients' outboxes. A delivery costs one reference to the shared
//! frames, one queue slot and a share of a system call.

use std::{sync::Arc, time::Instant};

use super::{
    conflate::ConflateOutcome,
    rooms::SocketIndex,
    state::{BufferedItem, MAX_BUFFERED_BYTES, ShardState},
    timers::TimerKey,
};
use crate::{
    event::{AckReport, Delivery, Emit, NamespaceId},
    protocol::{frame::total_ws_len, reason::Reason},
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Delivers an emit to its recipients on this shard.
    pub(super) fn emit(&mut self, emit: &Arc<Emit>) {
        let before = self.counters.deliveries;
        self.dispatch_emit(emit);
        self.track_unflushed(before, std::slice::from_ref(emit));
    }

    /// Records the start times of `emits` for the write latency metric, if the delivery count has
    /// risen above `before`.
    pub(super) fn track_unflushed(&mut self, before: u64, emits: &[Arc<Emit>]) {
        if self.counters.deliveries > before {
            let since = emits.iter().map(|emit| emit.body.started_at());
            self.unflushed_emit_times.extend(since);
        }
    }

    fn dispatch_emit(&mut self, emit: &Arc<Emit>) {
        match &emit.delivery {
            Delivery::Conflated {
                stamp, interval, ..
            } => {
                let (stamp, interval) = (*stamp, *interval);
                self.conflate(emit, stamp, interval, Instant::now());
            }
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

    fn conflate(
        &mut self,
        emit: &Arc<Emit>,
        stamp: u64,
        interval: std::time::Duration,
        now: Instant,
    ) {
        for room in &emit.rooms {
            if self.rooms.members(emit.namespace, room).is_empty() {
                continue;
            }
            let conflations = &mut self.conflator;
            match conflations.offer(emit.namespace, room, stamp, emit, interval, now) {
                ConflateOutcome::DeliverNow => self.deliver(emit),
                ConflateOutcome::Deferred { room, at } => {
                    self.timers.rearm(TimerKey::Room(room), None, Some(at));
                }
                ConflateOutcome::Replaced | ConflateOutcome::Stale => {
                    self.counters.conflated += 1;
                }
            }
        }
    }

    /// Delivers a conflated room's pending value at the end of its interval.
    pub(super) fn deliver_due_value(&mut self, room: u64, now: Instant) {
        if let Some((_, _, emit)) = self.conflator.take_due(room, now) {
            self.deliver(&emit);
        }
    }

    /// Sends a conflated room's current value to a new member. The node's latest value is offered
    /// to the conflator first, in case it is still in the mailbox, so that no member sees an older
    /// value after it.
    pub(super) fn send_latest_value(
        &mut self,
        index: SocketIndex,
        namespace: NamespaceId,
        room: &Arc<str>,
    ) {
        let Some(latest) = self.plane.room_index.latest_values.find(namespace, room) else {
            return;
        };
        let latest = latest.emit;
        let Delivery::Conflated {
            stamp, interval, ..
        } = &latest.delivery
        else {
            return;
        };
        let (conflations, now) = (&mut self.conflator, Instant::now());
        match conflations.offer(namespace, room, *stamp, &latest, *interval, now) {
            ConflateOutcome::DeliverNow => return self.deliver(&latest),
            ConflateOutcome::Deferred { room, at } => {
                self.timers.rearm(TimerKey::Room(room), None, Some(at))
            }
            ConflateOutcome::Replaced | ConflateOutcome::Stale => {}
        }
        if let Some(emit) = self.conflator.delivered(namespace, room).cloned() {
            self.report_sent(&[index], std::slice::from_ref(&emit));
            self.deliver_to(index, &emit);
        }
    }

    fn deliver(&mut self, emit: &Arc<Emit>) {
        let targets = self.collect_targets(emit);
        self.report_sent(&targets, std::slice::from_ref(emit));
        for index in &targets {
            self.deliver_to(*index, emit);
        }
        self.targets = targets;
    }

    /// Delivers an emit that requests acknowledgements, and returns the recipients' ids.
    fn deliver_with_ack(&mut self, emit: &Arc<Emit>) -> Vec<Arc<str>> {
        let targets = self.collect_targets(emit);
        self.report_sent(&targets, std::slice::from_ref(emit));
        let mut sent = Vec::with_capacity(targets.len());
        for index in &targets {
            self.deliver_to(*index, emit);
            if let Some(socket) = self.sockets.get(*index as usize) {
                sent.push(socket.id.clone());
            }
        }
        self.targets = targets;
        sent
    }

    /// Returns the recipients of an emit, without duplicates.
    pub(super) fn collect_targets(&mut self, emit: &Emit) -> Vec<SocketIndex> {
        let mut targets = std::mem::take(&mut self.targets);
        targets.clear();
        if let ([room], []) = (&emit.rooms[..], &emit.except[..]) {
            let members = self.rooms.members(emit.namespace, room);
            targets.extend_from_slice(members);
            if members.is_empty() {
                targets.extend(self.socket_by_id(emit.namespace, room));
            }
            return targets;
        }
        self.mark = self.mark.wrapping_add(1);
        for room in &emit.except {
            self.mark_members(emit.namespace, room, &mut Vec::new());
        }
        for room in &emit.rooms {
            self.mark_members(emit.namespace, room, &mut targets);
        }
        targets
    }

    /// Marks a room's members, and appends those not yet marked to `new`.
    fn mark_members(&mut self, namespace: NamespaceId, room: &str, new: &mut Vec<SocketIndex>) {
        let named = self.socket_by_id(namespace, room);
        self.marks
            .resize(self.marks.len().max(self.sockets.capacity()), 0);
        for index in self
            .rooms
            .members(namespace, room)
            .iter()
            .copied()
            .chain(named)
        {
            let mark = &mut self.marks[index as usize];
            if *mark != self.mark {
                *mark = self.mark;
                new.push(index);
            }
        }
    }

    /// Looks up a socket by its id, which also serves as a room name.
    pub(super) fn socket_by_id(&self, namespace: NamespaceId, id: &str) -> Option<SocketIndex> {
        let index = *self.by_id.get(id)?;
        (self.sockets[index as usize].namespace == namespace).then_some(index)
    }

    /// Delivers an emit to one socket, or buffers it during a CONNECT or a snapshot.
    pub(super) fn deliver_to(&mut self, index: SocketIndex, emit: &Arc<Emit>) {
        let Some(socket) = self.sockets.get_mut(index as usize) else {
            return;
        };
        let connection = socket.connection;
        if let Some(held) = &mut socket.connect_buffer {
            held.bytes += total_ws_len(emit.body.plain_frames());
            held.items.push(BufferedItem::Emit(emit.clone()));
            if held.bytes > MAX_BUFFERED_BYTES {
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
            let (room, now) = (&emit.rooms[0], Instant::now());
            let number = self.copies.emit_number(id, room, offset.position, now);
            if !recovery
                .received_copies
                .insert(number, self.copies.oldest())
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
