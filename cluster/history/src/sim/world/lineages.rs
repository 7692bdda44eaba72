//! Invariants 21 to 24, for worlds with several clusters. The oracle records whose data each store
//! holds, from what the operator and the backends did, and without regard to cluster ids.

use std::collections::BTreeSet;

use super::founding::{CONTACT_TTL_MS, Seeds};
use super::host::{Emit, Host};
use super::operations::{ROOMS, room_key};
use super::{CheckResult, World};
use crate::slots::{EpochChain, EpochId, Position, SlotNo};

/// One history with its accounts. It begins when a store is first used, founds a cluster, or is cloned.
#[derive(Clone, Debug, Default)]
pub(super) struct Lineage {
    kept_events: Vec<(Emit, Position)>,
    /// The accounts that were there before a second store had any of them.
    first_accounts: BTreeSet<u64>,
    is_shared: bool,
    /// Whether it continues a backup, which has no events.
    is_restored: bool,
    /// Whether a store was erased or a voter removed, so that events may be lost.
    pub(super) has_lost_store: bool,
    /// The host that founded it while blank, for as long as that host has its store.
    pub(super) blank_founder: Option<usize>,
}

impl World {
    pub(super) fn lineage_mut(&mut self, host: usize) -> Option<&mut Lineage> {
        Some(&mut self.lineages.as_mut()?[self.hosts[host].lineage?])
    }

    fn lineage(&self, host: usize) -> Option<&Lineage> {
        Some(&self.lineages.as_ref()?[self.hosts[host].lineage?])
    }

    /// Gives a host a lineage of its own, which continues the one that it has.
    pub(super) fn fork_lineage(&mut self, host: usize) {
        let mut lineage = self.lineage(host).cloned().unwrap_or_default();
        let (Some(lineages), it) = (&mut self.lineages, &mut self.hosts[host]) else {
            return;
        };
        lineage.is_restored |= it.metadata.is_restored;
        (lineage.is_shared, lineage.blank_founder) = (false, None);
        (it.lineage, it.store_changed_at_ms) = (Some(lineages.len()), self.now_ms);
        lineages.push(lineage);
    }

    /// Records that a host has data of its own, unless it shares a lineage already.
    pub(super) fn record_use(&mut self, host: usize) {
        if self.hosts[host].lineage.is_none() {
            self.fork_lineage(host);
        }
    }

    pub(super) fn record_lost_store(&mut self, host: usize) {
        if let Some(lineage) = self.lineage_mut(host) {
            lineage.has_lost_store = true;
        }
    }

    pub(super) fn record_kept_event(&mut self, host: usize, emit: &Emit, position: Position) {
        self.record_use(host);
        if let Some(lineage) = self.lineage_mut(host) {
            lineage.kept_events.push((emit.clone(), position));
        }
    }

    /// Invariant 21: nothing crosses between stores of different lineages.
    pub(super) fn check_link(&mut self, from: usize, to: usize) -> CheckResult {
        let (Some(lineages), Some(theirs)) = (&mut self.lineages, self.hosts[from].lineage) else {
            return Ok(());
        };
        let lineage = &mut lineages[theirs];
        if !std::mem::replace(&mut lineage.is_shared, true) {
            lineage.first_accounts = self.hosts[from].metadata.accounts.clone();
        }
        let target = &mut self.hosts[to];
        match target.lineage.replace(theirs) {
            None => target.store_changed_at_ms = self.now_ms,
            Some(own) if own == theirs => {}
            Some(_) => return Err(format!("21: host{to} takes over the data of host{from}")),
        }
        Ok(())
    }

    /// Invariant 22: a node with a key is ready only with its cluster's accounts.
    pub(super) fn check_ready_node(&self, host: usize) -> CheckResult {
        let it = &self.hosts[host];
        let has_accounts = |of: &Lineage| of.first_accounts.is_subset(&it.metadata.accounts);
        if self.lineages.is_none()
            || it.is_standalone
            || self.lineage(host).is_some_and(has_accounts)
        {
            return Ok(());
        }
        Err(format!("22: host{host} is ready without its accounts"))
    }

    /// Invariant 23: blank nodes found no cluster beside one that their settings let them know of.
    pub(super) fn check_founding(&mut self, founder: usize) -> CheckResult {
        if self.lineages.is_none() {
            return Ok(());
        }
        let are_all_awaited = self.hosts.len() == self.hosts[founder].cluster_size;
        let mut is_restored = false;
        for (host, it) in self.hosts.iter().enumerate() {
            let is_awaited =
                are_all_awaited || (self.seeds != Seeds::Running && self.is_seed(host));
            // The founder may have heard from the host just before, and has then stored its origin.
            let is_settled = self.now_ms > it.store_changed_at_ms + CONTACT_TTL_MS + 100;
            let lineage = self.lineage(host).filter(|_| is_awaited);
            if lineage.is_some_and(|it| is_settled || it.blank_founder == Some(host)) {
                return Err(format!("23: host{founder} founds beside host{host}"));
            }
            is_restored |= is_awaited && is_settled && it.metadata.is_restored;
        }
        self.fork_lineage(founder);
        if let Some(lineage) = self.lineage_mut(founder) {
            lineage.is_restored |= is_restored;
            lineage.blank_founder = Some(founder);
        }
        Ok(())
    }

    /// Invariant 24, for an epoch that a host has opened: it has all kept events, unless a store was lost.
    /// If it starts at 0, and so proves rooms complete, it lacks none of which any store knows.
    pub(super) fn check_epoch_has_kept_events(
        &self,
        host: usize,
        slot: SlotNo,
        chain: &EpochChain,
        quorum_committed: bool,
    ) -> CheckResult {
        let (Some(lineage), Some(&(epoch, start))) = (self.lineage(host), chain.0.last()) else {
            return Ok(());
        };
        let has_loss_marker =
            |[(it, _), (next, _)]: &[(EpochId, u64); 2]| it.loss_time_ms(*next).is_some();
        let is_complete = chain.lowest_seq() == 1 && !chain.0.array_windows().any(has_loss_marker);
        if is_complete && lineage.is_restored {
            return Err(format!("24: {epoch:?} calls a restored history complete"));
        }
        // Without a quorum, an epoch may continue a log that is behind.
        let is_checked = match quorum_committed {
            true => is_complete || !lineage.has_lost_store,
            false => is_complete && chain.0.len() == 1,
        };
        let events = lineage.kept_events.iter();
        let mut events = events.filter(|(emit, position)| {
            is_checked && emit.slot == slot && (position.epoch < epoch || !quorum_committed)
        });
        match events.find(|(_, it)| {
            !chain.contains_position(*it, start - 1) && self.has_trace_of(host, slot, it.epoch)
        }) {
            Some((_, position)) => Err(format!("24: {chain:?} of host{host} lacks {position:?}")),
            None => Ok(()),
        }
    }

    /// Invariant 24, for what readers get from a healthy cluster.
    pub(super) fn check_reads_have_kept_events(&self) -> CheckResult {
        let Some(lineage) = self.lineage(0) else {
            return Err("22: the cluster has no data of its own".into());
        };
        for (name, slot) in ROOMS {
            let room = room_key(name);
            let mut cores = self.hosts.iter().flat_map(|it| &it.process);
            let owner = cores.find(|it| {
                it.slot_protocol
                    .replica_snapshot(slot)
                    .owned_epoch
                    .is_some()
            });
            let owner = &owner.ok_or("a slot has no owner")?.slot_protocol;
            if lineage.has_lost_store && !owner.proves_room_complete(slot, &room) {
                continue;
            }
            let read = owner.read_all_pages(slot, &room);
            let read = read.map_err(|it| format!("24: {name} is unreadable: {it:?}"))?;
            for (emit, position) in &lineage.kept_events {
                if emit.room == room
                    && !read.contains(position)
                    && self.has_trace_of(0, slot, position.epoch)
                {
                    return Err(format!("24: a read of {name} lacks {position:?}"));
                }
            }
        }
        Ok(())
    }

    /// Returns false if the operator has erased every store of a host's lineage that knew of an epoch.
    fn has_trace_of(&self, host: usize, slot: SlotNo, epoch: EpochId) -> bool {
        let knows = |it: &Host| {
            let assignment = it.disk.epoch_promises[usize::from(slot)].1.as_ref();
            it.lineage == self.hosts[host].lineage && assignment.is_some_and(|it| it.epoch == epoch)
        };
        self.lineage(host).is_some_and(|it| !it.has_lost_store) || self.hosts.iter().any(knows)
    }
}
