//! Status and metrics of recoverable rooms.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::{Mutex, MutexGuard};
use tidings_cluster::founding::Standing;

use crate::UnsettledSlots;
pub use crate::slots::OwnedSlotStatus;
use crate::slots::{EpochId, Evictions, NodeId, RetryStatus, SlotNo};

/// One node's view of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotStatus {
    /// The slot's number.
    pub slot: SlotNo,
    /// The presumed owner's id, and its name if it is alive.
    pub owner: Option<(NodeId, Option<Arc<str>>)>,
    /// The owner's epoch.
    pub epoch: Option<EpochId>,
    /// Details that are available only if this node is the owner.
    pub owner_status: Option<OwnedSlotStatus>,
    /// Memory used by this node's replica of the log, as counted against the node's memory limit.
    pub memory_bytes: u64,
}

/// The roster as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RosterStatus {
    /// Nodes that count towards a quorum.
    pub voters: Vec<RosterMember>,
    /// Number of roster members or the configured cluster size, whichever is greater.
    pub cluster_size: u64,
    /// Number of voters that must store an epoch's assignment.
    pub quorum_size: u64,
    /// The version of the agreed roster; 0 if there is none.
    pub version: u32,
    /// The standing that the agreed roster gives this node, if there is one.
    pub standing: Option<Standing>,
}

/// A node that counts towards a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterMember {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, if it has been seen since this node started.
    pub name: Option<Arc<str>>,
    /// Whether the node is alive.
    pub is_alive: bool,
    /// Whether the node is ready to hold slots.
    pub is_ready: bool,
}

/// A node's counters since startup, and its current gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryStats {
    /// Number of times that this node became the owner of a slot.
    pub slots_opened: u64,
    /// Attempts to open a slot that were aborted.
    pub slot_opens_aborted: u64,
    /// Epochs that started without the slot's earlier history.
    pub history_resets: u64,
    /// Resets that a quorum has made final.
    pub committed_resets: u64,
    /// Time of the latest committed reset or gap.
    pub last_loss_at: Option<Instant>,
    /// Gaps that were appended here for events that were lost with a branch.
    pub gaps_appended: u64,
    /// Rooms with events that were accepted here without a quorum and are not confirmed yet.
    pub unconfirmed_rooms: u64,
    /// Rooms that this node has a feed of, including those that linger without a subscriber.
    pub room_feeds: u64,
    /// Room feeds that were interrupted.
    pub room_feeds_interrupted: u64,
    /// Emits and record changes from this node that timed out or were rejected.
    pub requests_rejected: u64,
    /// Emits from this node that no slot owner stored in time.
    pub emits_unavailable: u64,
    /// Emits from this node that were refused because the links were too busy.
    pub emits_overloaded: u64,
    /// Emits that this node retries for their senders.
    pub retries: RetryStatus,
    /// Slots whose older events this node is still fetching.
    pub backfilling_slots: u64,
    /// Emits from this node that were acknowledged as quorum-committed.
    pub emits_with_quorum: u64,
    /// Emits from this node that were acknowledged without a quorum.
    pub emits_without_quorum: u64,
    /// Slots that this node currently owns.
    pub owned_slots: u64,
    /// Owned slots that have too few replicas or whose epoch is not quorum-committed.
    pub under_replicated_slots: u64,
    /// Slots that this node is currently opening.
    pub opening_slots: u64,
    /// Slots of the whole cluster whose ownership does not settle.
    pub unsettled_slots: UnsettledSlots,
    /// Time from the first attempt to ownership, for the most recently opened slot.
    pub last_open_duration_ms: u64,
    /// Longest time that opening a slot has taken.
    pub max_open_duration_ms: u64,
    /// Size of the entries that the daemon has not delivered yet.
    pub undelivered_bytes: u64,
    /// Batches of messages to peers that were dropped because a peer did not keep up.
    pub dropped_batches: u64,
    /// Memory of the history, with each shared payload counted once.
    pub allocated_history_bytes: u64,
    /// Size of the history, which counts against its limit.
    pub history_bytes: u64,
    /// Memory of the records of connected clients, which does not.
    pub connected_record_bytes: u64,
    /// The part of `history_bytes` for the records of disconnected clients.
    pub disconnected_record_bytes: u64,
    /// The part of those records that their allowance exempts from the limit.
    pub exempt_record_bytes: u64,
    /// The number of voters, or the configured size if that is larger. 0 before the first tick.
    pub cluster_size: u64,
    /// Size of the changes that wait for the disk.
    pub unwritten_bytes: u64,
    /// Items that were evicted because the history was full.
    pub evictions: Evictions,
}

/// Statistics shared by the driver and the `History` handles.
#[derive(Debug, Default)]
pub(super) struct SharedStats(Mutex<HistoryStats>);

impl SharedStats {
    pub(super) fn lock(&self) -> MutexGuard<'_, HistoryStats> {
        self.0.lock()
    }

    pub(super) fn record_committed_reset(&self) {
        let mut stats = self.lock();
        stats.committed_resets += 1;
        stats.last_loss_at = Some(Instant::now());
    }

    pub(super) fn record_gap(&self) {
        let mut stats = self.lock();
        stats.gaps_appended += 1;
        stats.last_loss_at = Some(Instant::now());
    }
}

/// Tracks which slots this node owns or is opening, based on the core's actions.
#[derive(Debug, Default)]
pub(super) struct OwnershipTracker {
    /// For each owned slot, its number of replicas and whether its epoch is quorum-committed.
    pub(super) owned_slots: BTreeMap<SlotNo, (usize, bool)>,
    /// For each slot being opened, the time of the first attempt and whether an attempt is in
    /// progress.
    opening_slots: BTreeMap<SlotNo, (u64, bool)>,
}

impl OwnershipTracker {
    pub(super) fn record_open_started(&mut self, slot: SlotNo, now_ms: u64) {
        self.opening_slots.entry(slot).or_insert((now_ms, true)).1 = true;
    }

    /// Records that an attempt to open the slot was aborted.
    pub(super) fn record_open_aborted(&mut self, slot: SlotNo, metrics: &SharedStats) {
        metrics.lock().slot_opens_aborted += 1;
        if let Some(opening) = self.opening_slots.get_mut(&slot) {
            opening.1 = false;
        }
    }

    /// Returns the number of attempts in progress.
    pub(super) fn active_open_attempt_count(&self) -> usize {
        self.opening_slots
            .values()
            .filter(|(_, is_active)| *is_active)
            .count()
    }

    /// Stops timing a slot that another node has opened or will open.
    pub(super) fn stop_timing_slot_open(&mut self, slot: SlotNo) {
        self.opening_slots.remove(&slot);
    }

    pub(super) fn record_slot_opened(
        &mut self,
        slot: SlotNo,
        owned: (usize, bool),
        now_ms: u64,
        metrics: &SharedStats,
    ) {
        let mut metrics = metrics.lock();
        metrics.slots_opened += 1;
        if let Some((since_ms, _)) = self.opening_slots.remove(&slot) {
            let took_ms = now_ms.saturating_sub(since_ms);
            metrics.last_open_duration_ms = took_ms;
            metrics.max_open_duration_ms = took_ms.max(metrics.max_open_duration_ms);
        }
        self.owned_slots.insert(slot, owned);
    }

    pub(super) fn record_quorum_lost(&mut self, slot: SlotNo) {
        if let Some((_, quorum_committed)) = self.owned_slots.get_mut(&slot) {
            *quorum_committed = false;
        }
    }

    pub(super) fn record_slot_closed(&mut self, slot: SlotNo) {
        self.owned_slots.remove(&slot);
    }

    /// Updates the ownership gauges. `size` is the number of nodes in the cluster.
    pub(super) fn update_gauges(&self, size: u64, metrics: &mut HistoryStats) {
        let target = size.min(2) as usize;
        let owned = self.owned_slots.values();
        let under =
            owned.filter(|(copies, quorum_committed)| !quorum_committed || *copies < target);
        metrics.cluster_size = size;
        metrics.owned_slots = self.owned_slots.len() as u64;
        metrics.under_replicated_slots = under.count() as u64;
        metrics.opening_slots = self.active_open_attempt_count() as u64;
    }
}
