//! Buffers emits while a subscription's snapshot is read, so that the client sees the snapshot
//! first.
//!
//! The read starts once the socket is in the rooms, peers know of that, and its record is
//! committed. Every later change then reaches the socket as an emit, which is buffered here until
//! the snapshot's effects are applied.

use std::{collections::HashSet, sync::Arc};

use tidings_protocol::frame::total_websocket_len;

use crate::{
    event::{DeliveryMode, EncodedEmit},
    transport::queue_charge::QueueCharge,
};

/// A socket's pending snapshots and the emits buffered for them.
#[derive(Default)]
pub(crate) struct SnapshotBuffer {
    pending_snapshots: Vec<PendingSnapshot>,
    /// Buffered emits, in order.
    buffered_emits: Vec<Arc<EncodedEmit>>,
    /// Whether a recoverable or undecided emit waits for another room's snapshot.
    has_unrelated_emit: bool,
    /// The socket's own room, if live emits must not overtake the presence lists that go there.
    pub(super) list_room: Option<Arc<str>>,
    has_list: bool,
    /// Conflation keys of the buffered values, which newer values must not overtake.
    value_keys: HashSet<u64>,
    total_bytes: usize,
    charge: QueueCharge,
}

struct PendingSnapshot {
    snapshot_id: u64,
    /// Rooms whose emits wait for this snapshot.
    rooms: HashSet<Arc<str>>,
}

impl SnapshotBuffer {
    /// Starts buffering emits to `rooms` for a snapshot.
    pub(crate) fn add_pending_snapshot(&mut self, snapshot_id: u64, rooms: Vec<Arc<str>>) {
        self.pending_snapshots.push(PendingSnapshot {
            snapshot_id,
            rooms: rooms.into_iter().collect(),
        });
    }

    /// Returns the rooms that wait for this snapshot and no other, among those that match `filter`.
    pub(crate) fn rooms_awaiting_only(
        &self,
        snapshot_id: u64,
        filter: impl Fn(&str) -> bool,
    ) -> Vec<Arc<str>> {
        let snapshots = || self.pending_snapshots.iter();
        let own = snapshots()
            .filter(|it| it.snapshot_id == snapshot_id)
            .flat_map(|it| &it.rooms);
        own.filter(|room| {
            filter(room) && snapshots().filter(|it| it.rooms.contains(*room)).count() == 1
        })
        .cloned()
        .collect()
    }

    /// Returns whether any snapshot is not yet complete.
    pub(crate) fn has_pending_snapshots(&self) -> bool {
        !self.pending_snapshots.is_empty()
    }

    /// Returns whether an emit must be buffered. Recoverable ones always are, because rooms share
    /// slots and the cursor must not pass a buffered event. Live events then follow those.
    pub(crate) fn must_buffer_emit(&self, emit: &EncodedEmit) -> bool {
        match emit.delivery_mode {
            DeliveryMode::Recoverable { .. } => true,
            DeliveryMode::Live if self.has_unrelated_emit => true,
            DeliveryMode::Conflated { conflation_key, .. }
                if self.value_keys.contains(&conflation_key) =>
            {
                true
            }
            _ => self.awaits_snapshot(emit) || self.follows_list(emit),
        }
    }

    /// Returns whether an emit may change a presence list that waits for another room's request.
    pub(crate) fn follows_list(&self, emit: &EncodedEmit) -> bool {
        self.has_list && matches!(emit.delivery_mode, DeliveryMode::Live)
    }

    /// Returns whether the snapshot of one of an emit's own or deciding rooms is pending.
    pub(crate) fn awaits_snapshot(&self, emit: &EncodedEmit) -> bool {
        let is_of = |room| {
            self.pending_snapshots
                .iter()
                .any(|work| work.rooms.contains(room))
        };
        emit.rooms.iter().chain(&emit.deciding_rooms).any(is_of)
    }

    /// Drops the undecided emits that skip the members of `room`. Log entries leave placeholders.
    pub(crate) fn on_room_granted(&mut self, room: &Arc<str>) {
        self.buffered_emits.retain_mut(|emit| {
            if !emit.deciding_rooms.contains(room) {
                return true;
            }
            self.total_bytes -= total_websocket_len(emit.encoded_event.frames_without_recovery());
            let Some(placeholder) = emit.to_placeholder() else {
                return false;
            };
            *emit = placeholder;
            self.total_bytes += total_websocket_len(emit.encoded_event.frames_without_recovery());
            true
        });
    }

    /// Ends the wait for the snapshots of rooms that the socket has lost.
    pub(crate) fn stop_buffering(&mut self, lost: &HashSet<&str>, socket_id: &Arc<str>) {
        for PendingSnapshot { rooms, .. } in &mut self.pending_snapshots {
            rooms.retain(|room| !lost.contains(&**room));
            // The socket's own room waits only for the presence lists of the others.
            if rooms.iter().all(|room| room == socket_id) {
                rooms.clear();
            }
        }
    }

    /// Takes all emits in order, with only the newest value of each conflated room.
    pub(crate) fn take_emits(&mut self) -> Vec<Arc<EncodedEmit>> {
        self.total_bytes = 0;
        self.has_unrelated_emit = false;
        self.has_list = false;
        self.value_keys.clear();
        self.charge.set(0);
        drop_superseded_values(std::mem::take(&mut self.buffered_emits))
    }

    pub(crate) fn contains(&self, emit: &Arc<EncodedEmit>) -> bool {
        self.buffered_emits.iter().any(|it| Arc::ptr_eq(it, emit))
    }

    /// Buffers an emit.
    pub(crate) fn push(&mut self, emit: Arc<EncodedEmit>) {
        self.total_bytes += total_websocket_len(emit.encoded_event.frames_without_recovery());
        self.has_unrelated_emit |= !self.awaits_snapshot(&emit) || !emit.deciding_rooms.is_empty();
        if let DeliveryMode::Conflated { conflation_key, .. } = emit.delivery_mode {
            self.value_keys.insert(conflation_key);
        }
        self.has_list |= self
            .list_room
            .as_ref()
            .is_some_and(|it| emit.rooms.contains(it));
        self.buffered_emits.push(emit);
        self.charge
            .set(self.buffered_emits.capacity() * size_of::<Arc<EncodedEmit>>());
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    /// Completes a snapshot and returns the emits that no longer wait, in order. Only the newest
    /// value of each conflated room remains.
    pub(crate) fn complete_snapshot(&mut self, snapshot_id: u64) -> Vec<Arc<EncodedEmit>> {
        self.pending_snapshots
            .retain(|work| work.snapshot_id != snapshot_id);
        let mut released = Vec::new();
        for emit in self.take_emits() {
            let waits = !self.pending_snapshots.is_empty() && self.must_buffer_emit(&emit);
            match waits {
                true => self.push(emit),
                false => released.push(emit),
            }
        }
        released
    }
}

/// Drops conflated values that a later one supersedes.
fn drop_superseded_values(emits: Vec<Arc<EncodedEmit>>) -> Vec<Arc<EncodedEmit>> {
    let mut seen = HashSet::new();
    let mut newest: Vec<_> = emits.into_iter().rev().collect();
    newest.retain(|emit| match &emit.delivery_mode {
        DeliveryMode::Conflated { conflation_key, .. } => seen.insert(*conflation_key),
        _ => true,
    });
    newest.reverse();
    newest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cursor::slot::{LogOffset, Position},
        event::Event,
    };

    fn make_emit(room: &str, arg: u32, delivery: DeliveryMode) -> Arc<EncodedEmit> {
        let event = Event::for_test("e", &[&arg.to_string()]);
        Arc::new(EncodedEmit::for_test(&event, room, delivery))
    }

    fn make_conflated_emit(room: &str, arg: u32, conflation_key: u64) -> Arc<EncodedEmit> {
        let delivery = DeliveryMode::Conflated {
            version: u64::from(arg),
            interval: std::time::Duration::from_millis(1),
            conflation_key,
            series: None,
        };
        make_emit(room, arg, delivery)
    }

    fn buffer_with_pending_snapshots(rooms: &[&str]) -> SnapshotBuffer {
        let work = |(snapshot_id, room): (usize, &&str)| PendingSnapshot {
            snapshot_id: snapshot_id as u64,
            rooms: [(*room).into()].into(),
        };
        SnapshotBuffer {
            pending_snapshots: rooms.iter().enumerate().map(work).collect(),
            ..SnapshotBuffer::default()
        }
    }

    fn first_args_of(emits: &[Arc<EncodedEmit>]) -> Vec<String> {
        let arg = |emit: &Arc<EncodedEmit>| {
            emit.encoded_event.to_event().unwrap().args[0]
                .get()
                .to_owned()
        };
        emits.iter().map(arg).collect()
    }

    #[test]
    fn buffers_emits_that_are_recoverable_or_await_a_snapshot() {
        let buffer = buffer_with_pending_snapshots(&["a"]);
        assert!(buffer.must_buffer_emit(&make_emit("a", 1, DeliveryMode::Live)));
        assert!(!buffer.must_buffer_emit(&make_emit("b", 1, DeliveryMode::Live)));
        let position = Position::default();
        let offset = LogOffset { slot: 0, position };
        assert!(buffer.must_buffer_emit(&make_emit(
            "b",
            1,
            DeliveryMode::Recoverable {
                is_skipped: false,
                offset,
                multi_room_emit_number: None
            }
        )));
    }

    #[test]
    fn completed_snapshot_releases_unblocked_emits_in_order() {
        let mut buffer = buffer_with_pending_snapshots(&["a", "b"]);
        for (room, n) in [("a", 1), ("b", 2), ("a", 3)] {
            buffer.push(make_emit(room, n, DeliveryMode::Live));
        }
        assert_eq!(first_args_of(&buffer.complete_snapshot(0)), ["1", "3"]);
        assert!(buffer.total_bytes > 0);
        assert_eq!(first_args_of(&buffer.complete_snapshot(1)), ["2"]);
        assert_eq!(buffer.total_bytes, 0);
    }

    #[test]
    fn live_emits_stay_behind_a_presence_list() {
        let mut buffer = buffer_with_pending_snapshots(&["a", "socket"]);
        buffer.list_room = Some("socket".into());
        for (room, n) in [("a", 1), ("socket", 2), ("a", 3)] {
            buffer.push(make_emit(room, n, DeliveryMode::Live));
        }
        assert_eq!(first_args_of(&buffer.complete_snapshot(0)), ["1"]);
        assert_eq!(first_args_of(&buffer.complete_snapshot(1)), ["2", "3"]);
    }

    #[test]
    fn newer_value_stays_behind_a_buffered_one() {
        let mut buffer = buffer_with_pending_snapshots(&["a"]);
        buffer.push(make_conflated_emit("b", 1, 7));
        assert!(buffer.must_buffer_emit(&make_conflated_emit("b", 2, 7)));
        assert!(!buffer.must_buffer_emit(&make_conflated_emit("c", 2, 8)));
    }

    #[test]
    fn releases_only_the_newest_conflated_value() {
        let mut buffer = buffer_with_pending_snapshots(&["a"]);
        for emit in [
            make_conflated_emit("a", 1, 7),
            make_conflated_emit("a", 2, 8),
            make_conflated_emit("a", 3, 7),
        ] {
            buffer.push(emit);
        }
        buffer.push(make_emit("a", 4, DeliveryMode::Live));
        assert_eq!(first_args_of(&buffer.complete_snapshot(0)), ["2", "3", "4"]);
    }
}
