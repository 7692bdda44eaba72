//! Operations of an orchestrator on a cluster with automatic membership: nodes join, leave, are
//! destroyed, return with their disks, and are cloned.

use std::collections::BTreeSet;

use super::host::Host;
use super::{CheckResult, Event, FaultProfile, World};
use crate::identity::Boot;
use crate::slots::{NodeId, ResetCause, Rule};

/// Maximum number of hosts at a time.
const MAX_HOSTS: usize = 7;
/// Deadline of a handover.
const DRAIN_DEADLINE_MS: u64 = 8000;

impl World {
    pub(super) fn present_hosts(&self) -> impl Iterator<Item = &Host> + Clone {
        self.hosts.iter().filter(|host| !host.is_gone)
    }

    /// Whether two hosts have the same id. No other fault is injected meanwhile, because a clone
    /// that is partitioned from its original is indistinguishable from a restart.
    pub(super) fn has_clone(&self) -> bool {
        let ids: BTreeSet<NodeId> = self.present_hosts().map(|host| host.id).collect();
        ids.len() < self.present_hosts().count()
    }

    /// Performs a random operation that the state of the cluster allows.
    pub(super) fn orchestrate(&mut self, host: usize) -> CheckResult {
        let is_healthy = self.check_healthy().is_ok();
        let is_agreed = !self.rosters.is_empty();
        let is_running = self.hosts[host].process.is_some();
        let (count, size) = (self.present_hosts().count(), self.hosts[host].cluster_size);
        // Growth of a provisional roster is safe only while nothing else happens.
        let may_change = is_healthy
            || (is_agreed && self.profile != FaultProfile::SingleFault && !self.has_clone());
        match self.rng.below(100) {
            0..30 if may_change && count < MAX_HOSTS => {
                let several = if is_agreed { self.rng.below(3) } else { 0 };
                (0..=several).try_for_each(|_| self.join_new_host())?;
            }
            30..70 if may_change && is_agreed && count > size.max(2) => self.start_leaving(host),
            70..80 if is_healthy && is_agreed && is_running && count >= 3 => {
                self.destroy(host);
                self.join_new_host()?;
            }
            80..85 if is_healthy && is_agreed && is_running && count < MAX_HOSTS => {
                self.clone_host(host)?;
            }
            85..95 if is_healthy && is_running && count >= 3 => self.forget_and_restart(host)?,
            _ => {}
        }
        Ok(())
    }

    /// Starts a node with an empty disk.
    pub(in crate::sim) fn join_new_host(&mut self) -> CheckResult {
        self.elastic_stats.joined += 1;
        let host = self.hosts.len();
        self.trace(|| format!("host{host} joins"));
        self.hosts.push(Host {
            is_joiner: true,
            ..Host::new(host, self.hosts[0].cluster_size)
        });
        self.start(host)
    }

    /// Simulates SIGTERM: the host starts draining and handing over its slots.
    pub(super) fn start_leaving(&mut self, host: usize) {
        let deadline_ms = self.now(host).monotonic_ms + DRAIN_DEADLINE_MS;
        let it = &mut self.hosts[host];
        if let Some(process) = it
            .process
            .as_mut()
            .filter(|it| it.handover_deadline_ms.is_none())
        {
            it.is_draining = true;
            process.handover_deadline_ms = Some(deadline_ms);
            process.core.start_handover(deadline_ms);
            self.trace(|| format!("host{host} drains"));
        }
    }

    /// Stops a draining node once its handover has finished or timed out. The node stays away only
    /// if it has left the roster with nothing to report.
    pub(super) fn finish_leaving(&mut self, host: usize) {
        let (now_ms, it) = (self.now(host).monotonic_ms, &self.hosts[host]);
        let Some(process) = &it.process else {
            return;
        };
        let Some((deadline_ms, progress)) = process
            .handover_deadline_ms
            .zip(process.core.handover_progress())
        else {
            return;
        };
        if !progress.is_finished && now_ms < deadline_ms {
            return;
        }
        let is_counted = process.core.membership().voters.contains(&it.id);
        let sees_successor = process.routes.values().any(|other| self.is_ready(*other));
        let is_done = progress.is_finished && progress.slots.is_empty() && sees_successor;
        let has_left = is_done && !is_counted && progress.unconfirmed_rooms == 0;
        let may_go = self.present_hosts().count() > it.cluster_size.max(2);
        let never_returns = it.never_returns;
        self.trace(|| format!("host{host} stops: {progress:?}"));
        self.stop(host);
        if never_returns || (has_left && may_go && self.rng.percent(70)) {
            self.elastic_stats.left += 1;
            self.hosts[host].is_gone = true;
        } else {
            self.elastic_stats.returned += u64::from(!is_counted);
            self.start_later(host);
        }
    }

    /// Kills a node and deletes its disk.
    pub(super) fn destroy(&mut self, host: usize) {
        self.elastic_stats.destroyed += 1;
        self.trace(|| format!("host{host} is destroyed"));
        self.end_process(host);
        self.hosts[host].disk.shut_down_cleanly();
        self.hosts[host].is_gone = true;
        self.lost_writes_at_ms
            .insert(self.hosts[host].id, self.now_ms);
    }

    /// Starts a node from a snapshot of another's disk.
    pub(super) fn clone_host(&mut self, original: usize) -> CheckResult {
        self.elastic_stats.cloned += 1;
        let (host, it) = (self.hosts.len(), &self.hosts[original]);
        self.trace(|| format!("host{host} is a clone of host{original}"));
        let mut clone = Host {
            id: it.id,
            disk: it.disk.clone(),
            boot: it.boot,
            is_unclean: it.process.is_some(),
            ..Host::new(host, it.cluster_size)
        };
        clone.disk.kill(&mut self.rng);
        self.hosts.push(clone);
        self.start(host)
    }

    /// Stops a node, makes all others forget it, and later restarts it with its old disk.
    fn forget_and_restart(&mut self, host: usize) -> CheckResult {
        self.elastic_stats.forgotten += 1;
        self.trace(|| format!("host{host} is forgotten"));
        self.stop(host);
        let id = self.hosts[host].id;
        self.forgotten.insert(id);
        for other in 0..self.hosts.len() {
            if let Some(core) = self.core(other) {
                core.forget(id);
                self.run_actions(other)?;
            }
        }
        let after = self.rng.below(6000);
        self.schedule(after, Event::StartHost(host));
        Ok(())
    }

    /// Returns whether a host is ready to hold slots. A new host must have met its cluster first.
    pub(super) fn is_ready(&self, host: usize) -> bool {
        let it = &self.hosts[host];
        it.process.is_some() && !it.is_draining && !it.awaits_first_contact
    }

    fn boot_of(&self, host: usize) -> Boot {
        let it = &self.hosts[host];
        Boot {
            id: it.id,
            number: it.boot,
            previous: it.previous_boot,
        }
    }

    /// Filters `visible` to the hosts that may use their node ids, as the driver does.
    pub(super) fn filter_by_identity(
        &mut self,
        host: usize,
        mut visible: Vec<usize>,
    ) -> Vec<usize> {
        let (own, now_ms) = (self.boot_of(host), self.now(host).monotonic_ms);
        visible.retain(|other| *other != host);
        let boots: Vec<Boot> = visible.iter().map(|other| self.boot_of(*other)).collect();
        let has_met = visible
            .iter()
            .any(|other| !self.hosts[*other].awaits_first_contact);
        self.hosts[host].awaits_first_contact &= !has_met;
        let processes = visible.iter().flat_map(|it| &self.hosts[*it].process);
        let is_outdated =
            (processes.clone()).any(|it| it.identities.outdated.contains(&(own.id, own.number)));
        let is_forgotten =
            (processes.clone()).any(|it| it.core.membership().forgotten.contains(&own.id));
        let detects = self.rules.is_enabled(Rule::DetectClones);
        let Some(process) = &mut self.hosts[host].process else {
            return visible;
        };
        let mut found = process.clone_detector.check(own, &boots, now_ms);
        found.is_contested &= detects;
        if is_forgotten {
            process.pending_reset = Some(ResetCause::Forgotten);
        } else if (found.is_clone || is_outdated) && detects {
            process.pending_reset = Some(ResetCause::Cloned);
        }
        let accepted = visible.into_iter().zip(boots);
        let accepted = accepted.filter(|(_, it)| found.accepted.get(&it.id) == Some(&it.number));
        process.routes = accepted.map(|(other, boot)| (boot.id, other)).collect();
        process.identities = found;
        process.routes.values().copied().chain([host]).collect()
    }

    /// Gives a node a new identity, and stores that before anything else happens.
    pub(super) fn reset_identity(&mut self, host: usize, cause: ResetCause) -> CheckResult {
        self.elastic_stats.identity_resets += 1;
        self.trace(|| format!("host{host} is reset: {cause:?}"));
        self.next_id += 1;
        let id = NodeId(1000 + self.next_id);
        let process = self.hosts[host].process.as_ref();
        let sockets: Vec<u64> = process
            .iter()
            .flat_map(|it| it.sockets.keys())
            .copied()
            .collect();
        sockets
            .into_iter()
            .for_each(|conn| self.interrupt_socket(host, conn));
        let it = &mut self.hosts[host];
        (it.id, it.previous_boot) = (id, None);
        if let Some(process) = &mut it.process {
            process.request_purposes.clear();
            process.identities = Default::default();
            process.core.reset_identity(id, cause);
        }
        self.run_actions(host)?;
        let disk = &mut self.hosts[host].disk;
        disk.shut_down_cleanly();
        Ok(())
    }
}
