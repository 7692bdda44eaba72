//! Checks of the invariants after every step.

use std::collections::BTreeMap;

use super::{CheckResult, SLOT_COUNT, World};
use crate::slots::{EpochChain, EpochId, NodeId, Position, SlotMessage, SlotNo};

/// What a message may have beside what is cut to size: a chain, marks, a large record.
const MESSAGE_OVERHEAD_BYTES: usize = 2500;

impl World {
    /// What others are told must be so, and stay so.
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
                "{} bytes are too many for {message:?}",
                bytes.len()
            ));
        }
        if SlotMessage::decode(bytes).as_ref() != Ok(&Some((slot, message.clone()))) {
            return Err(format!("{message:?} cannot be read"));
        }
        if let SlotMessage::Sealed { epoch, .. } = message {
            let stored = self.hosts[host].disk.promises[usize::from(slot)].0;
            if stored < *epoch {
                return Err(format!("1: {epoch:?} is promised, {stored:?} is stored"));
            }
        }
        let process = self.hosts[host].process.as_ref();
        let suspect = process.is_some_and(|process| process.core.snapshot(slot).suspect);
        if matches!(message, SlotMessage::ReplicateAck { .. }) && suspect {
            return Err(format!(
                "7: host{host} copies for slot {slot}, and is suspect"
            ));
        }
        Ok(())
    }

    /// A promise never falls.
    pub(super) fn check_promises(&mut self, host: usize) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        for slot in 0..SLOT_COUNT as u8 {
            let promise = process.core.snapshot(slot).promise;
            let before = &mut process.promised[usize::from(slot)];
            if promise < *before {
                return Err(format!(
                    "1: the promise falls from {before:?} to {promise:?}"
                ));
            }
            let promised = std::mem::replace(before, promise);
            let latest = process.core.snapshot(slot).chain.last_epoch();
            let before = &mut process.latest_epochs[usize::from(slot)];
            if *before != latest && latest.is_some_and(|latest| latest < promised) {
                return Err(format!(
                    "1: {latest:?} is followed, {promised:?} was promised"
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
            return Err(format!("{epoch:?} is opened on {:?}", peek.chain));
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
        // Whoever noted a later one, though it came to nothing, rightly looks for its copies.
        if self.oracles[usize::from(slot)].has_assignment_between(last, epoch) {
            return Ok(());
        }
        // The copy of a node that was removed is given up.
        let is_counted = |node: &NodeId| !self.rates.is_elastic || membership.voters.contains(node);
        let mut replica_set = replica_set.into_iter().filter(is_counted);
        match replica_set.find(|node| self.has_intact_epoch(*node, slot, last)) {
            Some(node) => Err(format!("3: {epoch:?} is a cut, and {node:?} has {last:?}")),
            None => Ok(()),
        }
    }

    /// Whether a node has all of an epoch that it held, and no doubt of it.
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

    /// 2: no epoch commits as kept what a higher one lacks, once a quorum has that one's record.
    ///
    /// What it does have may be committed late: the follower's acknowledgement was under way.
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
                    "2: {position:?} is kept, a quorum has {by_epoch:?}"
                ));
            }
        }
        Ok(())
    }
}
