//! Random client operations, operator actions and injected faults.

use bytes::Bytes;

use super::{CheckResult, Event, SimWorld};
use crate::proto::RoomKey;

/// Number of rooms: few enough for constant churn, but more than fit in one snapshot frame.
const ROOM_COUNT: u64 = 10;
const COUNTER_KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// Lifetimes of counts that expire during a run, and of counts that outlive it.
const SHORT_TTL_MS: u64 = 2000;
const LONG_TTL_MS: u64 = 3_600_000;

impl SimWorld {
    pub(super) fn run_random_operation(&mut self) -> CheckResult {
        if self.have_faults_stopped {
            return Ok(());
        }
        let host = self.rng.next_below(self.hosts.len() as u64) as usize;
        let inject_fault = self
            .rng
            .true_with_percent_chance(self.fault_injection_percent);
        match self.rng.next_below(1000) {
            0..560 => self.join_or_leave_random_room(host)?,
            560..780 => self.set_random_counter_value(host)?,
            780..800 => self.join_or_leave_many_rooms(host)?,
            _ if !inject_fault => {}
            800..850 => self.break_random_link(),
            850..880 => self.partition_random_hosts(),
            880..920 => self.falsely_mark_peer_dead(host),
            920..940 => self.pause_process(host),
            940..960 => self.kill_process(host),
            960..965 => self.drain_host(host)?,
            965..980 => {
                let duration_ms = self.rng.next_below(8000);
                self.make_undialable(host, duration_ms);
            }
            _ => self.jump_wall_clock(host),
        }
        self.check_invariants(host)?;
        let after = self.rng.next_below(60);
        self.schedule_event(after, Event::RandomOperation);
        Ok(())
    }

    fn is_process_running(&self, host: usize) -> bool {
        self.hosts[host].process.is_some() && !self.hosts[host].is_paused
    }

    fn join_or_leave_random_room(&mut self, host: usize) -> CheckResult {
        let room = self.rng.next_below(ROOM_COUNT);
        if !self.is_process_running(host) {
            return Ok(());
        }
        if let Some((process, now_ms)) = self.process_and_clock(host) {
            if process.join_seq_by_room.remove(&room).is_some() {
                process.node.leave_room(RoomKey(room), now_ms);
            } else {
                let seq = process.node.join_room(RoomKey(room), now_ms);
                process.join_seq_by_room.insert(room, seq);
            }
        }
        self.stats.interest_changes += 1;
        self.run_actions(host)
    }

    /// Joins or leaves more rooms at once than the change log retains for a lagging link.
    fn join_or_leave_many_rooms(&mut self, host: usize) -> CheckResult {
        for _ in 0..3 * ROOM_COUNT {
            self.join_or_leave_random_room(host)?;
        }
        Ok(())
    }

    fn set_random_counter_value(&mut self, host: usize) -> CheckResult {
        if !self.is_process_running(host) {
            return Ok(());
        }
        let key = Bytes::from_static(self.rng.pick(&COUNTER_KEYS).as_bytes());
        let mut parts = Vec::new();
        if self.rng.true_with_percent_chance(80) {
            let duration_ms = *self.rng.pick(&[SHORT_TTL_MS, LONG_TTL_MS]);
            parts.push((self.now_ms + duration_ms, 1 + self.rng.next_below(5) as u32));
            parts.push((self.now_ms + LONG_TTL_MS, 10));
        }
        self.hosts[host].counts_by_key.insert(key.clone(), parts);
        self.report_counter_to_node(host, key)
    }

    /// Passes a host's current count for `key` to its node.
    pub(super) fn report_counter_to_node(&mut self, host: usize, key: Bytes) -> CheckResult {
        let world_ms = self.now_ms;
        let parts = self.hosts[host]
            .counts_by_key
            .get(&key)
            .into_iter()
            .flatten();
        let parts = parts.filter(|(until_ms, _)| *until_ms > world_ms);
        let parts = parts.map(|(until_ms, amount)| ((until_ms - world_ms) as u32, *amount));
        let parts: Vec<_> = parts.collect();
        if let Some((process, now_ms)) = self.process_and_clock(host) {
            process.node.set_local_counter_share(key, &parts, now_ms);
        }
        self.run_actions(host)
    }

    fn break_random_link(&mut self) {
        let up = self
            .links
            .iter()
            .filter(|(_, it)| it.is_up_at_target && !it.is_broken);
        let up: Vec<_> = up.map(|(link, _)| *link).collect();
        if !up.is_empty() {
            let link = *self.rng.pick(&up);
            self.stats.links_lost += 1;
            self.break_link(link);
        }
    }

    /// Cuts the routes between a host and one or all others, in one or both directions.
    fn partition_random_hosts(&mut self) {
        let hosts = self.hosts.len();
        let host = self.rng.next_below(hosts as u64) as usize;
        let other = self.rng.next_below(hosts as u64) as usize;
        let isolates_host = self.rng.true_with_percent_chance(30);
        let directions = 1 + self.rng.next_below(3);
        let duration_ms = 300 + self.rng.next_below(5000);
        for to in (0..hosts).filter(|to| *to != host && (isolates_host || *to == other)) {
            for (bit, route) in [(1, (host, to)), (2, (to, host))] {
                if directions & bit != 0 {
                    self.stats.routes_blocked += 1;
                    self.partitioned_host_pairs.insert(route);
                    self.schedule_event(duration_ms, Event::HealPartition(route.0, route.1));
                }
            }
        }
    }

    /// Breaks the links to a host, and lets dials to it time out. Its own links keep working.
    pub(super) fn make_undialable(&mut self, host: usize, duration_ms: u64) {
        self.hosts[host].undialable_until_ms = self.now_ms + duration_ms;
        for link in self.links_of_host(host) {
            if self.links[&link].target_host_and_boot.0 == host {
                self.break_link(link);
            }
        }
    }

    fn pause_process(&mut self, host: usize) {
        let duration_ms = 200 + self.rng.next_below(4000);
        let is_running = self.is_process_running(host);
        if let Some((process, _)) = self.process_and_clock(host).filter(|_| is_running) {
            let boot = process.boot_id;
            self.stats.suspends += 1;
            self.hosts[host].is_paused = true;
            self.schedule_event(duration_ms, Event::ResumeProcess(host, boot));
        }
    }

    fn kill_process(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            self.stats.kills += 1;
            self.terminate_process(host);
            let after = self.rng.next_below(3) * self.rng.next_below(2500);
            self.schedule_event(after, Event::StartProcess(host));
        }
    }

    fn drain_host(&mut self, host: usize) -> CheckResult {
        if !self.is_process_running(host) {
            return Ok(());
        }
        if let Some((process, now_ms)) = self.process_and_clock(host) {
            process.node.start_draining(now_ms);
        }
        self.stats.drains += 1;
        self.run_actions(host)
    }

    /// Steps the wall clock, backward or forward with equal probability.
    fn jump_wall_clock(&mut self, host: usize) {
        self.hosts[host].clock_offset_ms = self.rng.next_below(1_000_000);
    }
}
