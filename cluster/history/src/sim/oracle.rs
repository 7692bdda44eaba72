//! The test oracle: an independent record of what was written and committed, against which nodes
//! and clients are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use crate::slots::{
    Entry, EntryBody, EpochChain, EpochId, MAX_CHAIN_EPOCHS, NodeId, Position, Room,
};

/// An entry that an owner wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WrittenEntry {
    pub(super) room: Option<Room>,
    pub(super) emit_id: Bytes,
    /// Simulated time of the write.
    pub(super) written_at_ms: u64,
}

/// The oracle's record of one epoch.
#[derive(Clone, Debug)]
struct EpochInfo {
    /// This epoch and its ancestors since the last history reset.
    epoch_chain: EpochChain,
    quorum_committed: bool,
    /// Highest sequence number that the epoch committed.
    commit_seq: u64,
}

/// Ground truth for one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Oracle {
    /// Every entry written, by epoch and sequence number.
    entries: BTreeMap<(EpochId, u64), WrittenEntry>,
    positions_by_emit_id: BTreeMap<(Room, Bytes), Vec<(EpochId, u64)>>,
    opening_node_by_epoch: BTreeMap<EpochId, NodeId>,
    epochs: BTreeMap<EpochId, EpochInfo>,
    /// For each epoch, the sequence number up to which its own entries were committed, by it or by
    /// a later epoch.
    committed_seq_by_epoch: BTreeMap<EpochId, u64>,
    /// Epochs whose assignment at least one node has stored.
    epochs_with_stored_assignment: BTreeSet<EpochId>,
    /// The latest quorum-committed epoch and its replica set.
    latest_assignment: Option<(EpochId, Vec<NodeId>)>,
    /// Number of history resets by quorum-committed epochs.
    pub(super) history_reset_count: u64,
    /// Number of those resets that followed the removal of both replicas in a long partition.
    pub(super) partition_reset_count: u64,
    /// Quorum-committed epochs that a later history reset has discarded.
    lost_epochs: BTreeSet<EpochId>,
}

type CheckResult = Result<(), String>;

impl Oracle {
    /// Checks that an epoch differs from all others of the slot, and from every marker of theirs.
    pub(super) fn record_epoch_open_started(
        &mut self,
        epoch: EpochId,
        node: NodeId,
    ) -> CheckResult {
        let marks =
            |it: EpochId, of: EpochId| it == of.reset_marker() || of.loss_time_ms(it).is_some();
        let opened = &self.opening_node_by_epoch;
        let neighbours = [
            opened.range(..epoch).next_back(),
            opened.range(epoch..).next(),
        ];
        for (&other, _) in neighbours.into_iter().flatten() {
            if marks(epoch.max(other), epoch.min(other)) {
                return Err(format!("1: {epoch:?} or {other:?} looks like a marker"));
            }
        }
        match self.opening_node_by_epoch.insert(epoch, node) {
            Some(other) => Err(format!(
                "1: {epoch:?} was opened by both {other:?} and {node:?}"
            )),
            None => Ok(()),
        }
    }

    /// Forgets the epochs and commits since `snapshot`. Their entries stay known, on no branch.
    pub(super) fn roll_back(&mut self, snapshot: Self) {
        *self = Self {
            entries: std::mem::take(&mut self.entries),
            positions_by_emit_id: std::mem::take(&mut self.positions_by_emit_id),
            ..snapshot
        };
    }

    pub(super) fn node_that_opened_epoch(&self, epoch: EpochId) -> Option<NodeId> {
        self.opening_node_by_epoch.get(&epoch).copied()
    }

    /// Whether an event with this id is on the branch that leads to `head`.
    pub(super) fn is_event_on_branch(&self, room: &Room, id: &Bytes, head: Position) -> bool {
        let written = self.positions_by_emit_id.get(&(room.clone(), id.clone()));
        let mut written = written.into_iter().flatten();
        self.epoch_chain(head.epoch).is_some_and(|chain| {
            written.any(|&(epoch, seq)| chain.contains_position(Position { epoch, seq }, head.seq))
        })
    }

    pub(super) fn latest_assignment(&self) -> Option<(EpochId, Vec<NodeId>)> {
        self.latest_assignment.clone()
    }

    /// Records that a node stores this epoch's assignment.
    pub(super) fn record_assignment_stored(&mut self, epoch: EpochId) {
        self.epochs_with_stored_assignment.insert(epoch);
    }

    pub(super) fn has_assignment_between(&self, low: EpochId, high: EpochId) -> bool {
        let above = (Bound::Excluded(low), Bound::Unbounded);
        self.epochs_with_stored_assignment
            .range(above)
            .next()
            .is_some_and(|epoch| *epoch < high)
    }

    /// Records the replica set of a new quorum-committed epoch.
    pub(super) fn record_assignment(&mut self, epoch: EpochId, replica_set: Vec<NodeId>) {
        if self
            .latest_assignment
            .as_ref()
            .is_none_or(|(last, _)| *last < epoch)
        {
            self.latest_assignment = Some((epoch, replica_set));
        }
    }

    /// Records a stored entry. Checks that no position has two entries and no branch has an id
    /// twice.
    pub(super) fn record_stored_entry(
        &mut self,
        entry: &Entry,
        now_ms: u64,
        id_ttl_ms: Option<u64>,
    ) -> CheckResult {
        let Position { epoch, seq } = entry.position;
        let (room, id) = match &entry.body {
            EntryBody::Event { room, emit_id, .. } => (Some(room.clone()), emit_id.clone()),
            EntryBody::RecoveryRecordChange {
                private_session_id,
                record,
            } => (
                None,
                Bytes::from(format!("{private_session_id:?} {record:?}")),
            ),
        };
        let written_entry = WrittenEntry {
            room: room.clone(),
            emit_id: id.clone(),
            written_at_ms: now_ms,
        };
        if let Some(known) = self.entries.get(&(epoch, seq)) {
            if (&known.room, &known.emit_id) != (&written_entry.room, &written_entry.emit_id) {
                return Err(format!(
                    "1: {epoch:?} {seq} holds both {known:?} and {written_entry:?}"
                ));
            }
            return Ok(());
        }
        self.entries.insert((epoch, seq), written_entry);
        let Some(room) = room else {
            return Ok(());
        };
        let same = self.positions_by_emit_id.entry((room, id)).or_default();
        same.push((epoch, seq));
        if let (Some(id_ttl_ms), Some(info)) = (id_ttl_ms, self.epochs.get(&epoch)) {
            let others = same.iter().filter(|it| **it != (epoch, seq));
            for (other, at) in others {
                let on_branch = info
                    .epoch_chain
                    .epoch_seq_range(*other, seq)
                    .is_some_and(|it| *at <= it.1);
                let age_ms = now_ms - self.entries[&(*other, *at)].written_at_ms;
                if on_branch && age_ms <= id_ttl_ms {
                    return Err(format!("8: {entry:?} duplicates the id at {other:?} {at}"));
                }
            }
        }
        Ok(())
    }

    /// Records that an epoch was opened on this chain.
    pub(super) fn record_opened_epoch(
        &mut self,
        epoch: EpochId,
        chain: &EpochChain,
        quorum_committed: bool,
    ) -> CheckResult {
        let start = chain.0.last().map_or(0, |it| it.1);
        let before = chain.0.iter().rev().nth(1);
        let mut full = match before {
            Some((before, _)) => match self.epochs.get(before) {
                Some(info) => info.epoch_chain.clone(),
                // The previous epoch was never opened and exists only in the chain.
                None => {
                    let mut full = chain.clone();
                    full.0.pop();
                    let first = full.0.first().and_then(|it| self.epochs.get(&it.0));
                    if let Some(first) = first {
                        let mut older = first.epoch_chain.clone();
                        older.0.extend(&full.0[1..]);
                        older
                    } else {
                        full
                    }
                }
            },
            None => EpochChain::default(),
        };
        full.0.push((epoch, start));
        for (own, _) in &full.0 {
            let last = full.epoch_seq_range(*own, start - 1).map_or(0, |it| it.1);
            let committed = self.committed_seq_by_epoch.entry(*own).or_default();
            *committed = last.max(*committed);
        }
        if quorum_committed {
            self.check_no_partial_history_loss(epoch, &full, start - 1)?;
        }
        let info = EpochInfo {
            epoch_chain: full,
            quorum_committed,
            commit_seq: start - 1,
        };
        self.epochs.insert(epoch, info);
        Ok(())
    }

    /// Checks that a quorum-committed epoch has either all earlier quorum-committed entries or
    /// none.
    fn check_no_partial_history_loss(
        &mut self,
        epoch: EpochId,
        chain: &EpochChain,
        end: u64,
    ) -> CheckResult {
        let earlier = self
            .epochs
            .iter()
            .filter(|(other, info)| info.quorum_committed && **other < epoch);
        let earlier: Vec<(EpochId, u64)> =
            earlier.map(|(other, it)| (*other, it.commit_seq)).collect();
        let (lost, known): (Vec<_>, Vec<_>) = earlier
            .into_iter()
            .partition(|(other, _)| self.lost_epochs.contains(other));
        if let Some((other, _)) = lost.iter().find(|(other, _)| chain.contains_epoch(*other)) {
            return Err(format!(
                "3: {epoch:?} continues from {other:?}, which a history reset discarded"
            ));
        }
        // An epoch's commit position also covers the entries of its ancestors.
        let has = |other: EpochId, commit| {
            chain
                .epoch_seq_range(other, end)
                .is_some_and(|it| commit <= it.1)
        };
        if known.iter().all(|(other, commit)| has(*other, *commit)) {
            return Ok(());
        }
        if known.iter().any(|(other, _)| chain.contains_epoch(*other)) {
            return Err(format!(
                "3: {epoch:?} on {chain:?} up to {end} lacks some of {known:?}"
            ));
        }
        self.history_reset_count += 1;
        self.lost_epochs
            .extend(known.iter().map(|(other, _)| *other));
        Ok(())
    }

    pub(super) fn record_commit(
        &mut self,
        position: Position,
        quorum_committed: bool,
    ) -> CheckResult {
        let Position { epoch, seq } = position;
        let Some(info) = self.epochs.get_mut(&epoch) else {
            return Err(format!("4: {epoch:?} commits without being open"));
        };
        // An owner may be demoted, but never gains a quorum within an epoch.
        if quorum_committed && !info.quorum_committed {
            return Err(format!(
                "{epoch:?} quorum-commits, but was opened without a quorum"
            ));
        }
        // The follower may have reported a later commit first.
        info.commit_seq = seq.max(info.commit_seq);
        let committed = self.committed_seq_by_epoch.entry(epoch).or_default();
        *committed = seq.max(*committed);
        if !quorum_committed {
            return Ok(());
        }
        // A paused replica can learn of a commit after the reset that discarded it.
        let successor = self.epoch_that_took_over(position);
        if successor.is_some_and(|it| self.lost_epochs.contains(&it)) {
            return Ok(());
        }
        if self.lost_epochs.contains(&epoch) {
            return Err(format!(
                "3: {epoch:?} quorum-commits {seq} after a history reset"
            ));
        }
        // Later quorum-committed epochs that are already open must contain the entry.
        let later = self.epochs.range(epoch..).skip(1);
        for (other, later) in later.filter(|(_, it)| it.quorum_committed) {
            let start = later
                .epoch_chain
                .epoch_seq_range(*other, u64::MAX)
                .map_or(0, |it| it.0);
            if later
                .epoch_chain
                .epoch_seq_range(epoch, start - 1)
                .is_none_or(|it| it.1 < seq)
            {
                return Err(format!(
                    "3: {epoch:?} quorum-commits {seq} after {other:?} started without it"
                ));
            }
        }
        Ok(())
    }

    /// Returns the first later epoch that quorum-committed an entry by opening with it.
    pub(super) fn epoch_that_took_over(&self, position: Position) -> Option<EpochId> {
        let above = (Bound::Excluded(position.epoch), Bound::Unbounded);
        let (epoch, _) = self.epochs.range(above).find(|(_, it)| {
            it.quorum_committed && it.epoch_chain.contains_position(position, it.commit_seq)
        })?;
        Some(*epoch)
    }

    pub(super) fn is_committed(&self, position: Position) -> bool {
        let up_to = self.committed_seq_by_epoch.get(&position.epoch);
        up_to.is_some_and(|up_to| position.seq <= *up_to)
    }

    /// Returns the position at which an entry was written, if `EpochChain::epoch_for_seq` has named
    /// it by a much later epoch.
    pub(super) fn resolve_old_position(&self, position: Position) -> Position {
        let newest_first = self
            .epoch_chain(position.epoch)
            .into_iter()
            .flat_map(|it| it.0.iter().rev());
        match newest_first
            .enumerate()
            .find(|(_, (_, start))| *start <= position.seq)
        {
            Some((age, &(epoch, _))) if age >= MAX_CHAIN_EPOCHS / 2 => {
                Position { epoch, ..position }
            }
            _ => position,
        }
    }

    pub(super) fn entry_at(&self, position: Position) -> Option<&WrittenEntry> {
        self.entries.get(&(position.epoch, position.seq))
    }

    /// Returns every position that has this id, for failure messages.
    pub(super) fn positions_of_emit_id(&self, id: &Bytes) -> Vec<(EpochId, u64, String)> {
        let found = self
            .entries
            .iter()
            .filter(|(_, written_entry)| written_entry.emit_id == *id);
        let chain = |epoch| format!("{:?}", self.epochs.get(&epoch));
        found
            .map(|((epoch, seq), _)| (*epoch, *seq, chain(*epoch)))
            .collect()
    }

    /// Returns an epoch's full chain since the last history reset.
    pub(super) fn epoch_chain(&self, epoch: EpochId) -> Option<&EpochChain> {
        self.epochs.get(&epoch).map(|info| &info.epoch_chain)
    }

    /// Returns a room's events in `(after, up_to]` on the branch of `up_to`, or `None` if `after`
    /// is not on that branch.
    pub(super) fn events_between(
        &self,
        room: &Room,
        after: Position,
        up_to: Position,
    ) -> Option<Vec<Position>> {
        let chain = self.epoch_chain(up_to.epoch)?;
        if !chain.contains_position(after, up_to.seq) {
            return None;
        }
        let mut found = Vec::new();
        for (epoch, start) in &chain.0 {
            let last = chain.epoch_seq_range(*epoch, up_to.seq)?.1.min(up_to.seq);
            let first = (*start).max(after.seq + 1);
            if first <= last {
                let values = self.entries.range((*epoch, first)..=(*epoch, last));
                let of_room =
                    values.filter(|(_, written_entry)| written_entry.room.as_ref() == Some(room));
                found.extend(of_room.map(|((epoch, seq), _)| Position {
                    epoch: *epoch,
                    seq: *seq,
                }));
            }
        }
        Some(found)
    }

    /// Returns the positions of all entries on an epoch's branch up to a sequence number.
    pub(super) fn entry_positions_on_branch(&self, epoch: EpochId, up_to: u64) -> Vec<Position> {
        let mut found = Vec::new();
        let Some(chain) = self.epoch_chain(epoch) else {
            return found;
        };
        for (epoch, start) in &chain.0 {
            let last = chain.epoch_seq_range(*epoch, up_to).map_or(0, |it| it.1);
            if *start <= last {
                let values = self.entries.range((*epoch, *start)..=(*epoch, last));
                found.extend(values.map(|((epoch, seq), _)| Position {
                    epoch: *epoch,
                    seq: *seq,
                }));
            }
        }
        found
    }
}

#[test]
fn only_entries_that_were_taken_over_may_be_reported_after_a_reset() {
    let [first, second, reset] = [1, 2, 3].map(|counter| EpochId {
        counter,
        random_tiebreaker: 7,
    });
    let mut oracle = Oracle::default();
    for (epoch, chain) in [
        (first, vec![(first, 1)]),
        (second, vec![(first, 1), (second, 57)]),
        (reset, vec![(reset, 80)]),
    ] {
        oracle
            .record_opened_epoch(epoch, &EpochChain(chain), true)
            .unwrap();
    }
    assert_eq!(oracle.history_reset_count, 1);
    let mut commit = |epoch, seq| oracle.record_commit(Position { epoch, seq }, true);
    assert_eq!(commit(first, 56), Ok(()));
    assert!(commit(first, 57).is_err());
    assert!(commit(second, 57).is_err());
}
