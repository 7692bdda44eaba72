//! Delivers the values of conflated rooms.

use std::{slice, sync::Arc, time::Instant};

use crate::{
    event::{EncodedEmit, ExtraArgs, NamespaceId},
    shard::{
        delivery::ConflateOutcome,
        keys::{SocketIndex, SocketKey},
        state::ShardState,
    },
};

impl ShardState {
    /// Offers a new value to each of its rooms that has members, and delivers it where it is due.
    pub(super) fn conflate_emit(&mut self, emit: &Arc<EncodedEmit>, now: Instant) {
        for room in &emit.rooms {
            if self.rooms.members(emit.namespace_id, room).is_empty() {
                continue;
            }
            let timers = &mut self.timers;
            match self
                .delivery
                .offer_conflated_value(emit.namespace_id, room, emit, now, timers)
            {
                Some(ConflateOutcome::DeliverNow) => self.deliver_to_recipients(emit),
                Some(ConflateOutcome::ReplacedPendingValue | ConflateOutcome::Stale) => {
                    self.counters.conflated_values_replaced += 1
                }
                Some(ConflateOutcome::Deferred { .. }) | None => {}
            }
        }
    }

    /// Delivers a conflated room's pending value at the end of its interval.
    pub(in crate::shard) fn deliver_due_conflated_value(&mut self, room: u64, now: Instant) {
        let Some((emit, early_recipients)) = self.delivery.take_due_conflated_value(room, now)
        else {
            return;
        };
        if self.data_plane.room_index.is_value_deleted(&emit) {
            return;
        }
        let targets = self.recipients().select_and_report(slice::from_ref(&emit));
        for index in targets.iter().filter(|it| !early_recipients.contains(it)) {
            self.deliver_to_socket(*index, &emit);
        }
        self.delivery.recycle_recipient_list(targets);
        self.hold_for_pending_members(&emit, |it| early_recipients.contains(&it));
    }

    /// Sends a conflated room's current values to a new member. Each latest value is offered
    /// to the conflator first, in case it is still in the mailbox, so that no member sees an older
    /// value after it.
    pub(in crate::shard) fn send_latest_conflated_value(
        &mut self,
        index: SocketIndex,
        namespace: NamespaceId,
        room: &Arc<str>,
    ) {
        let latest = self
            .data_plane
            .room_index
            .latest_values
            .find(namespace, room);
        let member = self.sockets.key_of(index);
        let mut delivered = Vec::new();
        for latest in latest.into_iter().filter(|it| !it.is_withheld) {
            let (latest, timers) = (latest.encoded_emit, &mut self.timers);
            if self.data_plane.room_index.is_value_deleted(&latest) {
                continue;
            }
            let outcome = self.delivery.offer_conflated_value(
                namespace,
                room,
                &latest,
                Instant::now(),
                timers,
            );
            if outcome == Some(ConflateOutcome::DeliverNow) {
                self.deliver_to_recipients(&latest);
                if self.member(member).is_recipient(&latest) {
                    delivered.push(latest);
                }
            }
            // A delivery closes a connection whose outbox overflows.
            if !self.sockets.contains(member) {
                return;
            }
        }
        for emit in self
            .delivery
            .conflated_values_for_new_member(namespace, room, index)
        {
            if self.member(member).is_late_recipient(&emit)
                && !delivered.iter().any(|it| Arc::ptr_eq(it, &emit))
            {
                self.deliver_value_to_socket(index, &emit);
            }
        }
    }

    /// Sends a socket the values of `rooms` that wait for the end of their interval.
    pub(in crate::shard) fn flush_conflated_values(&mut self, key: SocketKey, rooms: &[Arc<str>]) {
        let Some(namespace) = self.sockets.get(key).map(|it| it.namespace) else {
            return;
        };
        for room in rooms {
            for emit in self
                .delivery
                .take_pending_conflated_values(namespace, room, key.index)
            {
                if self.member(key).is_recipient(&emit) {
                    self.deliver_value_to_socket(key.index, &emit);
                }
            }
        }
    }

    /// Sends a member a room's current values, marked for the request `number`. Those that are
    /// withheld or buffered follow the acknowledgement instead.
    pub(in crate::shard) fn send_marked_values(
        &mut self,
        key: SocketKey,
        room: &Arc<str>,
        number: u32,
    ) {
        // The client's other listeners need the pending values too.
        self.flush_conflated_values(key, slice::from_ref(room));
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let (connection, buffer) = (socket.connection_key, socket.held.for_snapshots.as_deref());
        let mut values =
            self.delivery
                .conflated_values_for_new_member(socket.namespace, room, key.index);
        values.retain(|emit| {
            self.member(key).is_late_recipient(emit) && !buffer.is_some_and(|it| it.contains(emit))
        });
        values.retain(|emit| !self.data_plane.room_index.is_value_deleted(emit));
        let mut extra = ExtraArgs::default();
        extra.push_rooms([&**room]);
        extra.add_mark("request", number.into());
        for emit in values {
            self.queue_output(|it| it.queue_event(connection, &emit.encoded_event, &extra));
        }
    }

    fn deliver_value_to_socket(&mut self, index: SocketIndex, emit: &Arc<EncodedEmit>) {
        if self.data_plane.room_index.is_value_deleted(emit) {
            return;
        }
        self.recipients().report(&[index], slice::from_ref(emit));
        self.deliver_to_socket(index, emit);
    }
}
