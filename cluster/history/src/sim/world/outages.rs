//! Simulates incidents whose length matters: slow disks, and outages on both sides of each timeout.

use tidings_cluster::proto::QUORUM_WAIT_MS;

use super::operator::Incident;
use super::{CheckResult, World};
use crate::slots::EnabledRules;

const INCIDENTS: [Incident; 4] = [
    ("slow failover", World::fail_over_with_slow_disks),
    ("slow replacement", World::replace_with_slow_disks),
    ("staggered start", World::restart_staggered),
    ("lost quorum", World::lose_quorum),
];

/// Around the times for failure detection, a request, the grace period, a last replica and a quorum.
const OUTAGES_MS: [u64; 10] = [
    1000, 2500, 4000, 9000, 13_000, 18_000, 30_000, 44_000, 50_000, 60_000,
];

impl World {
    /// Subjects a cluster with the default grace period to incidents. An error starts with the incident.
    pub(in crate::sim) fn run_outages(seed: u64, rules: EnabledRules) -> CheckResult {
        let mut world = Self::new_deployment(seed, rules);
        world.fault_rates.grace_period_ms = 10_000;
        world.fault_rates.requires_quorum = world.rng.true_with_percent_chance(70);
        (0..world.hosts.len()).try_for_each(|host| world.start_host(host))?;
        world.run_until_healthy()?;
        world.run_random_incidents(&INCIDENTS)
    }

    fn fail_over_with_slow_disks(&mut self) -> CheckResult {
        for host in &mut self.hosts {
            host.disk.fsync_ms = *self.rng.pick(&[0, 0, 600, 1200, 2000]);
        }
        self.kill_minority()
    }

    fn replace_with_slow_disks(&mut self) -> CheckResult {
        self.fail_over_with_slow_disks()?;
        self.join_new_host()?;
        let id = self.hosts[self.hosts.len() - 1].id;
        for _ in 0..180 {
            self.run_with_emits(1000)?;
            if self.voters().contains(&id.0) {
                // The dead voters' removal is as slow, and can interrupt the move of a slot.
                return self.stop_faults();
            }
        }
        Err("14: the new node does not become a voter".into())
    }

    /// Stops all hosts at once, and starts them up to a minute apart.
    fn restart_staggered(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        hosts.iter().for_each(|host| self.stop_host(*host));
        self.start_host(hosts[0])?;
        self.run_outage(&hosts[1..])
    }

    /// Cuts off or kills all hosts but one.
    fn lose_quorum(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        match self.rng.true_with_percent_chance(50) {
            true => self.partition(&[hosts[0] + 1]),
            false => hosts[1..].iter().for_each(|host| self.kill_node(host + 1)),
        }
        self.run_outage(&hosts[1..])
    }

    /// Brings the `missing` hosts back at random times, and checks invariant 19.
    pub(super) fn run_outage(&mut self, missing: &[usize]) -> CheckResult {
        let resets_before = self.stats.history_resets;
        let mut times_ms = Vec::from_iter(missing.iter().map(|_| *self.rng.pick(&OUTAGES_MS)));
        times_ms.sort_unstable();
        let mut elapsed_ms = 0;
        for (host, at_ms) in missing.iter().zip(times_ms) {
            self.run_with_emits(at_ms - std::mem::replace(&mut elapsed_ms, at_ms))?;
            self.start_host(*host)?;
        }
        self.heal_all_links();
        self.check_progress()?;
        let is_covered = self.fault_rates.requires_quorum && elapsed_ms <= QUORUM_WAIT_MS;
        match is_covered && self.stats.history_resets > resets_before {
            true => Err(format!(
                "19: an outage of {elapsed_ms} ms has reset a history"
            )),
            false => Ok(()),
        }
    }
}
