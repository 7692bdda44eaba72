//! Random backend emits, operator actions and fault injection.

use bytes::Bytes;

use super::host::Emit;
use super::{CheckResult, Event, FaultProfile, World};
use crate::slots::{Room, SlotNo};

/// Room names, each with its slot.
pub(super) const ROOMS: [(&str, SlotNo); 5] =
    [("a:0", 0), ("b:0", 0), ("c:0", 0), ("a:1", 1), ("b:1", 1)];

pub(super) fn room_key(name: &'static str) -> Room {
    Bytes::from_static(name.as_bytes())
}

impl World {
    pub(super) fn run_random_operation(&mut self) -> CheckResult {
        if self.faults_stopped {
            return Ok(());
        }
        let host = self.rng.next_below(self.hosts.len() as u64) as usize;
        if self.fault_rates.has_deletions {
            self.step_deletions(host)?;
        }
        if self.fault_rates.is_aged && self.rng.true_with_percent_chance(10) {
            self.emit_to_short_lived_room(host)?;
        }
        let single_fault = self.fault_profile == FaultProfile::SingleFault;
        match self.rng.next_below(1000) {
            0..500 => self.emit_random_event(host)?,
            500..600 => self.retry_emit(host)?,
            600..640 => self.hosts[host].disk.make_flushed_batches_durable(),
            640..760 => self.random_membership_operation(host)?,
            760..800 => {}
            _ if !self
                .rng
                .true_with_percent_chance(self.fault_injection_percent) => {}
            _ if single_fault && self.check_cluster_healthy().is_err() => {}
            _ if self.has_duplicate_node_id() => {}
            800..880 => self.block_random_link(),
            880..910 => self.suspect_random_peer_is_dead(host),
            910..940 => self.kill_host(host),
            940..960 => self.inject_power_cut(host),
            960..970 => self.drain_or_stop_host(host)?,
            _ => self.jump_wall_clock(host),
        }
        let after = self.rng.next_below(self.fault_rates.operation_interval_ms);
        self.schedule_event(after, Event::RandomOperation);
        Ok(())
    }

    pub(super) fn emit_random_event(&mut self, host: usize) -> CheckResult {
        let (name, slot) = *self.rng.pick(&ROOMS);
        self.next_id += 1;
        let id = Bytes::from(format!("id{}", self.next_id));
        let emit = Emit {
            slot,
            room: room_key(name),
            id,
        };
        if self.rng.true_with_percent_chance(10) {
            // The backend retries this emit whatever the response.
            self.emits_with_unknown_outcome.push(emit.clone());
        }
        self.submit_emit(host, emit)
    }

    fn retry_emit(&mut self, host: usize) -> CheckResult {
        if self.emits_with_unknown_outcome.is_empty() {
            return Ok(());
        }
        self.stats.emits_retried += 1;
        let at = self
            .rng
            .next_below(self.emits_with_unknown_outcome.len() as u64) as usize;
        let emit = self.emits_with_unknown_outcome.swap_remove(at);
        self.submit_emit(host, emit)
    }

    /// Splits the hosts into two random groups and blocks all links between them.
    fn partition_randomly(&mut self) {
        let duration_ms = 300 + self.rng.next_below(self.fault_rates.link_outage_ms);
        let sides: Vec<bool> = self
            .hosts
            .iter()
            .map(|_| self.rng.true_with_percent_chance(50))
            .collect();
        let members = self.hosts.iter().zip(&sides);
        let (left, right): (Vec<_>, Vec<_>) = members
            .filter(|(host, _)| !host.has_left_permanently)
            .partition(|(_, side)| **side);
        let minority = std::cmp::min_by_key(left, right, Vec::len);
        self.minority_nodes = minority.iter().map(|(host, _)| host.id).collect();
        for (from, side) in sides.iter().enumerate() {
            for (to, other) in sides.iter().enumerate() {
                if side != other {
                    self.stats.links_blocked += 1;
                    self.blocked_links.insert((from, to));
                    self.schedule_event(duration_ms, Event::HealLink(from, to));
                }
            }
        }
    }

    /// Blocks the links between a host and one or all other hosts, in one or both directions.
    fn block_random_link(&mut self) {
        if self.fault_rates.partition_percent > 0
            && self
                .rng
                .true_with_percent_chance(self.fault_rates.partition_percent)
        {
            return self.partition_randomly();
        }
        let hosts = self.hosts.len();
        let host = self.rng.next_below(hosts as u64) as usize;
        let other = self.rng.next_below(hosts as u64) as usize;
        let isolates_host = self.rng.true_with_percent_chance(40);
        let directions = 1 + self.rng.next_below(3);
        let duration_ms = 300 + self.rng.next_below(self.fault_rates.link_outage_ms);
        for to in (0..hosts).filter(|to| *to != host && (isolates_host || *to == other)) {
            for (bit, link) in [(1, (host, to)), (2, (to, host))] {
                if directions & bit != 0 {
                    self.stats.links_blocked += 1;
                    self.blocked_links.insert(link);
                    self.schedule_event(duration_ms, Event::HealLink(link.0, link.1));
                }
            }
        }
    }

    /// May pause or isolate a host that has just received a claim, which its gossip still lacks.
    pub(super) fn maybe_inject_fault_after_slot_move(&mut self, host: usize) {
        let percent = self.fault_rates.fault_after_slot_move_percent;
        if self.faults_stopped
            || self.fault_profile == FaultProfile::SingleFault
            || !self.rng.true_with_percent_chance(percent)
            || self.has_duplicate_node_id()
        {
            return;
        }
        let duration_ms = 2000 + self.rng.next_below(6000);
        if self.rng.true_with_percent_chance(50) {
            self.trace(|| format!("host{host} is isolated for {duration_ms} ms"));
            for other in (0..self.hosts.len()).filter(|it| *it != host) {
                for (from, to) in [(host, other), (other, host)] {
                    self.blocked_links.insert((from, to));
                    self.schedule_event(duration_ms, Event::HealLink(from, to));
                }
            }
        } else if let Some(process) = &mut self.hosts[host].process {
            process.paused_until_ms = self.now_ms + duration_ms;
            process.gossip.interrupt();
            self.trace(|| format!("host{host} is paused for {duration_ms} ms"));
        }
    }

    fn suspect_random_peer_is_dead(&mut self, host: usize) {
        let other = self.rng.next_below(self.hosts.len() as u64) as usize;
        let until_ms = self.now_ms + self.rng.next_below(5000);
        if let Some(process) = &mut self.hosts[host].process {
            process.suspected_dead_until_ms.insert(other, until_ms);
        }
    }

    pub(super) fn schedule_restart(&mut self, host: usize) {
        let after =
            self.rng.next_below(3) * self.rng.next_below(self.fault_rates.max_host_downtime_ms);
        self.schedule_event(after, Event::StartHost(host));
    }

    fn kill_host(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            self.stats.kills += 1;
            self.trace(|| format!("kill host{host}"));
            self.end_process(host);
            self.hosts[host].disk.simulate_process_kill(&mut self.rng);
            self.schedule_restart(host);
        }
    }

    fn inject_power_cut(&mut self, host: usize) {
        self.power_off_host(host);
        // Sometimes several hosts lose power at once.
        if self.fault_profile != FaultProfile::SingleFault && self.rng.true_with_percent_chance(15)
        {
            for other in 0..self.hosts.len() {
                if self.rng.true_with_percent_chance(70) {
                    self.power_off_host(other);
                }
            }
        }
    }

    fn power_off_host(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            self.stats.power_cuts += 1;
            self.trace(|| format!("power off host{host}"));
            self.end_process(host);
            self.hosts[host].disk.cut_power(&mut self.rng);
            self.hosts[host].had_unclean_shutdown = true;
            self.last_write_loss_ms_by_node
                .insert(self.hosts[host].id, self.now_ms);
            self.schedule_restart(host);
        }
    }

    /// Starts draining a host, or stops it cleanly if it is already draining.
    fn drain_or_stop_host(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_none() {
            return Ok(());
        }
        self.stats.drains += 1;
        if self.hosts[host].is_draining || self.fault_profile == FaultProfile::SingleFault {
            self.stop_host(host);
            self.schedule_restart(host);
            return Ok(());
        }
        self.hosts[host].is_draining = !self.hosts[host].is_draining;
        Ok(())
    }

    pub(super) fn stop_host(&mut self, host: usize) {
        self.end_process(host);
        self.hosts[host].disk.shut_down_cleanly();
    }

    fn jump_wall_clock(&mut self, host: usize) {
        if self.fault_profile == FaultProfile::ClockSkew {
            self.stats.clock_steps += 1;
            self.hosts[host].clock_offset_ms = self.rng.next_below(200_000);
        }
    }
}
