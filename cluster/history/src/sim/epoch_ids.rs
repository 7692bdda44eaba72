//! Simulates a standalone node that forgets epochs, and so uses their counters again. Only such a
//! node salvages its logs, so the other worlds have no loss markers.

use std::collections::{BTreeMap, BTreeSet};

use tidings_test_support::sim::{SimRng, seed_range};

use super::{disk::SimDisk, oracle::Oracle};
use crate::slots::{
    Action, ClockReading, ClusterView, EnabledRules, LogWrite, Membership, NodeId, SlotNo,
    SlotProtocol, tests::cluster::test_slot_settings,
};

const BOOT_COUNT: u64 = 20;
const MIN_TICKS: u64 = 20;
/// Outlasts the backoff between attempts to open a slot.
const MAX_TICKS: u64 = 1000;
const TICK_MS: u64 = 100;

#[derive(Default)]
struct Machine {
    id: NodeId,
    disk: SimDisk,
    now: ClockReading,
    oracles: BTreeMap<SlotNo, Oracle>,
    /// Tiebreakers of the epochs that were opened.
    tiebreakers: BTreeSet<u64>,
    has_stored_loss_marker: bool,
    has_stored_reset_marker: bool,
}

impl Machine {
    /// Runs one world. `seed_of_boot` supplies each process's randomness.
    fn simulate(seed: u64, seed_of_boot: fn(&mut SimRng) -> u64) -> Result<Self, String> {
        let mut rng = SimRng::new(seed);
        let mut backup = SimDisk::new(test_slot_settings().slot_count);
        let mut machine = Self {
            disk: backup.clone(),
            ..Self::default()
        };
        for boot in 1..=BOOT_COUNT {
            let salvages = rng.true_with_percent_chance(70);
            let mut core = machine.start(boot, seed_of_boot(&mut rng), salvages);
            machine.run(&mut core)?;
            if rng.true_with_percent_chance(10) {
                machine.id = NodeId(boot);
                core.reset_node_identity(machine.id);
                core.load_membership(Membership::standalone(machine.id));
                machine.run(&mut core)?;
            }
            machine.disk.cut_power(&mut rng);
            match rng.next_below(4) {
                0 => backup = machine.disk.clone(),
                1 => machine.disk = backup.clone(),
                _ => {}
            }
        }
        Ok(machine)
    }

    fn start(&self, boot: u64, seed: u64, salvages: bool) -> SlotProtocol {
        let (settings, rules) = (test_slot_settings(), EnabledRules::default());
        let stored = self.disk.load().expect("no row is damaged");
        let mut core = SlotProtocol::new(self.id, boot, settings, stored, !salvages, seed, rules);
        core.load_membership(Membership::standalone(self.id));
        if salvages {
            core.salvage_logs(self.now.wall_clock_ms);
        }
        core
    }

    /// Lets a new process or identity open the slots, for which it must use one new tiebreaker.
    fn run(&mut self, core: &mut SlotProtocol) -> Result<(), String> {
        let count_before = self.tiebreakers.len();
        let view = ClusterView::with_all_nodes_ready([self.id]);
        core.update_cluster_view(view.with_roster(core.membership().roster_id()), self.now);
        for tick in 0..MAX_TICKS {
            if tick >= MIN_TICKS && self.tiebreakers.len() > count_before {
                break;
            }
            self.now.monotonic_ms += TICK_MS;
            self.now.wall_clock_ms += TICK_MS;
            core.tick(self.now);
            for action in core.take_actions() {
                self.run_action(core, action)?;
            }
        }
        match self.tiebreakers.len() - count_before {
            1 => Ok(()),
            count => Err(format!("{count} new tiebreakers")),
        }
    }

    fn run_action(&mut self, core: &mut SlotProtocol, action: Action) -> Result<(), String> {
        let write_token = match action {
            Action::SlotOpenStarted { slot, epoch } => {
                self.tiebreakers.insert(epoch.random_tiebreaker);
                let oracle = self.oracles.entry(slot).or_default();
                return oracle.record_epoch_open_started(epoch, self.id);
            }
            Action::StoreLogWrites {
                slot,
                writes,
                write_token,
            } => {
                writes.iter().for_each(|it| self.note_markers(it));
                self.disk.queue_batch(slot, writes);
                write_token
            }
            Action::FsyncEpochPromise {
                slot,
                promised_epoch,
                replica_assignment,
                write_token,
            } => {
                self.disk.epoch_promises[usize::from(slot)] = (promised_epoch, replica_assignment);
                Some(write_token)
            }
            Action::FsyncMembership { write_token, .. } => write_token,
            _ => None,
        };
        if let Some(token) = write_token {
            core.on_write_persisted(token, self.now);
        }
        Ok(())
    }

    fn note_markers(&mut self, write: &LogWrite) {
        let LogWrite::SetEpochChain(chain) = write else {
            return;
        };
        for (index, (epoch, _)) in chain.0.iter().enumerate() {
            let is_marker = !self.tiebreakers.contains(&epoch.random_tiebreaker);
            self.has_stored_reset_marker |= is_marker && index == 0;
            self.has_stored_loss_marker |= is_marker && index > 0;
        }
    }
}

#[test]
fn epochs_stay_unique_through_losses_and_resets() {
    let mut has_both_markers = false;
    for seed in seed_range(50) {
        let machine = Machine::simulate(seed, SimRng::next);
        let machine = machine.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        has_both_markers |= machine.has_stored_loss_marker && machine.has_stored_reset_marker;
    }
    assert!(has_both_markers);
}

#[test]
fn tiebreaker_that_outlives_its_process_repeats_an_epoch() {
    let mut errors = (0..50).filter_map(|seed| Machine::simulate(seed, |_| 7).err());
    assert!(errors.any(|it| it.starts_with("1: ")));
}
