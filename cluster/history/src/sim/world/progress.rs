//! Checks that a cluster serves its clients while a minority of its nodes stays down.

use super::host::Host;
use super::{CheckResult, SLOT_COUNT, World};
use crate::slots::SlotNo;

/// Time within which service must be steady once a majority is well.
const SETTLE_MS: u64 = 30_000;
/// Time for which it must then stay steady. Exceeds the longest backoff between epochs.
const STEADY_MS: u64 = 8000;
const EMIT_INTERVAL_MS: u64 = 250;

impl World {
    /// Runs while a backend emits at random hosts.
    pub(super) fn run_with_emits(&mut self, ms: u64) -> CheckResult {
        for _ in 0..ms / EMIT_INTERVAL_MS {
            let host = self.rng.next_below(self.hosts.len() as u64) as usize;
            self.emit_random_event(host)?;
            self.run_for(EMIT_INTERVAL_MS)?;
        }
        Ok(())
    }

    /// Invariant 15: no slot is reset twice, and service becomes steady and stays so.
    pub(super) fn check_progress(&mut self) -> CheckResult {
        let (started_at_ms, resets_before) = (self.now_ms, self.stats.history_resets);
        let mut steady_since_ms = self.now_ms;
        while self.now_ms < steady_since_ms + STEADY_MS {
            self.run_with_emits(EMIT_INTERVAL_MS)?;
            if let Some(slot) = (0..SLOT_COUNT as SlotNo).find(|it| !self.is_slot_steady(*it)) {
                if self.now_ms > started_at_ms + SETTLE_MS {
                    return Err(format!("15: slot {slot} does not keep events"));
                }
                steady_since_ms = self.now_ms;
            }
        }
        match self.stats.history_resets - resets_before {
            resets if resets > SLOT_COUNT.into() => Err(format!("15: {resets} history resets")),
            _ => Ok(()),
        }
    }

    /// Returns whether a slot has an owner with a quorum, or rightly waits for both its replicas.
    fn is_slot_steady(&self, slot: SlotNo) -> bool {
        let is_well = |host: &&Host| host.process.is_some() && !host.is_disk_hung;
        let stored = self
            .hosts
            .iter()
            .flat_map(|it| &it.disk.epoch_promises[usize::from(slot)].1);
        let are_replicas_down = stored.max_by_key(|it| it.epoch).is_some_and(|latest| {
            let replicas = &latest.replica_set;
            let down = self.hosts_still_in_cluster().filter(|host| !is_well(host));
            down.filter(|host| replicas.contains(&host.id)).count() == replicas.len()
        });
        let processes = self.hosts.iter().flat_map(|host| &host.process);
        let mut owned =
            processes.filter_map(|it| it.slot_protocol.replica_snapshot(slot).owned_epoch);
        are_replicas_down || owned.any(|(_, quorum_committed, _)| quorum_committed)
    }
}
