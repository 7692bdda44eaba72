//! Buffers emits while a subscription's snapshot is read, so that the client sees the snapshot
//! first.
//!
//! The read starts once the socket is in the rooms, peers know of that, and its record is
//! committed. Every later change then reaches the socket as an emit, which is buffered here until
//! the snapshot's effects are applied.

use std::{collections::HashSet, panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;

use super::{
    command::{Command, SocketKey},
    interest_barrier::BarrierAction,
    state::ShardState,
};
use crate::{
    event::{Delivery, Emit},
    handler::{BoxFuture, Effect},
    protocol::{frame::total_ws_len, reason::Reason},
};

/// A socket's pending snapshots and the emits buffered for them.
#[derive(Default)]
pub(super) struct SnapshotBuffer {
    snapshots: Vec<PendingSnapshot>,
    /// Buffered emits, in order.
    emits: Vec<Arc<Emit>>,
    bytes: usize,
}

struct PendingSnapshot {
    snapshot_id: u64,
    /// Rooms whose emits wait for this snapshot.
    rooms: Vec<Arc<str>>,
    /// The future that reads the snapshot; taken when it starts.
    work: Option<BoxFuture<Vec<Effect>>>,
    /// Whether peers have acknowledged the preceding joins.
    passed_barrier: bool,
}

impl SnapshotBuffer {
    /// Returns whether an emit must be buffered. Recoverable ones always are, because rooms share
    /// slots and the cursor must not pass a buffered event.
    pub(super) fn must_buffer(&self, emit: &Emit) -> bool {
        let is_of = |room| self.snapshots.iter().any(|work| work.rooms.contains(room));
        matches!(emit.delivery, Delivery::Recoverable { .. }) || emit.rooms.iter().any(is_of)
    }

    /// Buffers an emit and returns the buffer's size in bytes.
    pub(super) fn push(&mut self, emit: Arc<Emit>) -> usize {
        self.bytes += total_ws_len(emit.body.plain_frames());
        self.emits.push(emit);
        self.bytes
    }

    /// Completes a snapshot and returns the emits that no longer wait, in order. Only the newest
    /// value of each conflated room remains.
    fn complete(&mut self, snapshot_id: u64) -> Vec<Arc<Emit>> {
        self.snapshots
            .retain(|work| work.snapshot_id != snapshot_id);
        let held = std::mem::take(&mut self.emits);
        self.bytes = 0;
        let mut released = Vec::new();
        for emit in held {
            let waits = !self.snapshots.is_empty() && self.must_buffer(&emit);
            match waits {
                true => drop(self.push(emit)),
                false => released.push(emit),
            }
        }
        newest_values(released)
    }
}

/// Drops conflated values that a later one supersedes.
fn newest_values(emits: Vec<Arc<Emit>>) -> Vec<Arc<Emit>> {
    let mut seen = HashSet::new();
    let mut newest: Vec<_> = emits.into_iter().rev().collect();
    newest.retain(|emit| match &emit.delivery {
        Delivery::Conflated { key, .. } => seen.insert(*key),
        _ => true,
    });
    newest.reverse();
    newest
}

impl ShardState {
    /// Starts buffering emits to `rooms`, and runs `work` as soon as the preceding joins could be
    /// acknowledged.
    pub(super) fn schedule_snapshot(
        &mut self,
        key: SocketKey,
        mut rooms: Vec<Arc<str>>,
        work: BoxFuture<Vec<Effect>>,
    ) {
        let snapshot_id = u64::from(self.next_generation());
        let presence = rooms
            .iter()
            .find_map(|room| self.presence_entry(key.index, room));
        if let Some((_, socket)) = presence {
            // The presence user list goes to the socket's own room, and must stay in order with
            // joins and leaves.
            let socket = socket.clone();
            rooms.push(socket);
        }
        let Some(socket) = self.socket(key) else {
            return;
        };
        let buffer = socket.snapshot_buffer.get_or_insert_default();
        buffer.snapshots.push(PendingSnapshot {
            snapshot_id,
            rooms,
            work: Some(work),
            passed_barrier: false,
        });
        self.run_after_barrier(key, BarrierAction::StartSnapshot(snapshot_id));
    }

    /// Marks a snapshot as past the interest barrier, and starts it unless a record write is in
    /// flight.
    pub(super) fn on_snapshot_barrier_passed(&mut self, key: SocketKey, snapshot_id: u64) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let snapshots = socket
            .snapshot_buffer
            .iter_mut()
            .flat_map(|it| &mut it.snapshots);
        snapshots
            .filter(|work| work.snapshot_id == snapshot_id)
            .for_each(|work| work.passed_barrier = true);
        if !socket.is_writing() {
            self.start_ready_snapshots(key);
        }
    }

    /// Starts the snapshots that have passed the barrier. Call only when no record write is in
    /// flight.
    pub(super) fn start_ready_snapshots(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        let snapshots = socket
            .snapshot_buffer
            .iter_mut()
            .flat_map(|it| &mut it.snapshots);
        let due = snapshots.filter(|work| work.passed_barrier);
        let due: Vec<_> = due
            .filter_map(|it| Some((it.snapshot_id, it.work.take()?)))
            .collect();
        for (snapshot_id, work) in due {
            let mailbox = self.plane.shards[self.index].mailbox.clone();
            let done = async move {
                // Catch panics, or the buffered emits would never be released.
                let outcome = AssertUnwindSafe(work).catch_unwind().await;
                let effects = outcome.unwrap_or_else(|_| vec![Effect::Disconnect { close: true }]);
                let finished = Some(snapshot_id);
                let done = Command::Effects {
                    socket: key,
                    effects,
                    snapshot_id: finished,
                };
                let _ = mailbox.send(done).await;
            };
            if !self.submit_job(Box::pin(done), Some(connection)) {
                return self.close(connection, Reason::Unavailable);
            }
        }
    }

    /// Applies a snapshot's effects, then delivers the emits that were buffered for it.
    pub(super) fn finish_snapshot(
        &mut self,
        key: SocketKey,
        snapshot_id: u64,
        effects: Vec<Effect>,
    ) {
        self.run_effects(key, effects, true);
        let Some(socket) = self.socket(key) else {
            return;
        };
        let Some(buffer) = &mut socket.snapshot_buffer else {
            return;
        };
        let emits = buffer.complete(snapshot_id);
        if buffer.snapshots.is_empty() {
            socket.snapshot_buffer = None;
        }
        let namespace = socket.namespace;
        for emit in emits {
            let Some(socket) = self.socket(key) else {
                return;
            };
            let id = socket.id.clone();
            let rooms = &self.rooms;
            // The socket may have left the room meanwhile.
            let is_in = |room: &Arc<str>| *room == id || rooms.contains(namespace, room, key.index);
            if emit.rooms.iter().any(is_in) {
                self.deliver_to(key.index, &emit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cursor::slot::{Offset, Position},
        event::Event,
    };

    fn emit(room: &str, arg: u32, delivery: Delivery) -> Arc<Emit> {
        let event = Event::for_test("e", &[&arg.to_string()]);
        Arc::new(Emit::for_test(&event, room, delivery))
    }

    fn value(room: &str, arg: u32, key: u64) -> Arc<Emit> {
        let delivery = Delivery::Conflated {
            stamp: u64::from(arg),
            interval: std::time::Duration::from_millis(1),
            key,
        };
        emit(room, arg, delivery)
    }

    fn snapshots(rooms: &[&str]) -> SnapshotBuffer {
        let work = |(snapshot_id, room): (usize, &&str)| PendingSnapshot {
            snapshot_id: snapshot_id as u64,
            rooms: vec![(*room).into()],
            work: None,
            passed_barrier: true,
        };
        SnapshotBuffer {
            snapshots: rooms.iter().enumerate().map(work).collect(),
            ..SnapshotBuffer::default()
        }
    }

    fn args(emits: &[Arc<Emit>]) -> Vec<String> {
        let arg = |emit: &Arc<Emit>| emit.body.event().args[0].get().to_owned();
        emits.iter().map(arg).collect()
    }

    #[test]
    fn buffers_snapshot_rooms_and_all_recoverable_emits() {
        let buffer = snapshots(&["a"]);
        assert!(buffer.must_buffer(&emit("a", 1, Delivery::Live)));
        assert!(!buffer.must_buffer(&emit("b", 1, Delivery::Live)));
        let position = Position::default();
        let offset = Offset { slot: 0, position };
        assert!(buffer.must_buffer(&emit(
            "b",
            1,
            Delivery::Recoverable {
                offset,
                copy_id: None
            }
        )));
    }

    #[test]
    fn releases_in_order_what_no_other_snapshot_blocks() {
        let mut buffer = snapshots(&["a", "b"]);
        for (room, n) in [("a", 1), ("b", 2), ("a", 3)] {
            buffer.push(emit(room, n, Delivery::Live));
        }
        assert_eq!(args(&buffer.complete(0)), ["1", "3"]);
        assert!(buffer.bytes > 0);
        assert_eq!(args(&buffer.complete(1)), ["2"]);
        assert_eq!(buffer.bytes, 0);
    }

    #[test]
    fn releases_only_the_newest_conflated_value() {
        let mut buffer = snapshots(&["a"]);
        for emit in [value("a", 1, 7), value("a", 2, 8), value("a", 3, 7)] {
            buffer.push(emit);
        }
        buffer.push(emit("a", 4, Delivery::Live));
        assert_eq!(args(&buffer.complete(0)), ["2", "3", "4"]);
    }
}
