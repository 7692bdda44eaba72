//! Invariant checks that run after every step.

use std::collections::BTreeMap;

use super::{CheckResult, SLOT_COUNT, World};
use crate::slots::{EpochChain, EpochId, MAX_CHAIN_EPOCHS, NodeId, Position, SlotMessage, SlotNo};

/// Allowance for the parts of a message that are not chunked: a chain, watermarks, a large record.
const MESSAGE_OVERHEAD_BYTES: usize = 2500;
const FULL_CHAIN_BYTES: usize = MAX_CHAIN_EPOCHS * size_of::<(EpochId, u64)>();

impl World {
    /// Checks that an outgoing message is small enough, round-trips through the codec, and reports
    /// only durable state.
    pub(super) fn check_outgoing_message(
        &mut self,
        host: usize,
        slot: SlotNo,
        message: &SlotMessage,
    ) -> CheckResult {
        let bytes = message.encode(slot);
        let max_bytes = self.slot_settings(host).max_chunk_bytes
            + MESSAGE_OVERHEAD_BYTES
            + usize::from(self.fault_rates.is_aged) * FULL_CHAIN_BYTES;
        if bytes.len() > max_bytes {
            return Err(format!(
                "message of {} bytes is too large: {message:?}",
                bytes.len()
            ));
        }
        if SlotMessage::decode(bytes).as_ref() != Ok(&Some((slot, message.clone()))) {
            return Err(format!("{message:?} does not round-trip through the codec"));
        }
        if let SlotMessage::SealLogAck { epoch, .. } = message {
            let stored = self.hosts[host].disk.epoch_promises[usize::from(slot)].0;
            if stored < *epoch {
                return Err(format!(
                    "1: {epoch:?} is promised, but only {stored:?} is stored"
                ));
            }
        }
        Ok(())
    }

    /// Checks that promises never decrease and that no epoch below a promise is adopted.
    pub(super) fn check_promises_never_decrease(&mut self, host: usize) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        for slot in 0..SLOT_COUNT as u8 {
            let promise = process.slot_protocol.replica_snapshot(slot).promised_epoch;
            let before = &mut process.highest_promised_epochs[usize::from(slot)];
            if promise < *before {
                return Err(format!(
                    "1: the promise decreased from {before:?} to {promise:?}"
                ));
            }
            let promised = std::mem::replace(before, promise);
            let latest = process
                .slot_protocol
                .replica_snapshot(slot)
                .epoch_chain
                .last_epoch();
            let before = &mut process.latest_epochs[usize::from(slot)];
            if *before != latest && latest.is_some_and(|latest| latest < promised) {
                return Err(format!(
                    "1: {latest:?} was adopted after {promised:?} was promised"
                ));
            }
            *before = latest;
        }
        Ok(())
    }

    pub(super) fn check_opened_epoch(
        &mut self,
        host: usize,
        slot: SlotNo,
        epoch: EpochId,
        replica_set: Vec<NodeId>,
        quorum_committed: bool,
    ) -> CheckResult {
        let Some(core) = self.slot_protocol_mut(host) else {
            return Ok(());
        };
        let (peek, membership) = (core.replica_snapshot(slot), core.membership().clone());
        if peek.epoch_chain.last_epoch() != Some(epoch) {
            return Err(format!(
                "{epoch:?} was opened, but is not the last epoch of {:?}",
                peek.epoch_chain
            ));
        }
        self.check_epoch_has_kept_events(host, slot, &peek.epoch_chain, quorum_committed)?;
        let quorum_committed = quorum_committed && self.lineages.is_none();
        let oracle = &mut self.slot_oracles[usize::from(slot)];
        let (resets, last) = (oracle.history_reset_count, oracle.latest_assignment());
        oracle.record_opened_epoch(epoch, &peek.epoch_chain, quorum_committed)?;
        if quorum_committed {
            oracle.record_assignment(epoch, replica_set);
            self.check_majority_knows_assignment(slot)?;
        }
        let Some((last, replica_set)) =
            last.filter(|_| self.slot_oracles[usize::from(slot)].history_reset_count > resets)
        else {
            return Ok(());
        };
        // Rule *remove*: a partition beyond the timeout is a failure of each node it cuts off.
        let is_lost =
            |node| self.minority_nodes.contains(node) && !membership.voters.contains(node);
        if self.fault_rates.link_outage_ms > self.fault_rates.remove_dead_voter_after_ms
            && replica_set.iter().all(is_lost)
        {
            self.slot_oracles[usize::from(slot)].partition_reset_count += 1;
        }
        // A node that stored a later assignment rightly looks for that epoch's replicas, even if
        // the epoch never opened.
        if self.slot_oracles[usize::from(slot)].has_assignment_between(last, epoch) {
            return Ok(());
        }
        // Replicas on removed nodes do not count, nor those that were overdue during the failover.
        let is_overdue = |node: &NodeId| {
            self.overdue_at_ms_by_node
                .get(node)
                .is_some_and(|ms| self.now_ms < ms + 6000)
        };
        let is_counted = |node: &NodeId| membership.voters.contains(node) && !is_overdue(node);
        let mut replica_set = replica_set.into_iter().filter(is_counted);
        match replica_set.find(|node| self.has_intact_log_for_epoch(*node, slot, last)) {
            Some(node) => Err(format!(
                "3: {epoch:?} reset the history although {node:?} has {last:?}"
            )),
            None => Ok(()),
        }
    }

    /// Returns whether a node's log contains the epoch and is not suspect.
    fn has_intact_log_for_epoch(&self, node: NodeId, slot: SlotNo, epoch: EpochId) -> bool {
        let host = self
            .hosts
            .iter()
            .find(|host| host.id == node && !host.has_left_permanently);
        host.is_some_and(|host| match &host.process {
            Some(process) => {
                let peek = process.slot_protocol.replica_snapshot(slot);
                peek.epoch_chain.contains_epoch(epoch)
            }
            None => {
                let stored = host.disk.load().unwrap_or_default();
                let log = stored.get(usize::from(slot)).map(|stored| &stored.log);
                log.is_some_and(|log| {
                    log.epoch_chain.contains_epoch(epoch) && !host.had_unclean_shutdown
                })
            }
        })
    }

    /// Invariant 2: once a quorum has stored a higher epoch's assignment, no lower epoch
    /// quorum-commits an entry that the higher one lacks.
    ///
    /// Entries that the higher epoch does have may be committed late, if the follower's
    /// acknowledgement was in flight. Epochs after that one may lack them, through a reset.
    pub(super) fn check_no_commit_in_stale_epoch(
        &self,
        slot: SlotNo,
        position: Position,
    ) -> CheckResult {
        let hosts = self.hosts_still_in_cluster();
        let voters = match self.agreed_rosters.values().next_back() {
            Some(roster) => roster.voters.clone(),
            None => hosts.clone().map(|host| host.id).collect(),
        };
        // The first host with an id is the original; a clone does not vote.
        let stored = voters
            .iter()
            .filter_map(|id| hosts.clone().find(|host| host.id == *id))
            .map(|host| &host.disk.epoch_promises[usize::from(slot)].1);
        let mut by_epoch = BTreeMap::<EpochId, usize>::new();
        for assignment in stored
            .flatten()
            .filter(|assignment| assignment.epoch > position.epoch)
        {
            *by_epoch.entry(assignment.epoch).or_default() += 1;
        }
        let quorum = voters.len() / 2 + 1;
        let successor = self.slot_oracles[usize::from(slot)].epoch_that_took_over(position);
        by_epoch.retain(|epoch, count| *count >= quorum && successor.is_none_or(|it| *epoch <= it));
        for higher in by_epoch.keys() {
            let cores = hosts.clone().flat_map(|host| &host.process);
            let chains =
                cores.map(|process| process.slot_protocol.replica_snapshot(slot).epoch_chain);
            let lacks = |chain: EpochChain| {
                let its = chain.epoch_seq_range(*higher, u64::MAX);
                let own = its.and_then(|it| chain.epoch_seq_range(position.epoch, it.0 - 1));
                its.is_some() && own.is_none_or(|own| own.1 < position.seq)
            };
            if chains.into_iter().any(lacks) {
                return Err(format!(
                    "2: {position:?} is quorum-committed after a quorum stored {by_epoch:?}"
                ));
            }
        }
        Ok(())
    }
}
