//! Rule *evict*: keeps the logs of all slots within the node's memory limit.
//!
//! Ids of trimmed events go first if they take more than an eighth of the limit, and records of
//! disconnected clients if they take more than half. Then the largest rooms lose their oldest
//! events. Among small rooms and records, the oldest goes first.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::log::{Evictable, LogMemory};
use super::replica::SlotReplica;
use super::requests::REQUEST_TIMEOUT_MS;
use super::{Room, SlotProtocol};

/// Age below which an id may still have to deduplicate a node's own retry of its emit.
pub(super) const RECENT_EMIT_ID_MS: u64 = REQUEST_TIMEOUT_MS + 1000;

/// Numbers of items that were evicted before they expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evictions {
    /// Events, which clients can no longer recover.
    pub events: u64,
    /// Records of disconnected clients.
    pub records: u64,
    /// Ids of trimmed events, whose retries are no longer recognized.
    pub emit_ids: u64,
}

/// The memory of all logs, and the evictions since the node started.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryStatus {
    pub memory: LogMemory,
    pub evictions: Evictions,
    /// The room that lost an event first in the latest round of evictions.
    pub largest_room: Option<Room>,
}

/// A slot's next item of one kind. The lowest candidate is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    size_class: Reverse<u32>,
    at_ms: u64,
    slot: usize,
    /// Sequence number up to which the slot may be trimmed.
    up_to: u64,
}

/// The candidates of all slots, indexed by [`Evictable`].
#[derive(Default)]
struct Candidates([BTreeSet<Candidate>; 3]);

impl Candidates {
    fn find(replica: &SlotReplica, kind: Evictable) -> Option<Candidate> {
        let up_to = replica.max_trimmable_seq()?;
        let (size_class, at_ms) = replica.log.next_eviction(kind, up_to)?;
        Some(Candidate {
            size_class: Reverse(size_class),
            at_ms,
            slot: replica.slot.into(),
            up_to,
        })
    }

    fn add(&mut self, replica: &SlotReplica, kind: Evictable) {
        self.0[kind as usize].extend(Self::find(replica, kind));
    }

    fn remove(&mut self, replica: &SlotReplica, kind: Evictable) {
        if let Some(candidate) = Self::find(replica, kind) {
            self.0[kind as usize].remove(&candidate);
        }
    }

    /// Chooses the next item. If `has_peers`, recent ids stay and do not count, because a request
    /// between nodes is resent if its response is late.
    fn choose(
        &self,
        memory: LogMemory,
        limit: u64,
        now_ms: u64,
        has_peers: bool,
    ) -> Option<(Evictable, Candidate)> {
        let first = |kind: Evictable| Some((kind, *self.0[kind as usize].first()?));
        let (id, record) = (first(Evictable::EmitId), first(Evictable::Record));
        let is_old = |id: &Candidate| now_ms.saturating_sub(id.at_ms) > RECENT_EMIT_ID_MS;
        let excess_id_bytes = memory.emit_id_bytes.saturating_sub(limit / 8);
        if excess_id_bytes > 0 && id.is_some_and(|(_, id)| is_old(&id) || !has_peers) {
            return id;
        }
        if memory.history_bytes.saturating_sub(excess_id_bytes) <= limit {
            return None;
        }
        let events_and_records = first(Evictable::Event).into_iter().chain(record);
        record
            .filter(|_| memory.disconnected_bytes > limit / 2)
            .or(events_and_records.min_by_key(|(_, candidate)| *candidate))
    }
}

impl SlotProtocol {
    /// Returns the memory use and the evictions as of the last tick.
    pub(crate) fn memory_status(&self) -> &MemoryStatus {
        &self.memory_status
    }

    /// Changes the memory limit. The next tick enforces it.
    pub(crate) fn set_memory_limit(&mut self, bytes: u64) {
        self.node_context.settings.log_limits.max_memory_bytes = bytes;
    }

    /// Evicts until `memory`, the sum over all logs, is within the limit.
    pub(super) fn enforce_memory_limit(&mut self, memory: LogMemory) {
        let limit = self.node_context.settings.log_limits.max_memory_bytes;
        let status = &mut self.memory_status;
        status.memory = memory;
        if memory.history_bytes <= limit {
            return;
        }
        // A burst that cannot be trimmed yet must not displace the history of other rooms.
        let (mut candidates, mut pinned_bytes) = (Candidates::default(), 0);
        for replica in &self.replicas {
            pinned_bytes += match replica.max_trimmable_seq() {
                Some(up_to) => replica.log.event_bytes_above(up_to),
                None => replica.log.memory().history_bytes,
            };
            for kind in [Evictable::EmitId, Evictable::Event, Evictable::Record] {
                candidates.add(replica, kind);
            }
        }
        let mut writes_by_slot = vec![Vec::new(); self.replicas.len()];
        let (now_ms, events_before) =
            (self.node_context.now.wall_clock_ms, status.evictions.events);
        let has_peers = self.node_context.cluster_size() > 1;
        status.memory.history_bytes -= pinned_bytes;
        while status.memory.history_bytes > limit
            && let Some((kind, next)) = candidates.choose(status.memory, limit, now_ms, has_peers)
        {
            let replica = &mut self.replicas[next.slot];
            if kind == Evictable::Event && status.evictions.events == events_before {
                let event = replica.log.largest_room_event(next.up_to);
                status.largest_room = event.and_then(|(_, seq)| replica.log.room_of_event(seq));
            }
            let (count, changed): (_, &[_]) = match kind {
                // An event leaves its id behind.
                Evictable::Event => (
                    &mut status.evictions.events,
                    &[Evictable::Event, Evictable::EmitId],
                ),
                Evictable::EmitId => (&mut status.evictions.emit_ids, &[Evictable::EmitId]),
                Evictable::Record => (&mut status.evictions.records, &[Evictable::Record]),
            };
            *count += 1;
            let before = replica.log.memory();
            changed
                .iter()
                .for_each(|kind| candidates.remove(replica, *kind));
            replica
                .log
                .evict(kind, next.up_to, &mut writes_by_slot[next.slot]);
            changed
                .iter()
                .for_each(|kind| candidates.add(replica, *kind));
            status.memory.replace(before, replica.log.memory());
        }
        status.memory.history_bytes += pinned_bytes;
        for (replica, writes) in self.replicas.iter().zip(writes_by_slot) {
            self.node_context
                .store_log_writes(replica.slot, writes, None);
        }
    }
}
