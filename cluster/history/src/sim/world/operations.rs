//! Random backend emits, operator actions and fault injection.

use bytes::Bytes;

use super::host::{Emit, Host};
use super::{CheckResult, Event, FaultProfile, World};
use crate::slots::{Room, Rule, SlotNo};

/// Room names, each with its slot.
pub(super) const ROOMS: [(&str, SlotNo); 5] =
    [("a:0", 0), ("b:0", 0), ("c:0", 0), ("a:1", 1), ("b:1", 1)];

pub(super) fn room(name: &'static str) -> Room {
    Bytes::from_static(name.as_bytes())
}

impl World {
    pub(super) fn random_operation(&mut self) -> CheckResult {
        if self.faults_stopped {
            return Ok(());
        }
        let host = self.rng.below(self.hosts.len() as u64) as usize;
        // A draining node already counts as one fault, so its departure is the only change allowed
        // next.
        let draining = (0..self.hosts.len()).find(|it| self.hosts[*it].is_draining);
        let single_fault = self.profile == FaultProfile::SingleFault;
        match self.rng.below(1000) {
            0..500 => self.emit_random(host)?,
            500..600 => self.retry_emit(host)?,
            600..640 => self.hosts[host].disk.write_back(),
            640..760 if self.rates.is_elastic => self.orchestrate(host)?,
            760..800 if self.rates.is_elastic => {}
            640..660 => self.grow()?,
            660..690 => self.shrink(draining.unwrap_or(host))?,
            690..800 => self.maybe_grow()?,
            _ if !self.rng.percent(self.fault_percent) => {}
            _ if single_fault && self.check_healthy().is_err() => {}
            _ if single_fault && draining.is_some() => {}
            _ if self.has_clone() => {}
            800..880 => self.block_random_link(),
            880..910 => self.suspect_random_peer(host),
            910..940 => self.kill(host),
            940..960 => self.cut_power(host),
            960..970 => self.drain(host)?,
            _ => self.step_clock(host),
        }
        let after = self.rng.below(self.rates.operation_interval_ms);
        self.schedule(after, Event::RandomOperation);
        Ok(())
    }

    pub(super) fn emit_random(&mut self, host: usize) -> CheckResult {
        let (name, slot) = *self.rng.pick(&ROOMS);
        self.next_id += 1;
        let id = Bytes::from(format!("id{}", self.next_id));
        let emit = Emit {
            slot,
            room: room(name),
            id,
        };
        if self.rng.percent(10) {
            // The backend retries this emit whatever the response.
            self.unresolved_emits.push(emit.clone());
        }
        self.emit(host, emit)
    }

    fn retry_emit(&mut self, host: usize) -> CheckResult {
        if self.unresolved_emits.is_empty() {
            return Ok(());
        }
        self.stats.emits_retried += 1;
        let at = self.rng.below(self.unresolved_emits.len() as u64) as usize;
        let emit = self.unresolved_emits.swap_remove(at);
        self.emit(host, emit)
    }

    fn maybe_grow(&mut self) -> CheckResult {
        if self.rates.grow_percent > 0 && self.rng.percent(self.rates.grow_percent) {
            return self.grow();
        }
        Ok(())
    }

    /// Splits the hosts into two random groups and blocks all links between them.
    fn partition_randomly(&mut self) {
        let duration_ms = 300 + self.rng.below(self.rates.link_outage_ms);
        let sides: Vec<bool> = self.hosts.iter().map(|_| self.rng.percent(50)).collect();
        for (from, side) in sides.iter().enumerate() {
            for (to, other) in sides.iter().enumerate() {
                if side != other {
                    self.stats.links_blocked += 1;
                    self.blocked_links.insert((from, to));
                    self.schedule(duration_ms, Event::HealLink(from, to));
                }
            }
        }
    }

    /// Blocks the links between a host and one or all other hosts, in one or both directions.
    fn block_random_link(&mut self) {
        if self.rates.partition_percent > 0 && self.rng.percent(self.rates.partition_percent) {
            return self.partition_randomly();
        }
        let hosts = self.hosts.len();
        let host = self.rng.below(hosts as u64) as usize;
        let other = self.rng.below(hosts as u64) as usize;
        let isolates_host = self.rng.percent(40);
        let directions = 1 + self.rng.below(3);
        let duration_ms = 300 + self.rng.below(self.rates.link_outage_ms);
        for to in (0..hosts).filter(|to| *to != host && (isolates_host || *to == other)) {
            for (bit, link) in [(1, (host, to)), (2, (to, host))] {
                if directions & bit != 0 {
                    self.stats.links_blocked += 1;
                    self.blocked_links.insert(link);
                    self.schedule(duration_ms, Event::HealLink(link.0, link.1));
                }
            }
        }
    }

    fn suspect_random_peer(&mut self, host: usize) {
        let other = self.rng.below(self.hosts.len() as u64) as usize;
        let until_ms = self.now_ms + self.rng.below(5000);
        if let Some(process) = &mut self.hosts[host].process {
            process.suspected_until_ms.insert(other, until_ms);
        }
    }

    pub(super) fn start_later(&mut self, host: usize) {
        let after = self.rng.below(3) * self.rng.below(self.rates.downtime_ms);
        self.schedule(after, Event::StartHost(host));
    }

    fn kill(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            self.stats.kills += 1;
            self.trace(|| format!("kill host{host}"));
            self.end_process(host);
            self.hosts[host].disk.kill(&mut self.rng);
            self.start_later(host);
        }
    }

    fn cut_power(&mut self, host: usize) {
        self.power_off(host);
        // Sometimes several hosts lose power at once.
        if self.profile != FaultProfile::SingleFault && self.rng.percent(15) {
            for other in 0..self.hosts.len() {
                if self.rng.percent(70) {
                    self.power_off(other);
                }
            }
        }
    }

    fn power_off(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            self.stats.power_cuts += 1;
            self.trace(|| format!("power off host{host}"));
            self.end_process(host);
            self.hosts[host].disk.cut_power(&mut self.rng);
            self.hosts[host].is_unclean = true;
            self.lost_writes_at_ms
                .insert(self.hosts[host].id, self.now_ms);
            self.start_later(host);
        }
    }

    /// Starts draining a host, or stops it cleanly if it is already draining.
    fn drain(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_none() {
            return Ok(());
        }
        self.stats.drains += 1;
        if self.hosts[host].is_draining || self.profile == FaultProfile::SingleFault {
            self.stop(host);
            self.start_later(host);
            return Ok(());
        }
        self.hosts[host].is_draining = !self.hosts[host].is_draining;
        Ok(())
    }

    pub(super) fn stop(&mut self, host: usize) {
        self.end_process(host);
        self.hosts[host].disk.shut_down_cleanly();
    }

    fn step_clock(&mut self, host: usize) {
        if self.profile == FaultProfile::ClockSkew {
            self.stats.clock_steps += 1;
            self.hosts[host].clock_offset_ms = self.rng.below(200_000);
        }
    }

    /// Adds a node if the cluster is healthy.
    pub(super) fn grow(&mut self) -> CheckResult {
        let count = self.hosts.iter().filter(|host| !host.is_gone).count();
        let draining = self.hosts.iter().any(|host| host.is_draining);
        if count >= 5 || draining || self.check_healthy().is_err() {
            return Ok(());
        }
        if !self.rules.is_enabled(Rule::ReopenOnGrowth) {
            // Without this rule, nothing delays the next addition.
            self.schedule(400, Event::AddHost);
        }
        self.stats.hosts_added += 1;
        self.trace(|| format!("host{} is new", self.hosts.len()));
        let host = self.hosts.len();
        self.hosts.push(Host::new(host, count + 1));
        self.start(host)
    }

    /// Permanently removes a node if the cluster is healthy and the node holds no slots.
    fn shrink(&mut self, host: usize) -> CheckResult {
        let count = self.hosts.iter().filter(|host| !host.is_gone).count();
        let it = &self.hosts[host];
        let mut others = self.hosts.iter().enumerate().filter(|(it, _)| *it != host);
        if others.any(|(_, other)| other.is_draining) {
            return Ok(());
        }
        let min_hosts = if self.profile == FaultProfile::SingleFault {
            3
        } else {
            2
        };
        if count < min_hosts
            || it.is_gone
            || self.check_healthy().is_err()
            || self.holds_any_slot(host)
        {
            return Ok(());
        }
        if !it.is_draining && !self.rng.percent(50) {
            self.hosts[host].is_draining = true;
            return Ok(());
        }
        self.stats.hosts_removed += 1;
        self.trace(|| format!("host{host} is forgotten"));
        self.stop(host);
        let id = self.hosts[host].id;
        self.hosts[host].is_gone = true;
        for other in 0..self.hosts.len() {
            let size = self.hosts[other].cluster_size.min(count - 1);
            self.hosts[other].cluster_size = size;
            if let Some(core) = self.core(other) {
                core.forget(id);
                core.resize(size as u64);
                self.schedule_actions(other)?;
            } else {
                let membership = &mut self.hosts[other].disk.membership;
                membership.voters.remove(&id);
                membership.forgotten.insert(id);
            }
        }
        Ok(())
    }
}
