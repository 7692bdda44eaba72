//! Simulates an operator who gives all machines the same settings, and starts and stops them in any
//! order. A machine may be empty, wiped, cloned, restored from a backup, or have run alone before.

use tidings_cluster::founding::{ClusterId, Origin, Standing, StoredRoster};
use tidings_test_support::sim::SimRng;

use super::founding::Seeds;
use super::host::Host;
use super::{CONVERGENCE_TIMEOUT_MS, CheckResult, Event, FaultProfile, FaultRates, World};
use crate::slots::{EnabledRules, NodeId};

/// Pauses between the operator's steps: within a founding, within a failover, and beyond all timeouts.
const MAX_PAUSES_MS: [u64; 8] = [50, 300, 300, 1000, 1000, 3000, 6000, 25_000];

impl World {
    /// Runs random steps of an operator, who then starts all machines and must end up with one cluster.
    pub(in crate::sim) fn run_machines(seed: u64, rules: EnabledRules) -> CheckResult {
        let mut world = Self::new_machines(seed, rules);
        for _ in 0..world.rng.next_below(4) {
            world.prepare_random_machine()?;
        }
        for _ in 0..world.rng.next_below(16) {
            world.take_operator_step()?;
            let max_ms = *world.rng.pick(&MAX_PAUSES_MS);
            world.run_with_backends(max_ms)?;
        }
        world.unite_machines()?;
        world.check_reads_have_kept_events()
    }

    fn new_machines(seed: u64, rules: EnabledRules) -> Self {
        let mut rng = SimRng::new(seed);
        let (count, size) = *rng.pick(&[(2, 2), (3, 3), (3, 3), (3, 3), (4, 3), (5, 5)]);
        let rates = FaultRates {
            hello_fault_percent: *rng.pick(&[0, 10, 30]),
            grace_period_ms: 10_000,
            requires_quorum: size > 2 && rng.true_with_percent_chance(70),
            ..FaultRates::fault_free(count)
        };
        let mut world = Self::new(rng, FaultProfile::ConcurrentFaults, rates, rules);
        world.scheduled_events.clear();
        world.clients.clear();
        world.hosts.iter_mut().for_each(|it| it.cluster_size = size);
        let seeds = [Seeds::All, Seeds::First(1), Seeds::First(2), Seeds::Running];
        // A name that lists any `size` of more machines cannot tell them of the others.
        world.seeds = *world.rng.pick(&seeds[..3 + usize::from(count == size)]);
        world.lineages = Some(Vec::new());
        world
    }

    fn random_host(&mut self) -> usize {
        self.rng.next_below(self.hosts.len() as u64) as usize
    }

    /// Runs for a random time, in which backends may emit events and create accounts at ready nodes.
    fn run_with_backends(&mut self, max_ms: u64) -> CheckResult {
        let ms = self.rng.next_below(max_ms);
        let (emits, creates_accounts) =
            *self.rng.pick(&[(true, true), (true, false), (false, true)]);
        for _ in 0..4 {
            self.run_for(ms / 4)?;
            let host = self.random_host();
            if !self.is_host_ready(host) {
                continue;
            }
            // A restored store counts as used only once it has a log.
            if creates_accounts && !self.hosts[host].metadata.is_restored {
                self.next_id += 1;
                self.hosts[host].metadata.accounts.insert(self.next_id);
                self.record_use(host);
            }
            if emits {
                self.emit_random_event(host)?;
            }
        }
        Ok(())
    }

    fn take_operator_step(&mut self) -> CheckResult {
        let host = self.random_host();
        match self.rng.next_below(100) {
            0..35 => self.start_with_key(host)?,
            35..55 => {
                for host in self.shuffled_hosts() {
                    self.start_with_key(host)?;
                    self.run_with_backends(200)?;
                }
            }
            55..65 => self.kill_node(host + 1),
            65..72 => self.start_handover(host),
            72..77 => self.partition(&[host + 1]),
            77..85 => self.heal_all_links(),
            _ => self.prepare_random_machine()?,
        }
        Ok(())
    }

    fn start_with_key(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].is_standalone {
            self.stop_host(host);
            self.hosts[host].is_standalone = false;
        }
        self.start_host(host)
    }

    fn prepare_random_machine(&mut self) -> CheckResult {
        let (host, other) = (self.random_host(), self.random_host());
        match self.rng.next_below(10) {
            0..4 => self.run_alone(host),
            4..7 if host != other => self.clone_machine(other, host),
            7..9 => {
                let accounts = self.hosts[other].metadata.accounts.clone();
                self.erase_store(host);
                let metadata = &mut self.hosts[host].metadata;
                (metadata.accounts, metadata.is_restored) = (accounts, true);
                self.trace(|| format!("host{host} is restored from host{other}"));
                Ok(())
            }
            _ => {
                self.erase_store(host);
                Ok(())
            }
        }
    }

    /// Returns whether a stopped host has joined no cluster but its own.
    fn is_on_its_own(&self, host: usize) -> bool {
        let it = &self.hosts[host];
        it.disk.membership.stored_roster(it.id) == StoredRoster::Alone
            && !matches!(it.metadata.origin, Some(Origin::Joined(_)))
    }

    /// Starts a machine without a key, unless it has joined a cluster. It may or may not get used.
    fn run_alone(&mut self, host: usize) -> CheckResult {
        self.stop_host(host);
        if !self.is_on_its_own(host) {
            return Ok(());
        }
        self.trace(|| format!("host{host} runs alone"));
        if self.hosts[host].metadata.origin.is_some() {
            self.leave_lineage(host);
            self.fork_lineage(host);
        }
        self.hosts[host].is_standalone = true;
        self.start_host(host)?;
        (0..self.rng.next_below(4)).try_for_each(|_| self.run_with_backends(1000))
    }

    fn leave_lineage(&mut self, host: usize) {
        if let Some(lineage) = self.lineage_mut(host) {
            lineage.has_lost_store = true;
            lineage.blank_founder.take_if(|it| *it == host);
        }
    }

    /// Stops a machine, and wipes or resets it.
    fn erase_store(&mut self, host: usize) {
        self.trace(|| format!("host{host} is erased"));
        self.stop_host(host);
        self.leave_lineage(host);
        // The oracle would take these for messages of the machine's next store.
        self.scheduled_events.retain(|_, event| {
            !matches!(event, Event::MessageArrives { from_and_to_hosts, .. } if from_and_to_hosts.0 == host)
        });
        self.next_id += 1;
        let old = &self.hosts[host];
        self.hosts[host] = Host {
            id: NodeId(1000 + self.next_id),
            boot_number: old.boot_number,
            store_changed_at_ms: self.now_ms,
            ..Host::new(host, old.cluster_size)
        };
    }

    /// Replaces a machine's store with a copy of another's.
    fn clone_machine(&mut self, original: usize, host: usize) -> CheckResult {
        let was_healthy = self.is_one_healthy_cluster();
        self.stop_host(original);
        let is_on_its_own = self.is_on_its_own(original);
        // Two cases pass for a restart: a copy that returns to the machine that it came from, and the
        // copy of a member that the cluster does not see beside it.
        let is_returning = matches!(&self.hosts[original].metadata.origin,
            Some(Origin::Founded { node_name, .. }) if *node_name == host.to_string());
        if (is_on_its_own && is_returning) || !(is_on_its_own || was_healthy) {
            return Ok(());
        }
        self.erase_store(host);
        self.trace(|| format!("host{host} is a clone of host{original}"));
        let [source, target] = self.hosts.get_disjoint_mut([original, host]).unwrap();
        (target.id, target.lineage) = (source.id, source.lineage);
        (target.disk, target.metadata) = (source.disk.clone(), source.metadata.clone());
        if !is_on_its_own {
            for host in [original, host] {
                self.start_host(host)?;
            }
            return self.run_for(6000);
        }
        if target.lineage.is_some() {
            self.fork_lineage(host);
        }
        Ok(())
    }

    fn is_one_healthy_cluster(&mut self) -> bool {
        let roster = self.hosts[0].disk.membership.agreed_roster.iter();
        self.agreed_rosters = roster.map(|it| (it.id.version, it.clone())).collect();
        let is_healthy = self.check_cluster_healthy().is_ok();
        self.agreed_rosters.clear();
        is_healthy
    }

    /// Starts all machines, and follows the advice of those that wait until they are one cluster.
    fn unite_machines(&mut self) -> CheckResult {
        self.stop_faults()?;
        let deadline_ms = self.now_ms + CONVERGENCE_TIMEOUT_MS;
        let mut was_healthy = false;
        while self.now_ms < deadline_ms {
            (0..self.hosts.len()).try_for_each(|host| self.start_with_key(host))?;
            self.run_for(2000)?;
            // Emits that have waited for an owner end between the two checks.
            let is_healthy = self.is_one_healthy_cluster();
            if std::mem::replace(&mut was_healthy, is_healthy) && is_healthy {
                return Ok(());
            }
            self.reset_refused_machines();
            self.forget_erased_voters()?;
        }
        let hosts = self.hosts.iter().enumerate();
        let states = hosts.map(|(host, it)| (it.id, self.standing(host), &it.disk.membership));
        let states: Vec<_> = states.collect();
        Err(format!("14: the machines are not one cluster: {states:?}"))
    }

    /// Keeps a random cluster whose roster has survived, and resets the members of all others.
    fn reset_refused_machines(&mut self) {
        let cluster_of = |standing| -> Option<ClusterId> {
            match standing {
                Standing::Member { id, .. } => Some(id),
                _ => None,
            }
        };
        let hosts = self.shuffled_hosts();
        let is_founder = |it: &Host| matches!(it.metadata.origin, Some(Origin::Founded { .. }));
        let kept = hosts.iter().find(|host| {
            let it = &self.hosts[**host];
            it.disk.membership.has_roster() && it.metadata.origin.is_some() || is_founder(it)
        });
        let kept = kept.and_then(|host| cluster_of(self.standing(*host)));
        for host in hosts {
            if cluster_of(self.standing(host)).is_some_and(|it| Some(it) != kept) {
                self.erase_store(host);
            }
        }
    }

    fn forget_erased_voters(&mut self) -> CheckResult {
        let voters = self.hosts.iter().flat_map(|it| &it.disk.membership.voters);
        let erased = voters.filter(|id| self.hosts.iter().all(|it| it.id != **id));
        let erased: Vec<NodeId> = erased.copied().collect();
        erased.into_iter().try_for_each(|id| self.forget_id(id))
    }
}
