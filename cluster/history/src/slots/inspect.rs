//! Test-only access to the core's internal state, for the simulation and unit tests.

use std::collections::BTreeSet;

use super::replica::ReplicaRole;
use super::{
    Action, AgreedRoster, ClusterView, Entry, EntryBody, EpochChain, EpochId, Membership, NodeId,
    Room, RosterId, SlotMessage, SlotNo, SlotProtocol,
};

/// A copy of the internal state of one slot on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaSnapshot {
    pub(crate) promised_epoch: EpochId,
    pub(crate) epoch_chain: EpochChain,
    pub(crate) complete_above_seq: u64,
    pub(crate) owned_epoch: Option<(EpochId, bool, u64)>,
    pub(crate) replica_set: Vec<NodeId>,
    pub(crate) followed_epoch: Option<EpochId>,
    pub(crate) is_backfilling: bool,
}

impl Entry {
    /// Returns whether this is an event of `room`.
    pub(crate) fn is_in_room(&self, room: &Room) -> bool {
        matches!(&self.body, EntryBody::Event { room: of, .. } if of == room)
    }
}

impl Membership {
    /// Returns the membership of a node that has run without a cluster.
    pub(crate) fn standalone(id: NodeId) -> Self {
        Self {
            voters: [id].into(),
            ..Self::default()
        }
    }

    /// Returns the membership of nodes 1 to `count` as the voters of version 1.
    pub(crate) fn founded(count: u64) -> Self {
        let roster = AgreedRoster {
            id: RosterId {
                random_cluster_id: 1,
                version: 1,
            },
            voters: (1..=count).map(NodeId).collect(),
            ..AgreedRoster::default()
        };
        Self {
            voters: roster.voters.clone(),
            agreed_roster: Some(roster),
            ..Self::default()
        }
    }
}

impl ClusterView {
    /// Gives all live nodes this roster.
    pub(crate) fn with_roster(mut self, roster: RosterId) -> Self {
        for node in &self.live_nodes {
            self.roster_by_node.insert(*node, roster);
        }
        self
    }

    /// Returns a view in which all given nodes are alive, ready, and in their first boot.
    pub(crate) fn with_all_nodes_ready(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let all: BTreeSet<NodeId> = nodes.into_iter().collect();
        Self {
            boot_number_by_node: all.iter().map(|id| (*id, 1)).collect(),
            ready_nodes: all.clone(),
            live_nodes: all,
            ..Self::default()
        }
    }
}

impl SlotProtocol {
    /// Asserts that a tick of an idle node produced no urgent action.
    pub(super) fn assert_no_urgent_actions(&self, was_idle: bool, before: usize) {
        let can_wait = |action: &Action| match action {
            Action::StoreLogWrites { .. } | Action::LogCommitted { .. } => true,
            Action::SendMessage { message, .. } => matches!(
                message,
                SlotMessage::FeedHeartbeat { .. }
                    | SlotMessage::OwnerHeartbeat { .. }
                    | SlotMessage::Ping { .. }
                    | SlotMessage::BackfillRequest { up_to_seq: 0, .. }
                    | SlotMessage::ReplicateEntries { .. }
                    | SlotMessage::RosterAnnouncement { .. }
            ),
            _ => false,
        };
        let urgent = self.node_context.queued_actions[before..]
            .iter()
            .find(|it| !can_wait(it));
        assert!(
            !was_idle || urgent.is_none(),
            "an idle tick produced an urgent action: {urgent:?}"
        );
    }

    pub(crate) fn replica_snapshot(&self, slot: SlotNo) -> ReplicaSnapshot {
        let replica = &self.replicas[usize::from(slot)];
        let mut snapshot = ReplicaSnapshot {
            promised_epoch: replica.promised_epoch,
            epoch_chain: replica.log.epoch_chain.clone(),
            complete_above_seq: replica.log.complete_above_seq,
            is_backfilling: replica.backfill.is_some(),
            ..ReplicaSnapshot::default()
        };
        match &replica.role {
            ReplicaRole::Owner(owner_state) => {
                snapshot.owned_epoch = Some((
                    owner_state.epoch,
                    owner_state.quorum_committed,
                    owner_state.commit_seq,
                ));
                snapshot.replica_set.clone_from(&owner_state.replica_set);
            }
            ReplicaRole::Following(epoch) => snapshot.followed_epoch = Some(*epoch),
            _ => {}
        }
        snapshot
    }

    /// Returns whether a request, handover, write or subscription is pending.
    pub(crate) fn has_pending_work(&self) -> bool {
        !self.has_no_pending_work()
    }

    pub(crate) fn cluster_view(&self) -> &ClusterView {
        &self.node_context.cluster_view
    }

    pub(crate) fn overdue_voters(&self) -> &BTreeSet<NodeId> {
        &self.node_context.overdue_voters
    }

    /// Starts opening a slot immediately.
    pub(crate) fn start_opening_slot(&mut self, slot: SlotNo) {
        self.slots_to_flush.insert(slot);
        self.replicas[usize::from(slot)].start_opening_epoch(&mut self.node_context);
    }

    /// Returns all state that determines a slot's future behaviour, apart from its feeds, for
    /// deduplicating search states.
    pub(crate) fn state_fingerprint(&self, slot: SlotNo) -> impl std::hash::Hash {
        let replica = &self.replicas[usize::from(slot)];
        let log = &replica.log;
        let entries: Vec<_> = log
            .entries_in_range(0, u64::MAX)
            .map(|entry| entry.position)
            .collect();
        let promises = (replica.promised_epoch, replica.epoch_promised_this_boot);
        let text = format!(
            "{:?} {:?} {:?} {:?}",
            replica.replica_assignment,
            replica.role,
            self.node_context.cluster_view.live_nodes,
            log.epoch_chain
        );
        (
            promises,
            text,
            entries,
            (
                log.end_seq,
                log.complete_above_seq,
                replica.max_epoch_counter,
            ),
        )
    }

    /// Returns the sequence numbers of all entries in the complete part of the log.
    pub(crate) fn readable_seqs(&self, slot: SlotNo) -> Vec<u64> {
        let log = &self.replicas[usize::from(slot)].log;
        let entries = log.entries.range(log.complete_above_seq, u64::MAX);
        entries.map(|(seq, _)| seq).collect()
    }

    /// Returns the positions of a room's events that have a payload, except an owner's uncommitted ones.
    pub(crate) fn servable_events(&self, slot: SlotNo, room: &super::Room) -> Vec<super::Position> {
        let owned = self.replica_snapshot(slot).owned_epoch;
        let log = &self.replicas[usize::from(slot)].log;
        let events = log.read_room(room, 0, owned.map_or(u64::MAX, |(.., commit)| commit));
        events.map(|(seq, row)| row.to_stub(seq).position).collect()
    }

    /// Returns the positions of a room's events as a reader gets them from the owner, page by page.
    pub(crate) fn read_all_pages(
        &self,
        slot: SlotNo,
        room: &super::Room,
    ) -> Result<Vec<super::Position>, super::SlotResponse> {
        let (replica, mut positions) = (&self.replicas[usize::from(slot)], Vec::new());
        loop {
            match replica.read_room(room, positions.last().copied(), 2, &self.node_context) {
                super::SlotResponse::Entries { entries, .. } if entries.is_empty() => {
                    return Ok(positions);
                }
                super::SlotResponse::Entries { entries, .. } => {
                    positions.extend(entries.iter().map(|it| it.position))
                }
                other => return Err(other),
            }
        }
    }

    /// Returns whether the owner proves to a reader that a room has had no events but those it serves.
    pub(crate) fn proves_room_complete(&self, slot: SlotNo, room: &Room) -> bool {
        let replica = &self.replicas[usize::from(slot)];
        let epoch = replica.owned_epoch().unwrap_or_default();
        let start = [(room.clone(), super::Position { epoch, seq: 0 })];
        let response = replica.read_missed_entries(&start, &[], None, &self.node_context);
        matches!(response, super::SlotResponse::Entries { .. })
    }

    pub(crate) fn room_trim_watermark(&self, slot: SlotNo, room: &super::Room) -> u64 {
        let log = &self.replicas[usize::from(slot)].log;
        log.trim_watermarks.get(room)
    }

    pub(crate) fn recovery_records(
        &self,
        slot: SlotNo,
    ) -> Vec<(super::PrivateSessionId, super::RecoveryRecord)> {
        let log = &self.replicas[usize::from(slot)].log;
        let records = &log.recovery_records;
        records
            .clients()
            .filter_map(|(pid, _)| Some((pid.to_vec().into(), records.get(pid)?.record)))
            .collect()
    }
}
