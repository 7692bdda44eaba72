//! Operations of an orchestrator on a cluster: nodes join, leave, are destroyed, return with their
//! disks, and are cloned.

use std::collections::BTreeSet;

use super::host::Host;
use super::{CheckResult, Event, FaultProfile, World};
use crate::slots::{IdentityResetCause, NodeId};

/// Maximum number of hosts at a time.
const MAX_HOSTS: usize = 7;
/// Deadline of a handover.
const DRAIN_DEADLINE_MS: u64 = 8000;

impl World {
    pub(super) fn hosts_still_in_cluster(&self) -> impl Iterator<Item = &Host> + Clone {
        self.hosts.iter().filter(|host| !host.has_left_permanently)
    }

    /// Whether two hosts have the same id. No other fault is injected meanwhile, because a clone
    /// that is partitioned from its original is indistinguishable from a restart.
    pub(super) fn has_duplicate_node_id(&self) -> bool {
        let ids: BTreeSet<NodeId> = self.hosts_still_in_cluster().map(|host| host.id).collect();
        ids.len() < self.hosts_still_in_cluster().count()
    }

    /// May perform a random operation that the state of the cluster allows.
    pub(super) fn random_membership_operation(&mut self, host: usize) -> CheckResult {
        let percent = self.fault_rates.membership_change_percent;
        if !self.rng.true_with_percent_chance(percent) {
            return Ok(());
        }
        let is_healthy = self.check_cluster_healthy().is_ok();
        let is_running = self.hosts[host].process.is_some();
        let (count, size) = (
            self.hosts_still_in_cluster().count(),
            self.hosts[host].cluster_size,
        );
        let may_change = is_healthy
            || (self.fault_profile != FaultProfile::SingleFault && !self.has_duplicate_node_id());
        match self.rng.next_below(100) {
            0..30 if may_change && count < MAX_HOSTS => {
                let several = self.rng.next_below(3);
                (0..=several).try_for_each(|_| self.join_new_host())?;
            }
            30..70 if may_change && count > size.max(2) => self.start_handover(host),
            70..80 if is_healthy && is_running && count >= 3 => {
                self.destroy_host(host);
                self.join_new_host()?;
            }
            // The clone of a single node is another cluster, which is the subject of `machines`.
            80..85 | 95.. if is_healthy && is_running && (2..MAX_HOSTS).contains(&count) => {
                self.clone_host(host)?;
            }
            85..95 if is_healthy && is_running && count >= 3 => {
                self.forget_node_then_restart_it(host)?
            }
            _ => {}
        }
        Ok(())
    }

    /// Starts a node with an empty disk.
    pub(in crate::sim) fn join_new_host(&mut self) -> CheckResult {
        self.membership_stats.joined += 1;
        let host = self.hosts.len();
        self.trace(|| format!("host{host} joins"));
        self.hosts.push(Host::new(host, self.hosts[0].cluster_size));
        self.start_host(host)
    }

    /// Simulates SIGTERM: the host starts draining and handing over its slots.
    pub(super) fn start_handover(&mut self, host: usize) {
        let deadline_ms = self.host_clock(host).monotonic_ms + DRAIN_DEADLINE_MS;
        let it = &mut self.hosts[host];
        if let Some(process) = it
            .process
            .as_mut()
            .filter(|it| it.handover_deadline_ms.is_none())
        {
            (it.is_draining, self.has_had_handover) = (true, true);
            process.handover_deadline_ms = Some(deadline_ms);
            process.slot_protocol.start_handover(deadline_ms);
            self.trace(|| format!("host{host} drains"));
        }
    }

    /// Stops a draining node once its handover has finished or timed out. The node stays away only
    /// if it has left the roster with nothing to report.
    pub(super) fn stop_host_if_handover_done(&mut self, host: usize) {
        let (now_ms, it) = (self.host_clock(host).monotonic_ms, &self.hosts[host]);
        let Some(process) = &it.process else {
            return;
        };
        let Some((deadline_ms, progress)) = process
            .handover_deadline_ms
            .zip(process.slot_protocol.handover_progress())
        else {
            return;
        };
        if !progress.is_finished && now_ms < deadline_ms {
            return;
        }
        // A node that is cut off may not know of its promotion.
        let latest_roster = self.agreed_rosters.values().next_back();
        let is_counted = process.slot_protocol.membership().voters.contains(&it.id)
            || latest_roster.is_some_and(|roster| roster.voters.contains(&it.id));
        let sees_successor = self
            .peer_hosts(host)
            .into_iter()
            .any(|other| self.is_host_ready(other));
        let is_done = progress.is_finished && progress.pending_slots.is_empty() && sees_successor;
        let has_left = is_done && !is_counted && progress.unconfirmed_room_count == 0;
        let may_go = self.hosts_still_in_cluster().count() > it.cluster_size.max(2);
        let never_returns = it.stays_down_after_handover;
        let may_go = may_go && self.lineages.is_none();
        self.trace(|| format!("host{host} stops: {progress:?}"));
        self.stop_host(host);
        if never_returns || (has_left && may_go && self.rng.true_with_percent_chance(70)) {
            self.membership_stats.left += 1;
            self.hosts[host].has_left_permanently = true;
        } else {
            self.membership_stats.returned += u64::from(!is_counted);
            self.schedule_restart(host);
        }
    }

    /// Kills a node and deletes its disk.
    pub(super) fn destroy_host(&mut self, host: usize) {
        self.membership_stats.destroyed += 1;
        self.trace(|| format!("host{host} is destroyed"));
        self.end_process(host);
        self.hosts[host].disk.shut_down_cleanly();
        self.hosts[host].has_left_permanently = true;
        self.last_write_loss_ms_by_node
            .insert(self.hosts[host].id, self.now_ms);
    }

    /// Starts a node from a snapshot of another's disk.
    pub(super) fn clone_host(&mut self, original: usize) -> CheckResult {
        self.membership_stats.cloned += 1;
        let (host, it) = (self.hosts.len(), &self.hosts[original]);
        self.trace(|| format!("host{host} is a clone of host{original}"));
        let mut clone = Host {
            id: it.id,
            disk: it.disk.clone(),
            metadata: it.metadata.clone(),
            boot_number: it.boot_number,
            had_unclean_shutdown: it.process.is_some(),
            ..Host::new(host, it.cluster_size)
        };
        clone.disk.simulate_process_kill(&mut self.rng);
        self.hosts.push(clone);
        self.start_host(host)
    }

    /// Stops a node, makes all others forget it, and later restarts it with its old disk.
    fn forget_node_then_restart_it(&mut self, host: usize) -> CheckResult {
        self.membership_stats.forgotten += 1;
        self.trace(|| format!("host{host} is forgotten"));
        self.stop_host(host);
        self.forget_host(host)?;
        let after = self.rng.next_below(6000);
        self.schedule_event(after, Event::StartHost(host));
        Ok(())
    }

    /// Makes all running nodes forget a host's id.
    pub(super) fn forget_host(&mut self, host: usize) -> CheckResult {
        self.forget_id(self.hosts[host].id)
    }

    pub(super) fn forget_id(&mut self, id: NodeId) -> CheckResult {
        self.forgotten_nodes.insert(id);
        for other in 0..self.hosts.len() {
            if let Some(core) = self.slot_protocol_mut(other) {
                core.forget_node(id);
                self.run_actions(other)?;
            }
        }
        Ok(())
    }

    /// Returns whether a host is ready to hold slots.
    pub(super) fn is_host_ready(&self, host: usize) -> bool {
        let it = &self.hosts[host];
        it.process.as_ref().is_some_and(|it| it.joining.is_ready)
            && !it.is_draining
            && !it.is_disk_hung
    }

    /// Gives a node a new identity, and stores that before anything else happens.
    pub(super) fn assign_new_node_id(
        &mut self,
        host: usize,
        cause: IdentityResetCause,
    ) -> CheckResult {
        self.membership_stats.identity_resets += 1;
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
            .for_each(|conn| self.close_interrupted_socket(host, conn));
        let it = &mut self.hosts[host];
        (it.id, it.previous_boot_number) = (id, None);
        if let Some(process) = &mut it.process {
            process.request_purposes.clear();
            process.slot_protocol.reset_node_identity(id);
        }
        self.run_actions(host)?;
        let disk = &mut self.hosts[host].disk;
        disk.shut_down_cleanly();
        Ok(())
    }
}
