//! Simulates nodes that find that they were down for long, with their latest disks or with older ones.

use super::operator::Incident;
use super::{CheckResult, Event, SLOT_COUNT, World};
use crate::slots::{EnabledRules, SlotNo};

const INCIDENTS: [Incident; 3] = [
    ("rollback", World::roll_back_all_disks),
    ("long outage", World::stop_all_for_long),
    ("absent node", World::stop_one_for_long),
];

/// Time after which no message of a stopped host is on its way.
const QUIET_MS: u64 = 1000;

impl World {
    /// Subjects a cluster to absences. An error starts with the incident.
    pub(in crate::sim) fn run_absences(seed: u64, rules: EnabledRules) -> CheckResult {
        let mut world = Self::new_deployment(seed, rules);
        world.fault_rates.grace_period_ms = 10_000;
        world.fault_rates.requires_quorum = world.rng.true_with_percent_chance(50);
        (0..world.hosts.len()).try_for_each(|host| world.start_host(host))?;
        world.run_until_healthy()?;
        world.run_random_incidents(&INCIDENTS)
    }

    /// Runs the cluster while all clients are offline, and then undoes that on all disks.
    fn roll_back_all_disks(&mut self) -> CheckResult {
        self.scheduled_events
            .retain(|_, it| !matches!(it, Event::ClientStep(_)));
        self.stop_all_hosts()?;
        let disks = Vec::from_iter(self.hosts.iter().map(|it| it.disk.clone()));
        let (oracles, rosters) = (self.slot_oracles.clone(), self.agreed_rosters.clone());

        (0..self.hosts.len()).try_for_each(|host| self.start_host(host))?;
        self.run_until_healthy()?;
        self.run_with_emits(2000)?;
        self.stop_all_hosts()?;

        for (host, disk) in self.hosts.iter_mut().zip(disks) {
            host.disk = disk;
        }
        for (oracle, snapshot) in self.slot_oracles.iter_mut().zip(oracles) {
            oracle.roll_back(snapshot);
        }
        self.agreed_rosters = rosters;
        for client in 0..self.clients.len() {
            self.schedule_event(0, Event::ClientStep(client));
        }
        self.start_all_after_absence()
    }

    fn stop_all_for_long(&mut self) -> CheckResult {
        self.stop_all_hosts()?;
        self.start_all_after_absence()
    }

    /// Checks invariant 25.
    fn stop_one_for_long(&mut self) -> CheckResult {
        self.run_until_healthy()?;
        let (host, marker_count) = (self.shuffled_hosts()[0], self.count_loss_markers());
        self.stop_host(host);
        self.run_with_emits(5000)?;
        self.hosts[host].was_absent = true;
        self.stop_faults_and_converge()?;
        match self.count_loss_markers() == marker_count {
            true => Ok(()),
            false => Err("25: one absent node has caused a loss marker".into()),
        }
    }

    fn stop_all_hosts(&mut self) -> CheckResult {
        (0..self.hosts.len()).for_each(|host| self.stop_host(host));
        self.run_for(QUIET_MS)
    }

    /// Starts the hosts together, or up to a minute apart.
    fn start_all_after_absence(&mut self) -> CheckResult {
        self.hosts.iter_mut().for_each(|it| it.was_absent = true);
        let hosts = self.shuffled_hosts();
        let (first, late) = hosts.split_at(*self.rng.pick(&[1, hosts.len()]));
        first.iter().try_for_each(|host| self.start_host(*host))?;
        self.run_outage(late)
    }

    /// Counts the markers on the branches of the slots' owners.
    fn count_loss_markers(&self) -> usize {
        let chains = (0..SLOT_COUNT as SlotNo).filter_map(|slot| {
            self.slot_oracles[usize::from(slot)]
                .epoch_chain(self.owner_commit_position(slot)?.epoch)
        });
        let pairs = chains.flat_map(|chain| chain.0.array_windows());
        pairs
            .filter_map(|[(epoch, _), (next, _)]| epoch.loss_time_ms(*next))
            .count()
    }
}
