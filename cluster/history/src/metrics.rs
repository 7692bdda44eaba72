//! Status and metrics of recoverable rooms.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use crate::slots::OwnedSlotStatus;
use crate::slots::{EpochId, NodeId, SlotNo};

/// A slot, as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotStatus {
    /// Which.
    pub slot: SlotNo,
    /// Whoever is taken for the owner: its id, and its name if it is there.
    pub owner: Option<(NodeId, Option<Arc<str>>)>,
    /// Since which epoch.
    pub epoch: Option<EpochId>,
    /// What the owner knows of it, if that is this node.
    pub owned: Option<OwnedSlotStatus>,
    /// Bytes of memory that this node's copy of its log takes, as the limit for all slots counts them.
    pub memory_bytes: u64,
}

/// The nodes that the cluster is taken to have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RosterStatus {
    /// All that count towards a quorum.
    pub nodes: Vec<RosterMember>,
    /// How many the cluster has: these, or as many as are configured.
    pub cluster_size: u64,
    /// How many of them must know who holds a slot.
    pub quorum: u64,
    /// The version of the agreed roster; 0 while the roster is provisional.
    pub version: u32,
}

/// A node that is counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterMember {
    /// Its id.
    pub id: NodeId,
    /// Its name, if it was there since this node's start.
    pub name: Option<Arc<str>>,
    /// Whether it is there.
    pub alive: bool,
    /// Whether it is to hold slots.
    pub ready: bool,
}

/// Figures of a node since its start, and as of now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryStats {
    /// Slots that were opened here.
    pub slots_opened: u64,
    /// Attempts that came to nothing.
    pub opens_aborted: u64,
    /// Epochs that began without anything from before.
    pub history_resets: u64,
    /// Gaps that were appended here for events that were lost with a branch.
    pub gaps: u64,
    /// Rooms with events that were accepted here without a quorum and are not confirmed yet.
    pub unconfirmed_rooms: u64,
    /// Rooms whose listeners were cut off.
    pub rooms_interrupted: u64,
    /// Emits and changes of records, made here, that nobody did in time, or that were turned away.
    pub requests_rejected: u64,
    /// Emits of this node that were answered as kept.
    pub emits_with_quorum: u64,
    /// Emits of this node that were answered as not kept.
    pub emits_without_quorum: u64,
    /// Slots that this node owns now.
    pub owned_slots: u64,
    /// Those of them with fewer copies than there should be, or of which no quorum knows.
    pub under_replicated_slots: u64,
    /// Slots that this node is opening now.
    pub opening_slots: u64,
    /// How long it took to own the latest slot, milliseconds since the first attempt.
    pub last_open_duration_ms: u64,
    /// The longest that it ever took.
    pub max_open_duration_ms: u64,
    /// Bytes of entries that the program has not delivered yet.
    pub undelivered_bytes: u64,
    /// Messages of peers that were dropped as this node's disk did not keep up.
    pub dropped_messages: u64,
}

/// Figures that the driver and handles add to.
#[derive(Debug, Default)]
pub(super) struct Metrics(Mutex<HistoryStats>);

impl Metrics {
    pub(super) fn lock(&self) -> MutexGuard<'_, HistoryStats> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Which slots this node owns or is opening, as the core's actions say.
#[derive(Debug, Default)]
pub(super) struct OwnershipTracker {
    /// How many copies there are, and whether a quorum knows of them.
    pub(super) owned: BTreeMap<SlotNo, (usize, bool)>,
    /// Since when, and whether an attempt is under way.
    opening: BTreeMap<SlotNo, (u64, bool)>,
}

impl OwnershipTracker {
    pub(super) fn record_opening(&mut self, slot: SlotNo, now_ms: u64) {
        self.opening.entry(slot).or_insert((now_ms, true)).1 = true;
    }

    /// The attempt came to nothing.
    pub(super) fn record_aborted(&mut self, slot: SlotNo, metrics: &Metrics) {
        metrics.lock().opens_aborted += 1;
        if let Some(opening) = self.opening.get_mut(&slot) {
            opening.1 = false;
        }
    }

    /// Attempts under way.
    pub(super) fn active_attempts(&self) -> usize {
        self.opening
            .values()
            .filter(|(_, is_active)| *is_active)
            .count()
    }

    /// Another node has opened it, or will.
    pub(super) fn cancel_opening(&mut self, slot: SlotNo) {
        self.opening.remove(&slot);
    }

    pub(super) fn record_opened(
        &mut self,
        slot: SlotNo,
        owned: (usize, bool),
        now_ms: u64,
        metrics: &Metrics,
    ) {
        let mut metrics = metrics.lock();
        metrics.slots_opened += 1;
        if let Some((since_ms, _)) = self.opening.remove(&slot) {
            let took_ms = now_ms.saturating_sub(since_ms);
            metrics.last_open_duration_ms = took_ms;
            metrics.max_open_duration_ms = took_ms.max(metrics.max_open_duration_ms);
        }
        self.owned.insert(slot, owned);
    }

    pub(super) fn record_demoted(&mut self, slot: SlotNo) {
        if let Some((_, quorum_committed)) = self.owned.get_mut(&slot) {
            *quorum_committed = false;
        }
    }

    pub(super) fn record_closed(&mut self, slot: SlotNo) {
        self.owned.remove(&slot);
    }

    /// Brings the gauges up to date; `size` is how many nodes the cluster has.
    pub(super) fn update_gauges(&self, size: u64, metrics: &mut HistoryStats) {
        let target = size.min(2) as usize;
        let owned = self.owned.values();
        let under =
            owned.filter(|(copies, quorum_committed)| !quorum_committed || *copies < target);
        metrics.owned_slots = self.owned.len() as u64;
        metrics.under_replicated_slots = under.count() as u64;
        metrics.opening_slots = self.active_attempts() as u64;
    }
}
