//! Rule *evict*: keeps the logs of all slots within the node's memory limit.
//!
//! Ids of trimmed events go first if they take more than an eighth of the limit, and records of
//! disconnected clients if they take more than half. Then rooms lose their oldest events, in runs,
//! the largest room first: rooms above a quarter of the limit, then rooms with events from before
//! the recovery window, then all rooms. Among small rooms and records, the oldest goes first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::log::{Evictable, EvictionThresholds, LogMemory, Victim};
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
    /// Memory that the records of disconnected clients may take besides the limit.
    pub record_allowance_bytes: u64,
}

impl MemoryStatus {
    /// Returns the memory of the records that the allowance covers.
    pub(crate) fn exempt_record_bytes(&self) -> u64 {
        self.memory
            .disconnected_bytes
            .min(self.record_allowance_bytes)
    }

    /// Returns the memory without the exempt records.
    fn counted_memory(&self) -> LogMemory {
        let exempt_bytes = self.exempt_record_bytes();
        LogMemory {
            history_bytes: self.memory.history_bytes.saturating_sub(exempt_bytes),
            disconnected_bytes: self.memory.disconnected_bytes - exempt_bytes,
            ..self.memory
        }
    }
}

/// A slot's next item of one kind. The lowest candidate is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    victim: Victim,
    slot: usize,
    /// Sequence number up to which the slot may be trimmed.
    up_to: u64,
}

impl Candidate {
    fn find(
        replica: &SlotReplica,
        kind: Evictable,
        thresholds: EvictionThresholds,
    ) -> Option<Self> {
        let up_to = replica.max_trimmable_seq()?;
        Some(Self {
            victim: replica.log.next_eviction(kind, up_to, thresholds)?,
            slot: replica.slot.into(),
            up_to,
        })
    }
}

/// The candidates of one kind, lowest first.
struct CandidateQueue {
    kind: Evictable,
    thresholds: EvictionThresholds,
    by_slot: Vec<Option<Candidate>>,
    /// May also hold outdated candidates, but never at the top.
    heap: BinaryHeap<Reverse<Candidate>>,
}

impl CandidateQueue {
    fn new(replicas: &[SlotReplica], kind: Evictable, thresholds: EvictionThresholds) -> Self {
        let by_slot: Vec<_> = replicas
            .iter()
            .map(|it| Candidate::find(it, kind, thresholds))
            .collect();
        let heap = by_slot.iter().flatten().copied().map(Reverse).collect();
        Self {
            kind,
            thresholds,
            by_slot,
            heap,
        }
    }

    fn first(&self) -> Option<(Evictable, Candidate)> {
        Some((self.kind, self.heap.peek()?.0))
    }

    /// Looks up the candidate of a slot whose log has changed.
    fn refresh(&mut self, replica: &SlotReplica) {
        let candidate = Candidate::find(replica, self.kind, self.thresholds);
        if std::mem::replace(&mut self.by_slot[usize::from(replica.slot)], candidate) != candidate {
            self.heap.extend(candidate.map(Reverse));
        }
        while self
            .first()
            .is_some_and(|(_, first)| self.by_slot[first.slot] != Some(first))
        {
            self.heap.pop();
        }
    }
}

/// The candidates of all slots.
struct Candidates {
    emit_ids: CandidateQueue,
    events: CandidateQueue,
    records: CandidateQueue,
}

/// Returns the memory that ids take beyond their share. It does not displace events or records.
fn excess_id_bytes(memory: LogMemory, limit: u64) -> u64 {
    memory.emit_id_bytes.saturating_sub(limit / 8)
}

/// Returns the memory that events and records must give up.
fn excess_bytes(memory: LogMemory, limit: u64) -> u64 {
    memory
        .history_bytes
        .saturating_sub(excess_id_bytes(memory, limit))
        .saturating_sub(limit)
}

impl Candidates {
    fn new(replicas: &[SlotReplica], thresholds: EvictionThresholds) -> Self {
        let queue = |kind| CandidateQueue::new(replicas, kind, thresholds);
        Self {
            emit_ids: queue(Evictable::EmitId),
            events: queue(Evictable::Event),
            records: queue(Evictable::Record),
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
        let id = self.emit_ids.first();
        let is_old = |id: &Candidate| now_ms.saturating_sub(id.victim.at_ms) > RECENT_EMIT_ID_MS;
        if excess_id_bytes(memory, limit) > 0 && id.is_some_and(|(_, id)| is_old(&id) || !has_peers)
        {
            return id;
        }
        if excess_bytes(memory, limit) == 0 {
            return None;
        }
        let record = self
            .records
            .first()
            .filter(|_| memory.disconnected_bytes > 0);
        let events_and_records = self.events.first().into_iter().chain(record);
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

    /// Returns the memory of the history as of the last tick, with each shared payload counted once.
    pub(crate) fn allocated_history_bytes(&self) -> u64 {
        let memory = self.memory_status.memory;
        memory.history_bytes - memory.shared_payload_bytes
            + self.node_context.payload_pool.memory_bytes()
    }

    /// Changes the memory limit. The next tick enforces it.
    pub(crate) fn set_memory_limit(&mut self, bytes: u64) {
        self.node_context.settings.log_limits.max_memory_bytes = bytes;
    }

    /// Changes the allowance for records. The next tick enforces it.
    pub(crate) fn set_record_allowance(&mut self, bytes: u64) {
        self.memory_status.record_allowance_bytes = bytes;
    }

    /// Keeps the stale payloads in the store within a quarter of the limit, so that a restarted node
    /// can load them. Each slot gives up the same fraction of its own.
    pub(super) fn limit_stale_payloads(&mut self) {
        let max_bytes = self.node_context.settings.log_limits.max_memory_bytes / 4;
        let total_bytes = self.memory_status.memory.stale_payload_bytes;
        if total_bytes <= max_bytes {
            return;
        }
        let kept_fraction = max_bytes as f64 / total_bytes as f64;
        for replica in &mut self.replicas {
            let kept_bytes = replica.log.memory().stale_payload_bytes as f64 * kept_fraction;
            let mut writes = Vec::new();
            replica
                .log
                .limit_stale_payloads(kept_bytes as u64, &mut writes);
            self.node_context
                .store_log_writes(replica.slot, writes, None);
        }
    }

    /// Evicts until `memory`, the sum over all logs, is within the limit.
    pub(super) fn enforce_memory_limit(&mut self, memory: LogMemory) {
        let limit = self.node_context.settings.log_limits.max_memory_bytes;
        let status = &mut self.memory_status;
        status.memory = memory;
        if status.counted_memory().history_bytes <= limit {
            return;
        }
        // A burst that cannot be trimmed yet must not displace the history of other rooms.
        let mut pinned_bytes = 0;
        for replica in &self.replicas {
            pinned_bytes += match replica.max_trimmable_seq() {
                Some(up_to) => replica.log.event_bytes_above(up_to),
                None => replica.log.memory().history_bytes,
            };
        }
        let now_ms = self.node_context.now.wall_clock_ms;
        let thresholds = EvictionThresholds {
            max_room_bytes: limit / 4,
            window_start_ms: now_ms.saturating_sub(self.node_context.settings.recovery_window_ms),
        };
        let mut candidates = Candidates::new(&self.replicas, thresholds);
        let mut writes_by_slot = vec![Vec::new(); self.replicas.len()];
        let events_before = status.evictions.events;
        let has_peers = self.node_context.cluster_size() > 1;
        status.memory.history_bytes -= pinned_bytes;
        while status.counted_memory().history_bytes > limit
            && let Some((kind, next)) =
                candidates.choose(status.counted_memory(), limit, now_ms, has_peers)
        {
            let replica = &mut self.replicas[next.slot];
            let (before, writes) = (replica.log.memory(), &mut writes_by_slot[next.slot]);
            match kind {
                Evictable::EmitId => {
                    replica.log.evict_emit_id(next.up_to, writes);
                    status.evictions.emit_ids += 1;
                    candidates.emit_ids.refresh(replica);
                }
                Evictable::Event => {
                    let wanted_bytes = excess_bytes(status.counted_memory(), limit);
                    let Some((room, count)) = replica.log.evict_events(
                        next.victim,
                        next.up_to,
                        thresholds,
                        wanted_bytes,
                        writes,
                    ) else {
                        break;
                    };
                    if status.evictions.events == events_before {
                        status.largest_room = Some(room);
                    }
                    status.evictions.events += count;
                    candidates.events.refresh(replica);
                    // The events leave their ids behind.
                    candidates.emit_ids.refresh(replica);
                }
                Evictable::Record => {
                    replica.log.evict_record(next.up_to, writes);
                    status.evictions.records += 1;
                    candidates.records.refresh(replica);
                }
            }
            status.memory.replace(before, replica.log.memory());
        }
        status.memory.history_bytes += pinned_bytes;
        for (replica, writes) in self.replicas.iter().zip(writes_by_slot) {
            self.node_context
                .store_log_writes(replica.slot, writes, None);
        }
    }
}
