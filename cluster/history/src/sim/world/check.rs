//! Invariant checks that run after every step.

use std::collections::BTreeMap;

use super::{CheckResult, SLOT_COUNT, World};
use crate::slots::{EpochChain, EpochId, NodeId, Position, SlotMessage, SlotNo};

/// Allowance for the parts of a message that are not chunked: a chain, watermarks, a large record.
const MESSAGE_OVERHEAD_BYTES: usize = 2500;

impl World {
    /// Checks that an outgoing message is small enough, round-trips through the codec, and reports
    /// only durable state.
    pub(super) fn check_send(
        &mut self,
        host: usize,
        slot: SlotNo,
        message: &SlotMessage,
    ) -> CheckResult {
        let bytes = message.encode(slot);
        let max_bytes = self.settings(host).max_chunk_bytes + MESSAGE_OVERHEAD_BYTES;
        if bytes.len() > max_bytes {
            return Err(format!(
                "message of {} bytes is too large: {message:?}",
                bytes.len()
            ));
        }
        if SlotMessage::decode(bytes).as_ref() != Ok(&Some((slot, message.clone()))) {
            return Err(format!("{message:?} does not round-trip through the codec"));
        }
        if let SlotMessage::Sealed { epoch, .. } = message {
            let stored = self.hosts[host].disk.promises[usize::from(slot)].0;
            if stored < *epoch {
                return Err(format!(
                    "1: {epoch:?} is promised, but only {stored:?} is stored"
                ));
            }
        }
        let process = self.hosts[host].process.as_ref();
        let suspect = process.is_some_and(|process| process.core.snapshot(slot).suspect);
        if matches!(message, SlotMessage::ReplicateAck { .. }) && suspect {
            return Err(format!(
                "7: host{host} acknowledges entries of slot {slot} while its log is suspect"
            ));
        }
        Ok(())
    }

    /// Checks that promises never decrease and that no epoch below a promise is adopted.
    pub(super) fn check_promises(&mut self, host: usize) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        for slot in 0..SLOT_COUNT as u8 {
            let promise = process.core.snapshot(slot).promise;
            let before = &mut process.promised[usize::from(slot)];
            if promise < *before {
                return Err(format!(
                    "1: the promise decreased from {before:?} to {promise:?}"
                ));
            }
            let promised = std::mem::replace(before, promise);
            let latest = process.core.snapshot(slot).chain.last_epoch();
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

    pub(super) fn check_opened(
        &mut self,
        host: usize,
        slot: SlotNo,
        epoch: EpochId,
        replica_set: Vec<NodeId>,
        quorum_committed: bool,
    ) -> CheckResult {
        let Some(core) = self.core(host) else {
            return Ok(());
        };
        let (peek, membership) = (core.snapshot(slot), core.membership().clone());
        if peek.chain.last_epoch() != Some(epoch) {
            return Err(format!(
                "{epoch:?} was opened, but is not the last epoch of {:?}",
                peek.chain
            ));
        }
        let oracle = &mut self.oracles[usize::from(slot)];
        let (resets, last) = (oracle.history_resets, oracle.latest_assignment());
        oracle.record_opened(epoch, &peek.chain, quorum_committed)?;
        if quorum_committed {
            oracle.record_assignment(epoch, replica_set);
            self.check_assignment_known(slot)?;
        }
        let Some((last, replica_set)) =
            last.filter(|_| self.oracles[usize::from(slot)].history_resets > resets)
        else {
            return Ok(());
        };
        // A node that stored a later assignment rightly looks for that epoch's replicas, even if
        // the epoch never opened.
        if self.oracles[usize::from(slot)].has_assignment_between(last, epoch) {
            return Ok(());
        }
        // Replicas on removed nodes do not count.
        let is_counted = |node: &NodeId| !self.rates.is_elastic || membership.voters.contains(node);
        let mut replica_set = replica_set.into_iter().filter(is_counted);
        match replica_set.find(|node| self.has_intact_epoch(*node, slot, last)) {
            Some(node) => Err(format!(
                "3: {epoch:?} reset the history although {node:?} has {last:?}"
            )),
            None => Ok(()),
        }
    }

    /// Returns whether a node's log contains the epoch and is not suspect.
    fn has_intact_epoch(&self, node: NodeId, slot: SlotNo, epoch: EpochId) -> bool {
        let host = self
            .hosts
            .iter()
            .find(|host| host.id == node && !host.is_gone);
        host.is_some_and(|host| match &host.process {
            Some(process) => {
                let peek = process.core.snapshot(slot);
                peek.chain.contains_epoch(epoch) && !peek.suspect
            }
            None => {
                let stored = host.disk.load().unwrap_or_default();
                let log = stored.get(usize::from(slot)).map(|stored| &stored.log);
                log.is_some_and(|log| {
                    log.chain.contains_epoch(epoch) && !log.suspect && !host.is_unclean
                })
            }
        })
    }

    /// Invariant 2: once a quorum has stored a higher epoch's assignment, no lower epoch
    /// quorum-commits an entry that the higher one lacks.
    ///
    /// Entries that the higher epoch does have may be committed late, if the follower's
    /// acknowledgement was in flight.
    pub(super) fn check_superseded_commit(&self, slot: SlotNo, position: Position) -> CheckResult {
        let hosts = self.hosts.iter().filter(|host| !host.is_gone);
        let stored = hosts
            .clone()
            .map(|host| &host.disk.promises[usize::from(slot)].1);
        let mut by_epoch = BTreeMap::<EpochId, usize>::new();
        for assignment in stored
            .flatten()
            .filter(|assignment| assignment.epoch > position.epoch)
        {
            *by_epoch.entry(assignment.epoch).or_default() += 1;
        }
        let quorum = hosts.clone().count() / 2 + 1;
        by_epoch.retain(|_, count| *count >= quorum);
        for higher in by_epoch.keys() {
            let cores = hosts.clone().flat_map(|host| &host.process);
            let chains = cores.map(|process| process.core.snapshot(slot).chain);
            let lacks = |chain: EpochChain| {
                let its = chain.epoch_range(*higher, u64::MAX);
                let own = its.and_then(|it| chain.epoch_range(position.epoch, it.0 - 1));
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
