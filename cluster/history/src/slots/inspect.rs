//! Test-only access to the core's internal state, for the simulation and unit tests.

use std::collections::BTreeSet;

use super::replica::Role;
use super::{Action, ClusterView, EpochChain, EpochId, NodeId, SlotMessage, SlotNo, Slots};

/// A copy of the internal state of one slot on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaSnapshot {
    pub(crate) promise: EpochId,
    pub(crate) chain: EpochChain,
    pub(crate) complete_above: u64,
    pub(crate) suspect: bool,
    pub(crate) owned_epoch: Option<(EpochId, bool, u64)>,
    pub(crate) replica_set: Vec<NodeId>,
    pub(crate) following: Option<EpochId>,
    pub(crate) is_backfilling: bool,
    pub(crate) cluster_size: u64,
}

impl ClusterView {
    /// Returns a view in which all given nodes are alive, ready, and in their first boot.
    pub(crate) fn all_ready(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let all: BTreeSet<NodeId> = nodes.into_iter().collect();
        Self {
            boots: all.iter().map(|id| (*id, 1)).collect(),
            ready: all.clone(),
            early_notify_peers: all.clone(),
            alive: all,
            ..Self::default()
        }
    }
}

impl Slots {
    /// Asserts that a tick of an idle node produced no urgent action.
    pub(super) fn assert_idle_tick(&self, was_idle: bool, before: usize) {
        let can_wait = |action: &Action| match action {
            Action::StoreLog { .. } | Action::Committed { .. } => true,
            Action::Send { message, .. } => matches!(
                message,
                SlotMessage::FeedHeartbeat { .. }
                    | SlotMessage::OwnerHeartbeat { .. }
                    | SlotMessage::Replicate { .. }
                    | SlotMessage::Roster { .. }
            ),
            _ => false,
        };
        let urgent = self.context.actions[before..]
            .iter()
            .find(|it| !can_wait(it));
        assert!(
            !was_idle || urgent.is_none(),
            "an idle tick produced an urgent action: {urgent:?}"
        );
    }

    pub(crate) fn snapshot(&self, slot: SlotNo) -> ReplicaSnapshot {
        let replica = &self.replicas[usize::from(slot)];
        let mut snapshot = ReplicaSnapshot {
            promise: replica.promise,
            chain: replica.log.chain.clone(),
            complete_above: replica.log.complete_above,
            suspect: replica.suspect,
            is_backfilling: replica.backfill.is_some(),
            ..ReplicaSnapshot::default()
        };
        match &replica.role {
            Role::Owner(owner_state) => {
                snapshot.owned_epoch = Some((
                    owner_state.epoch,
                    owner_state.quorum_committed,
                    owner_state.commit_seq,
                ));
                snapshot.replica_set.clone_from(&owner_state.replica_set);
                snapshot.cluster_size = owner_state.cluster_size;
            }
            Role::Following(epoch) => snapshot.following = Some(*epoch),
            _ => {}
        }
        snapshot
    }

    /// Starts opening a slot immediately.
    pub(crate) fn open_now(&mut self, slot: SlotNo) {
        self.dirty_slots.insert(slot);
        self.replicas[usize::from(slot)].start_open(&mut self.context);
    }

    /// Returns all state that determines a slot's future behaviour, apart from its feeds, for
    /// deduplicating search states.
    pub(crate) fn fingerprint(&self, slot: SlotNo) -> impl std::hash::Hash {
        let replica = &self.replicas[usize::from(slot)];
        let log = &replica.log;
        let entries: Vec<_> = log.entries.values().map(|entry| entry.position).collect();
        let promises = (replica.promise, replica.sealed_epoch, replica.suspect);
        let text = format!(
            "{:?} {:?} {:?} {:?}",
            replica.assignment, replica.role, self.context.view.alive, log.chain
        );
        (
            promises,
            text,
            entries,
            (log.end_seq, log.complete_above, replica.max_epoch_counter),
        )
    }

    /// Returns the sequence numbers of all entries in the complete part of the log.
    pub(crate) fn readable_seqs(&self, slot: SlotNo) -> Vec<u64> {
        let log = &self.replicas[usize::from(slot)].log;
        let entries = log
            .entries
            .iter()
            .filter(|(seq, _)| **seq > log.complete_above);
        entries.map(|(seq, _)| *seq).collect()
    }

    pub(crate) fn trim_watermark(&self, slot: SlotNo, room: &super::Room) -> u64 {
        let log = &self.replicas[usize::from(slot)].log;
        log.trim_watermarks.get(room).copied().unwrap_or(0)
    }

    pub(crate) fn records(&self, slot: SlotNo) -> Vec<(super::Pid, super::RecoveryRecord)> {
        let log = &self.replicas[usize::from(slot)].log;
        let records = log.records.iter();
        records
            .map(|(pid, stored)| (pid.clone(), stored.record.clone()))
            .collect()
    }
}
