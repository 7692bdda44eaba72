//! Worlds that begin with full epoch chains, forgotten rooms and older events, and invariant 20.

use std::collections::BTreeSet;

use tidings_test_support::sim::SimRng;

use super::host::Emit;
use super::operations::{ROOMS, room_key};
use super::{CheckResult, FaultProfile, FaultRates, SLOT_COUNT, SimStats, World};
use crate::sim::oracle::WrittenEntry;
use crate::slots::{EnabledRules, MAX_CHAIN_EPOCHS, Room, RoomLimits, SlotNo};

const SHORT_LIVED_PREFIX: &str = "job-";

/// Returns the limits of a room in an aged world.
pub(super) fn room_limits(room: &Room) -> RoomLimits {
    let mut limits = RoomLimits::UNLIMITED;
    if room.starts_with(SHORT_LIVED_PREFIX.as_bytes()) {
        limits.retention_ms = 300;
    }
    limits
}

impl World {
    /// Ages a world without faults, and then runs it as usual.
    pub(in crate::sim) fn run_aged(seed: u64, rules: EnabledRules) -> Result<SimStats, String> {
        let mut rng = SimRng::new(seed);
        let profile = *rng.pick(&[FaultProfile::SingleFault, FaultProfile::ConcurrentFaults]);
        let rates = FaultRates {
            is_aged: true,
            has_deletions: rng.true_with_percent_chance(30),
            ..FaultRates::default()
        };
        let mut world = Self::new(rng, profile, rates, rules);
        world.run_without_faults(Self::age)?;
        world.run()?;
        Ok(world.stats)
    }

    /// Makes both slots forget rooms, and the first one also the epoch of its oldest events.
    fn age(&mut self) -> CheckResult {
        self.run_for(5000)?;
        self.run_until_healthy()?;
        for _ in 0..30 {
            self.emit_random_event(0)?;
            self.emit_to_short_lived_room(0)?;
            self.run_for(50)?;
        }
        for _ in 0..MAX_CHAIN_EPOCHS {
            for host in 0..self.hosts.len() {
                if let Some(core) = self.slot_protocol_mut(host)
                    && core.replica_snapshot(0).owned_epoch.is_some()
                {
                    core.start_opening_slot(0);
                    self.run_actions(host)?;
                }
            }
            self.run_until_healthy()?;
        }
        let processes = self.hosts.iter().flat_map(|it| &it.process);
        let mut replicas = processes.map(|it| it.slot_protocol.replica_snapshot(0));
        assert!(replicas.any(|it| it.epoch_chain.is_full() && it.complete_above_seq > 0));
        Ok(())
    }

    pub(super) fn emit_to_short_lived_room(&mut self, host: usize) -> CheckResult {
        self.next_id += 1;
        let slot = self.rng.next_below(SLOT_COUNT.into()) as SlotNo;
        let room = Room::from(format!("{SHORT_LIVED_PREFIX}{}:{slot}", self.next_id));
        let id = room.clone();
        self.submit_emit(host, Emit { slot, room, id })
    }

    /// Invariant 20, for rooms without limits: the owner serves each committed event that was not
    /// deleted, and the follower has it. Only concurrent faults may have destroyed all its copies.
    pub(super) fn check_retained_events_served(&self) -> CheckResult {
        if !self.fault_rates.is_aged {
            return Ok(());
        }
        let processes = self.hosts.iter().flat_map(|it| &it.process);
        let cores = processes.map(|it| &it.slot_protocol);
        for (name, slot) in ROOMS {
            let (room, oracle) = (room_key(name), &self.slot_oracles[usize::from(slot)]);
            let head = self.owner_commit_position(slot).ok_or("no owner")?;
            // Gap markers have other ids.
            let is_event = |it: &WrittenEntry| {
                it.room.as_ref() == Some(&room) && it.emit_id.starts_with(b"id")
            };
            let held =
                BTreeSet::from_iter(cores.clone().flat_map(|it| it.servable_events(slot, &room)));
            let mut expected = oracle.entry_positions_on_branch(head.epoch, head.seq);
            expected.retain(|it| {
                oracle.entry_at(*it).is_some_and(is_event)
                    && !self.deletions.includes(&room, *it)
                    && (self.fault_profile == FaultProfile::SingleFault || held.contains(it))
            });
            for core in cores.clone() {
                let replica = core.replica_snapshot(slot);
                let found = if replica.owned_epoch.is_some() {
                    core.read_all_pages(slot, &room)
                        .map_err(|it| format!("20: a page of {name} is {it:?}"))?
                } else if replica.followed_epoch == Some(head.epoch) {
                    core.servable_events(slot, &room)
                } else {
                    continue;
                };
                if let Some(missing) = expected.iter().find(|it| !found.contains(it)) {
                    return Err(format!("20: a replica of {name} lacks {missing:?}"));
                }
            }
        }
        Ok(())
    }
}
