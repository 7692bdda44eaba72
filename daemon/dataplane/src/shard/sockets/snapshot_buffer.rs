//! Buffers emits while a subscription's snapshot is read, so that the client sees the snapshot
//! first.
//!
//! The read starts once the socket is in the rooms, peers know of that, and its record is
//! committed. Every later change then reaches the socket as an emit, which is buffered here until
//! the snapshot's effects are applied.

use std::{collections::HashSet, sync::Arc};

use crate::{
    event::{Delivery, Emit},
    handler::{BoxFuture, Effect},
    protocol::frame::total_ws_len,
};

/// A socket's pending snapshots and the emits buffered for them.
#[derive(Default)]
pub(crate) struct SnapshotBuffer {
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
    /// Adds a snapshot that `work` will read, and starts buffering emits to `rooms`.
    pub(crate) fn add(
        &mut self,
        snapshot_id: u64,
        rooms: Vec<Arc<str>>,
        work: BoxFuture<Vec<Effect>>,
    ) {
        self.snapshots.push(PendingSnapshot {
            snapshot_id,
            rooms,
            work: Some(work),
            passed_barrier: false,
        });
    }

    /// Marks a snapshot as past the interest barrier.
    pub(crate) fn pass_barrier(&mut self, snapshot_id: u64) {
        for snapshot in &mut self.snapshots {
            snapshot.passed_barrier |= snapshot.snapshot_id == snapshot_id;
        }
    }

    /// Takes the id and work of each snapshot that has passed the barrier and has not started.
    pub(crate) fn take_ready(&mut self) -> Vec<(u64, BoxFuture<Vec<Effect>>)> {
        let ready = self.snapshots.iter_mut().filter(|it| it.passed_barrier);
        ready
            .filter_map(|it| Some((it.snapshot_id, it.work.take()?)))
            .collect()
    }

    /// Returns whether any snapshot is not yet complete.
    pub(crate) fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    /// Returns whether an emit must be buffered. Recoverable ones always are, because rooms share
    /// slots and the cursor must not pass a buffered event.
    pub(crate) fn must_buffer(&self, emit: &Emit) -> bool {
        let is_of = |room| self.snapshots.iter().any(|work| work.rooms.contains(room));
        matches!(emit.delivery, Delivery::Recoverable { .. }) || emit.rooms.iter().any(is_of)
    }

    /// Buffers an emit and returns the buffer's size in bytes.
    pub(crate) fn push(&mut self, emit: Arc<Emit>) -> usize {
        self.bytes += total_ws_len(emit.body.plain_frames());
        self.emits.push(emit);
        self.bytes
    }

    /// Completes a snapshot and returns the emits that no longer wait, in order. Only the newest
    /// value of each conflated room remains.
    pub(crate) fn complete(&mut self, snapshot_id: u64) -> Vec<Arc<Emit>> {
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
