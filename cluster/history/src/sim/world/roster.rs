//! Checks of roster changes, and of events that were accepted without a quorum.

use std::collections::BTreeSet;

use super::host::Emit;
use super::{CheckResult, SLOT_COUNT, World};
use crate::slots::{AgreedRoster, NodeId, Position, SlotNo};

impl World {
    /// Invariant 12: each version has one roster, which differs from its predecessor by at most one
    /// voter, and only a handover takes it below the configured size.
    pub(super) fn check_roster_change_is_valid(&mut self, roster: &AgreedRoster) -> CheckResult {
        let version = roster.id.version;
        if let Some(known) = self.agreed_rosters.get(&version) {
            return match known == roster {
                true => Ok(()),
                false => Err(format!("12: {known:?} and {roster:?} were agreed")),
            };
        }
        if let Some(before) = self.agreed_rosters.get(&(version - 1)) {
            let changed = &(&before.voters ^ &roster.voters) - &self.forgotten_nodes;
            let has_shrunk = changed.iter().any(|node| before.voters.contains(node));
            if changed.len() > 1
                || (has_shrunk
                    && roster.voters.len() < self.hosts[0].cluster_size
                    && !self.has_had_handover)
            {
                return Err(format!(
                    "12: {roster:?} is not a valid successor of {before:?}"
                ));
            }
            let is_absent = |node: &NodeId| {
                let host = self.hosts_still_in_cluster().find(|host| host.id == *node);
                host.is_none_or(|host| !host.is_draining)
            };
            self.membership_stats.removed_dead +=
                u64::from(has_shrunk && changed.iter().all(is_absent));
        }
        self.membership_stats.rosters_agreed += 1;
        self.agreed_rosters.insert(version, roster.clone());
        (0..SLOT_COUNT as SlotNo).try_for_each(|slot| self.check_majority_knows_assignment(slot))
    }

    /// Invariant 13: every majority of the latest roster includes a voter that has stored the
    /// latest quorum-committed assignment.
    pub(super) fn check_majority_knows_assignment(&self, slot: SlotNo) -> CheckResult {
        let assignment = self.slot_oracles[usize::from(slot)].latest_assignment();
        let (Some((epoch, _)), Some(roster)) =
            (assignment, self.agreed_rosters.values().next_back())
        else {
            return Ok(());
        };
        // The first host with an id is the original; a clone does not vote.
        let original = |id: &NodeId| self.hosts_still_in_cluster().find(|host| host.id == *id);
        let unaware = roster.voters.iter().filter_map(original).filter(|host| {
            let record = host.disk.epoch_promises[usize::from(slot)].1.as_ref();
            record.is_none_or(|assignment| assignment.epoch < epoch)
        });
        let unaware: Vec<NodeId> = unaware.map(|host| host.id).collect();
        match unaware.len() > roster.voters.len() / 2 {
            true => Err(format!("13: {unaware:?} of {roster:?} lack {epoch:?}")),
            false => Ok(()),
        }
    }

    /// Invariant 14: all nodes are voters of the same roster, and no departed node is still a voter
    /// unnecessarily.
    pub(super) fn check_roster_converged(&self) -> CheckResult {
        let ids: BTreeSet<NodeId> = self.hosts_still_in_cluster().map(|host| host.id).collect();
        if self.has_duplicate_node_id() {
            return Err("14: two hosts have the same id".into());
        }
        let latest = self.agreed_rosters.values().next_back();
        for host in self.hosts_still_in_cluster() {
            let process = host.process.as_ref().ok_or("a host is down")?;
            let membership = process.slot_protocol.membership();
            let is_latest = membership.agreed_roster.as_ref() == latest;
            let is_agreed = latest.is_some_and(|it| it.voters == ids);
            if membership.voters != ids || !is_latest || !is_agreed || host.is_draining {
                return Err(format!(
                    "14: {:?} has {membership:?}, but the running nodes are {ids:?}",
                    host.id
                ));
            }
            if process.slot_protocol.unconfirmed_room_count() > 0 {
                return Err(format!("11: {:?} has unconfirmed events", host.id));
            }
        }
        Ok(())
    }

    /// Invariant 11: an event that was acknowledged is on the surviving branch, or
    /// every client that was in its room at the time has since been sent `recovered: false`.
    ///
    /// Invariant 6 cannot detect such a loss, as it compares clients with the surviving branch
    /// only.
    pub(super) fn check_lost_events_reported(&self) -> CheckResult {
        for (Emit { slot, room, id }, position, quorum_committed) in &self.acknowledged_emits {
            let oracle = &self.slot_oracles[usize::from(*slot)];
            let head = self
                .owner_commit_position(*slot)
                .ok_or("a slot has no owner")?;
            let written_ms = oracle
                .entry_at(*position)
                .map_or(0, |written| written.written_at_ms);
            // A loss cannot be reported if the only node that knew of the event has lost its
            // writes.
            let lost_ms = oracle
                .node_that_opened_epoch(position.epoch)
                .and_then(|it| self.last_write_loss_ms_by_node.get(&it));
            if oracle.is_event_on_branch(room, id, head)
                || (!quorum_committed && lost_ms.is_some_and(|ms| *ms >= written_ms))
            {
                continue;
            }
            for (index, client) in self.clients.iter().enumerate() {
                let is_affected = |start: &Position| {
                    let joined_ms = self.room_joined_at_ms.get(&(index, room.clone(), *start));
                    joined_ms.is_some_and(|ms| *ms < written_ms)
                        && !client.left_rooms.contains(&(room.clone(), *start))
                };
                if client.rooms.get(room).is_some_and(is_affected) {
                    return Err(format!(
                        "11: {id:?} at {position:?} is lost, and client {index} was not notified"
                    ));
                }
            }
        }
        Ok(())
    }
}
