//! Simulates the life of a deployment: it grows from one node or from a provisional roster, loses power, suffers
//! bad disks and has its nodes replaced. The hosts, the order and the delays are random.

use tidings_test_support::sim::SimRng;

use super::{CheckResult, Event, FaultProfile, FaultRates, World};
use crate::slots::{EnabledRules, Membership};

/// An incident's name, and a function that causes it. A majority is well when the function returns.
pub(super) type Incident = (&'static str, fn(&mut World) -> CheckResult);

const STARTS: [Incident; 2] = [
    ("growth", World::grow_from_one_node),
    ("migration", World::migrate_provisional_roster),
];
const INCIDENTS: [Incident; 7] = [
    ("power cut", World::cut_power_everywhere),
    ("power cut in a partition", World::cut_power_in_partition),
    ("hole in a journal", |world| world.damage_journal(1)),
    ("truncated journal", |world| {
        world.damage_journal(usize::MAX)
    }),
    ("hung disk", World::hang_disk),
    ("replacement", World::replace_several_hosts),
    ("dead minority", World::kill_minority),
];
const INCIDENTS_PER_RUN: usize = 2;

impl World {
    /// Grows a deployment and subjects it to incidents. An error starts with the step that failed.
    pub(in crate::sim) fn run_deployment(seed: u64, rules: EnabledRules) -> CheckResult {
        let mut world = Self::new_deployment(seed, rules);
        let start = *world.rng.pick(&STARTS);
        world.run_incident(start)?;
        world.check_no_committed_event_lost()?;
        world.fault_profile = FaultProfile::ConcurrentFaults;
        world.run_random_incidents(&INCIDENTS)
    }

    /// Creates a world whose hosts are stopped, and whose only faults are incidents.
    pub(super) fn new_deployment(seed: u64, rules: EnabledRules) -> Self {
        let mut rng = SimRng::new(seed);
        let rates = FaultRates {
            // Only a client that stays in its rooms can miss an event silently.
            join_or_leave_percent: 2,
            disconnect_percent: *rng.pick(&[0, 1]),
            ..FaultRates::fault_free(*rng.pick(&[3, 3, 3, 5]))
        };
        let mut world = Self::new(rng, FaultProfile::ConcurrentFaults, rates, rules);
        world
            .scheduled_events
            .retain(|_, it| matches!(it, Event::ClientStep(_)));
        world.max_message_delay_ms = world.max_message_delay_ms.min(20);
        world
    }

    pub(super) fn run_random_incidents(&mut self, incidents: &[Incident]) -> CheckResult {
        (0..INCIDENTS_PER_RUN).try_for_each(|_| {
            let incident = *self.rng.pick(incidents);
            self.run_incident(incident)
        })
    }

    pub(super) fn run_incident(&mut self, (name, cause): Incident) -> CheckResult {
        self.trace(|| format!("incident: {name}"));
        self.faults_stopped = false;
        self.run_with_emits(3000)
            .and_then(|()| cause(self))
            .and_then(|()| self.check_progress())
            .and_then(|()| self.stop_faults_and_converge())
            .map_err(|error| format!("{name}: {error}"))
    }

    fn run_for_random_time(&mut self, max_ms: u64) -> CheckResult {
        let ms = self.rng.next_below(max_ms);
        self.run_with_emits(ms)
    }

    /// Returns the hosts of the cluster in random order.
    pub(super) fn shuffled_hosts(&mut self) -> Vec<usize> {
        let hosts = (0..self.hosts.len()).filter(|it| !self.hosts[*it].has_left_permanently);
        let mut hosts: Vec<usize> = hosts.collect();
        hosts.sort_by_cached_key(|_| self.rng.next());
        hosts
    }

    /// Uses a standalone node, and restarts it in a cluster with new nodes.
    fn grow_from_one_node(&mut self) -> CheckResult {
        let old = self.shuffled_hosts()[0];
        self.hosts[old].is_standalone = true;
        for _ in 0..=self.rng.next_below(3) {
            self.start_host(old)?;
            self.emit_random_event(old)?;
            self.run_with_emits(1000)?;
            self.run_for_random_time(4000)?;
            self.stop_host(old);
        }
        self.hosts[old].is_standalone = false;
        self.start_all_and_interrupt(old)
    }

    /// Uses a majority of the hosts, and restarts them as 0.4 leaves a cluster below its size.
    fn migrate_provisional_roster(&mut self) -> CheckResult {
        let old_count = self.hosts.len() / 2 + 1;
        self.store_first_roster(old_count);
        (0..old_count).try_for_each(|host| self.start_host(host))?;
        self.run_with_emits(5000)?;
        self.agreed_rosters.clear();
        for host in 0..old_count {
            self.stop_host(host);
            let it = &mut self.hosts[host];
            it.metadata.origin = None;
            it.disk.membership = Membership {
                voters: it.disk.membership.voters.clone(),
                ..Membership::default()
            };
        }
        let victim = self.rng.next_below(old_count as u64) as usize;
        self.start_all_and_interrupt(victim)
    }

    /// Starts the hosts in random order. One is killed or stopped soon after, and returns later.
    fn start_all_and_interrupt(&mut self, victim: usize) -> CheckResult {
        for host in self.shuffled_hosts() {
            let max_delay_ms = *self.rng.pick(&[1, 5000]);
            self.run_for_random_time(max_delay_ms)?;
            self.start_host(host)?;
        }
        let delay_ms = self.rng.next_below(2500);
        self.run_for(delay_ms)?;
        match self.rng.true_with_percent_chance(60) {
            true => self.kill_node(victim + 1),
            false => self.drain_node(victim + 1),
        }
        let max_absence_ms = *self.rng.pick(&[1, 3000, 30_000]);
        self.run_for_random_time(max_absence_ms)?;
        self.start_host(victim)
    }

    fn cut_power_of(&mut self, hosts: &[usize]) {
        for host in hosts {
            self.power_off_node(host + 1);
            self.last_write_loss_ms_by_node
                .insert(self.hosts[*host].id, self.now_ms);
        }
    }

    /// Starts all hosts but a random minority of the roster.
    fn start_majority(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        let down = self.rng.next_below(self.voters().len().div_ceil(2) as u64) as usize;
        hosts[down..]
            .iter()
            .try_for_each(|host| self.start_host(*host))
    }

    fn cut_power_everywhere(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        self.cut_power_of(&hosts);
        self.start_majority()
    }

    /// The clients of an isolated host miss events that the others keep and then lose.
    fn cut_power_in_partition(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        self.partition(&[hosts[0] + 1]);
        self.run_with_emits(10_000)?;
        self.cut_power_of(&hosts[1..]);
        self.heal_all_links();
        self.start_majority()
    }

    /// Stops one host or all cleanly, and damages the journal of one. Its store detects that.
    fn damage_journal(&mut self, lost_record_count: usize) -> CheckResult {
        let hosts = self.shuffled_hosts();
        let stopped = *self.rng.pick(&[1, hosts.len()]);
        hosts[..stopped]
            .iter()
            .for_each(|host| self.stop_host(*host));
        let damaged = &mut self.hosts[hosts[0]];
        damaged
            .disk
            .lose_journal_records(lost_record_count, &mut self.rng);
        damaged.had_unclean_shutdown = true;
        self.start_majority()
    }

    /// Hangs a disk, and adds a node so that slots move.
    fn hang_disk(&mut self) -> CheckResult {
        let host = self.shuffled_hosts()[0];
        self.hosts[host].is_disk_hung = true;
        self.join_new_host()
    }

    /// Stops any number of hosts but one for good, and only then starts their replacements.
    fn replace_several_hosts(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        let leaving = &hosts[1 + self.rng.next_below(hosts.len() as u64 - 1) as usize..];
        let max_delay_ms = *self.rng.pick(&[1, 8000]);
        for host in leaving {
            self.terminate_node(host + 1);
            self.run_for_random_time(max_delay_ms)?;
        }
        while leaving
            .iter()
            .any(|host| self.hosts[*host].process.is_some())
        {
            self.run_with_emits(500)?;
        }
        leaving.iter().try_for_each(|_| self.join_new_host())
    }

    pub(super) fn kill_minority(&mut self) -> CheckResult {
        let hosts = self.shuffled_hosts();
        hosts[..(hosts.len() - 1) / 2]
            .iter()
            .for_each(|host| self.kill_node(host + 1));
        Ok(())
    }
}
