//! The end of a run: stops the faults and checks that the cluster converges.

use super::{CheckResult, FaultProfile, SLOT_COUNT, World};
use crate::sim::convergence::check_converged;
use crate::slots::{EpochChain, Position};

impl World {
    /// Stops injecting faults, restores all links, restarts all hosts and cancels drains without a
    /// handover.
    pub(super) fn stop_faults(&mut self) -> CheckResult {
        self.faults_stopped = true;
        self.blocked_links.clear();
        self.hosts_with_stalled_disk.clear();
        self.gossip_blocked_hosts.clear();
        for host in 0..self.hosts.len() {
            let it = &mut self.hosts[host];
            it.is_disk_hung = false;
            it.disk.fsync_ms = 0;
            it.is_draining = it
                .process
                .as_ref()
                .is_some_and(|it| it.handover_deadline_ms.is_some());
            self.start_host(host)?;
        }
        Ok(())
    }

    /// Checks that each slot has exactly one owner with a quorum-committed epoch and, if possible,
    /// a follower, and that both have finished their backfill.
    pub(super) fn check_cluster_healthy(&self) -> CheckResult {
        let hosts = self.hosts.iter().filter(|host| !host.has_left_permanently);
        let count = hosts.clone().count();
        if !self.blocked_links.is_empty() {
            return Err("links are blocked".into());
        }
        if (0..self.hosts.len()).any(|host| self.remaining_pause_ms(host) > 0) {
            return Err("a process is paused".into());
        }
        self.check_roster_converged()?;
        for slot in 0..SLOT_COUNT as u8 {
            let (mut owners, mut replica_count, mut followed) = (0, 0, None);
            let mut following = Vec::new();
            for host in hosts.clone() {
                let process = host.process.as_ref().ok_or("a host is down")?;
                if !process.slot_protocol.is_absence_settled() {
                    return Err(format!("25: the absence of {:?} is not settled", host.id));
                }
                let peek = process.slot_protocol.replica_snapshot(slot);
                if let Some((epoch, quorum_committed, _)) = peek.owned_epoch {
                    owners += 1;
                    followed = peek.replica_set.get(1).map(|follower| (*follower, epoch));
                    replica_count = peek.replica_set.len();
                    if !quorum_committed {
                        return Err(format!("slot {slot}: {epoch:?} is not quorum-committed"));
                    }
                    if replica_count < 2 && hosts.clone().filter(|it| !it.is_draining).count() > 1 {
                        return Err(format!("slot {slot}: {epoch:?} has no follower"));
                    }
                }
                let holds = peek.owned_epoch.is_some() || peek.followed_epoch.is_some();
                following.extend(peek.followed_epoch.map(|epoch| (host.id, epoch)));
                let lacks = self.fault_profile == FaultProfile::SingleFault
                    && !self.fault_rates.is_aged
                    && peek.complete_above_seq > self.lowest_available_seq(slot, &peek.epoch_chain);
                if holds && (peek.is_backfilling || lacks) {
                    return Err(format!("slot {slot}: {:?} is still backfilling", host.id));
                }
            }
            if followed.is_some_and(|it| !following.contains(&it)) {
                return Err(format!("slot {slot}: {followed:?} does not follow"));
            }
            if owners != 1 || replica_count > count {
                return Err(format!("slot {slot} has {owners} owners"));
            }
        }
        Ok(())
    }

    /// Checks that gossip has reached every node, and that the nodes draw the same conclusions.
    pub(super) fn check_nodes_agree(&self) -> CheckResult {
        self.check_gossip_converged()?;
        let cores = self
            .hosts
            .iter()
            .filter_map(|it| Some((it.id, &it.process.as_ref()?.slot_protocol)));
        check_converged(&cores.collect())
    }

    /// Returns the commit position of a slot's owner.
    pub(super) fn owner_commit_position(&self, slot: u8) -> Option<Position> {
        let processes = self.hosts.iter().flat_map(|host| &host.process);
        let mut open = processes
            .filter_map(|process| process.slot_protocol.replica_snapshot(slot).owned_epoch);
        open.next().map(|(epoch, _, seq)| Position { epoch, seq })
    }

    /// Returns the lowest sequence number above which any node has a branch's entries.
    fn lowest_available_seq(&self, slot: u8, chain: &EpochChain) -> u64 {
        let processes = self.hosts.iter().flat_map(|host| &host.process);
        let peeks = processes.map(|process| process.slot_protocol.replica_snapshot(slot));
        let of_branch = peeks.filter(|peek| {
            peek.epoch_chain
                .last_epoch()
                .is_some_and(|it| chain.contains_epoch(it))
        });
        of_branch
            .map(|peek| peek.complete_above_seq)
            .min()
            .unwrap_or(0)
    }

    /// Invariants 3 and 7: every quorum-committed event is on the surviving branch and readable.
    pub(super) fn check_committed_events_readable(&self) -> CheckResult {
        for slot in 0..SLOT_COUNT as u8 {
            let oracle = &self.slot_oracles[usize::from(slot)];
            if self.fault_profile == FaultProfile::SingleFault
                && oracle.history_reset_count > oracle.partition_reset_count
            {
                return Err(format!("7: the history of slot {slot} was reset"));
            }
            for host in &self.hosts {
                let Some(process) = &host.process else {
                    continue;
                };
                let peek = process.slot_protocol.replica_snapshot(slot);
                let Some((epoch, _, commit)) = peek.owned_epoch else {
                    continue;
                };
                let chain = oracle
                    .epoch_chain(epoch)
                    .ok_or("the owner's epoch is unknown")?;
                let readable = process.slot_protocol.readable_seqs(slot);
                for position in oracle.entry_positions_on_branch(epoch, commit) {
                    let Some(written) = oracle.entry_at(position) else {
                        continue;
                    };
                    let Some(room) = &written.room else {
                        continue;
                    };
                    let trimmed = process
                        .slot_protocol
                        .room_trim_watermark(slot, room)
                        .max(peek.complete_above_seq);
                    let single_fault = self.fault_profile == FaultProfile::SingleFault;
                    let trimmed = if single_fault && !self.fault_rates.is_aged {
                        0
                    } else {
                        trimmed
                    };
                    if position.seq > trimmed && !readable.contains(&position.seq) {
                        return Err(format!(
                            "7: {position:?} is unreadable on {chain:?}, which is complete above \
                             {}",
                            peek.complete_above_seq
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}
