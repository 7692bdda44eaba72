//! Building blocks for scripted scenarios, in which every step is explicit and only delays are
//! random.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::host::Emit;
use super::operations::room_key;
use super::{CheckResult, Client, Event, FaultProfile, FaultRates, World};
use crate::slots::{EnabledRules, Membership, SlotMessage};
use tidings_test_support::sim::SimRng;

/// The slot and the room that scenarios use.
const SCENARIO_SLOT: u8 = 0;
const SCENARIO_ROOM: &str = "a:0";

/// Selects messages by receiving host and by content.
type MessageFilter = (BTreeSet<usize>, fn(&SlotMessage) -> bool);

/// Holds messages back until they are released, and captures messages for a second delivery.
#[derive(Default)]
pub(super) struct MessageInterceptor {
    hold_filter: Option<MessageFilter>,
    held_messages: Vec<Event>,
    capture_filter: Option<MessageFilter>,
    captured_messages: Vec<Event>,
}

impl MessageInterceptor {
    /// Applies the filters to an event. Returns whether it is a message that is now held back.
    pub(super) fn intercept(&mut self, event: &Event) -> bool {
        let Event::MessageArrives {
            from_and_to_hosts: (_, to),
            slot: SCENARIO_SLOT,
            message,
            ..
        } = event
        else {
            return false;
        };
        let is_match =
            |(hosts, predicate): &MessageFilter| hosts.contains(to) && predicate(message);
        if self.capture_filter.as_ref().is_some_and(is_match) {
            self.captured_messages.push(event.clone());
        }
        let is_held = self.hold_filter.as_ref().is_some_and(is_match);
        if is_held {
            self.held_messages.push(event.clone());
        }
        is_held
    }
}

fn host_indexes(ids: &[usize]) -> BTreeSet<usize> {
    ids.iter().map(|id| id - 1).collect()
}

/// Scenario steps. Hosts are identified by node id; their placement order for the slot is 1, 3, 2,
/// 4, 5.
impl World {
    /// Creates a world with the configured `size`, and runs it until all `hosts` are voters.
    pub(in crate::sim) fn new_cluster(
        seed: u64,
        hosts: usize,
        size: usize,
        rules: EnabledRules,
    ) -> Result<Self, String> {
        let mut world = Self::new_stopped(seed, size, rules);
        (0..size).try_for_each(|host| world.start_host(host))?;
        world.run_until_healthy()?;
        for _ in size..hosts {
            world.join_new_host()?;
            world.run_until_healthy()?;
        }
        Ok(world)
    }

    /// Creates a world of `hosts` voters without a history, and starts those in `started`.
    pub(in crate::sim) fn new_scenario(
        seed: u64,
        hosts: usize,
        started: &[usize],
        rules: EnabledRules,
    ) -> Result<Self, String> {
        let mut world = Self::new_stopped(seed, hosts, rules);
        world.store_first_roster(hosts);
        for id in started {
            world.start_host(id - 1)?;
        }
        Ok(world)
    }

    /// Makes the first `count` hosts the voters of version 1.
    pub(super) fn store_first_roster(&mut self, count: usize) {
        let membership = Membership::founded(count as u64);
        for host in &mut self.hosts[..count] {
            host.disk.membership = membership.clone();
        }
        self.agreed_rosters
            .extend(membership.agreed_roster.map(|it| (1, it)));
    }

    fn new_stopped(seed: u64, hosts: usize, rules: EnabledRules) -> Self {
        let mut world = Self::new(
            SimRng::new(seed),
            FaultProfile::ConcurrentFaults,
            FaultRates::fault_free(hosts),
            rules,
        );
        world.scheduled_events.clear();
        world.clients.clear();
        world.max_message_delay_ms = 2;
        world
    }

    pub(in crate::sim) fn run_for(&mut self, ms: u64) -> CheckResult {
        let until_ms = self.now_ms + ms;
        self.run_until(until_ms)
    }

    /// Runs until every slot has an owner with a quorum-committed epoch.
    pub(in crate::sim) fn run_until_healthy(&mut self) -> CheckResult {
        self.run_until_healthy_within(10_000)
    }

    pub(super) fn run_until_healthy_within(&mut self, ms: u64) -> CheckResult {
        for _ in 0..ms / 50 {
            self.run_for(50)?;
            if self.check_cluster_healthy().is_ok() {
                return Ok(());
            }
        }
        Err(format!(
            "the cluster did not become healthy: {:?}",
            self.check_cluster_healthy()
        ))
    }

    /// Runs until host `id` owns the scenario's slot and the slot's replicas are the nodes in `by`.
    pub(in crate::sim) fn run_until_slot_owned(&mut self, id: usize, by: &[u64]) -> CheckResult {
        for _ in 0..1000 {
            if let Some(peek) = self
                .slot_protocol_mut(id - 1)
                .map(|core| core.replica_snapshot(SCENARIO_SLOT))
            {
                let copies = peek.replica_set.iter().map(|it| it.0);
                if peek.owned_epoch.is_some() && copies.eq(by.iter().copied()) {
                    return Ok(());
                }
            }
            self.run_for(5)?;
        }
        Err(format!(
            "host {id} does not own the slot with replicas {by:?}"
        ))
    }

    /// Emits an event with the id `name` at a host.
    pub(in crate::sim) fn emit_with_id(&mut self, id: usize, name: &'static str) -> CheckResult {
        self.emit_with_id_to_room(SCENARIO_ROOM, id, name)
    }

    /// Emits an event with the id `name` to the given room.
    pub(in crate::sim) fn emit_with_id_to_room(
        &mut self,
        room_name: &'static str,
        id: usize,
        name: &'static str,
    ) -> CheckResult {
        let emit = Emit {
            slot: SCENARIO_SLOT,
            room: room_key(room_name),
            id: Bytes::from_static(name.as_bytes()),
        };
        self.submit_emit(id - 1, emit)
    }

    /// Emits an event with a generated id.
    pub(in crate::sim) fn emit_with_generated_id(&mut self, id: usize) -> CheckResult {
        self.next_id += 1;
        let emit = Emit {
            slot: SCENARIO_SLOT,
            room: room_key(SCENARIO_ROOM),
            id: Bytes::from(format!("id{}", self.next_id)),
        };
        self.submit_emit(id - 1, emit)
    }

    /// Checks the guarantee for single faults: every quorum-committed event is readable.
    pub(in crate::sim) fn check_no_committed_event_lost(&mut self) -> CheckResult {
        self.fault_profile = FaultProfile::SingleFault;
        self.check_committed_events_readable()
    }

    /// Makes all of a host's log writes durable, so that no later fault can lose them.
    pub(in crate::sim) fn make_log_writes_durable(&mut self, id: usize) {
        let disk = &mut self.hosts[id - 1].disk;
        disk.flush_all();
        disk.make_flushed_batches_durable();
    }

    pub(in crate::sim) fn kill_node(&mut self, id: usize) {
        self.end_process(id - 1);
        self.hosts[id - 1].disk.simulate_process_kill(&mut self.rng);
    }

    /// Cuts a host's power, which loses everything that is not durable.
    pub(in crate::sim) fn power_off_node(&mut self, id: usize) {
        self.end_process(id - 1);
        self.hosts[id - 1].disk.lose_unsynced_writes();
        self.hosts[id - 1].had_unclean_shutdown = true;
    }

    pub(in crate::sim) fn start_node(&mut self, id: usize) -> CheckResult {
        self.start_host(id - 1)
    }

    /// Makes a host start opening the slot, whatever its place in the placement order.
    pub(in crate::sim) fn start_opening_slot(&mut self, id: usize) -> CheckResult {
        if let Some(core) = self.slot_protocol_mut(id - 1) {
            core.start_opening_slot(SCENARIO_SLOT);
        }
        self.run_actions(id - 1)
    }

    /// Sends a host SIGTERM.
    pub(in crate::sim) fn drain_node(&mut self, id: usize) {
        self.start_handover(id - 1);
    }

    /// Sends a host SIGTERM, after which it never comes back.
    pub(in crate::sim) fn terminate_node(&mut self, id: usize) {
        self.hosts[id - 1].stays_down_after_handover = true;
        self.start_handover(id - 1);
    }

    /// Kills a host and deletes its disk.
    pub(in crate::sim) fn destroy_node(&mut self, id: usize) {
        self.destroy_host(id - 1);
    }

    /// Makes all running nodes forget a node.
    pub(in crate::sim) fn forget_node(&mut self, id: usize) -> CheckResult {
        self.forget_host(id - 1)
    }

    /// Starts a new host from a snapshot of another's disk.
    pub(in crate::sim) fn clone_node(&mut self, id: usize) -> CheckResult {
        self.clone_host(id - 1)
    }

    /// Restarts all hosts with a new timeout for removing dead voters.
    pub(in crate::sim) fn restart_with_removal_timeout(&mut self, ms: u64) -> CheckResult {
        self.fault_rates.remove_dead_voter_after_ms = ms;
        for host in 0..self.hosts.len() {
            self.stop_host(host);
            self.start_host(host)?;
        }
        self.run_for(3000)?;
        self.run_until_healthy()
    }

    /// Returns the voters of the latest roster.
    pub(in crate::sim) fn voters(&self) -> Vec<u64> {
        let latest = self.agreed_rosters.values().next_back();
        let voters = latest.into_iter().flat_map(|roster| &roster.voters);
        voters.map(|id| id.0).collect()
    }

    /// Gives hosts that start from now on the default grace period.
    pub(in crate::sim) fn use_default_grace_period(&mut self) {
        self.fault_rates.grace_period_ms = 10_000;
    }

    /// Sets the memory limit of all running nodes.
    pub(in crate::sim) fn set_memory_limit(&mut self, bytes: u64) {
        let processes = self.hosts.iter_mut().flat_map(|it| &mut it.process);
        processes.for_each(|it| it.slot_protocol.set_memory_limit(bytes));
    }

    /// Makes a percentage of the writes on all disks slow.
    pub(in crate::sim) fn set_slow_disk_percent(&mut self, percent: u64) {
        self.fault_rates.slow_disk_percent = percent;
    }

    /// Sets the time that an fsync takes on all disks.
    pub(in crate::sim) fn set_fsync_time(&mut self, ms: u64) {
        self.hosts.iter_mut().for_each(|it| it.disk.fsync_ms = ms);
    }

    /// Stops a host's fsyncs from completing.
    pub(in crate::sim) fn stall_disk(&mut self, id: usize) {
        self.hosts_with_stalled_disk.insert(id - 1);
    }

    pub(in crate::sim) fn resume_disks(&mut self) {
        self.hosts_with_stalled_disk.clear();
    }

    /// Blocks all links between the given hosts and the others.
    pub(in crate::sim) fn partition(&mut self, ids: &[usize]) {
        let is_in = |host: usize| ids.contains(&(host + 1));
        for from in 0..self.hosts.len() {
            for to in 0..self.hosts.len() {
                if is_in(from) != is_in(to) {
                    self.blocked_links.insert((from, to));
                }
            }
        }
    }

    pub(in crate::sim) fn block_link(&mut self, from: usize, to: usize) {
        self.blocked_links.insert((from - 1, to - 1));
    }

    pub(in crate::sim) fn heal_all_links(&mut self) {
        self.blocked_links.clear();
    }

    /// Holds back matching messages to the given hosts.
    pub(in crate::sim) fn hold_messages(
        &mut self,
        ids: &[usize],
        filter: fn(&SlotMessage) -> bool,
    ) {
        self.message_interceptor.hold_filter = Some((host_indexes(ids), filter));
    }

    /// Runs until at least `count` messages are held.
    pub(in crate::sim) fn run_until_messages_held(&mut self, count: usize) -> CheckResult {
        for _ in 0..1000 {
            if self.message_interceptor.held_messages.len() >= count {
                return Ok(());
            }
            self.run_for(5)?;
        }
        Err(format!(
            "only {} messages are held",
            self.message_interceptor.held_messages.len()
        ))
    }

    /// Runs until a message from host `id` is held.
    pub(in crate::sim) fn run_until_message_held_from(&mut self, id: usize) -> CheckResult {
        let predicate = |event: &Event| matches!(event, Event::MessageArrives { from_and_to_hosts, .. } if from_and_to_hosts.0 + 1 == id);
        for _ in 0..1000 {
            if self.message_interceptor.held_messages.iter().any(predicate) {
                return Ok(());
            }
            self.run_for(5)?;
        }
        Err(format!("no message from host {id} is held"))
    }

    /// Delivers the held messages of one link, and stops holding new ones.
    pub(in crate::sim) fn release_held_messages(&mut self, from: usize, to: usize) {
        let held = std::mem::take(&mut self.message_interceptor.held_messages);
        let link = (from - 1, to - 1);
        let predicate = |event: &Event| matches!(event, Event::MessageArrives { from_and_to_hosts: of, .. } if *of == link);
        let (now, later): (Vec<_>, Vec<_>) = held.into_iter().partition(predicate);
        (
            self.message_interceptor.hold_filter,
            self.message_interceptor.held_messages,
        ) = (None, later);
        now.into_iter()
            .for_each(|event| self.schedule_event(1, event));
    }

    /// Discards the held messages, and stops holding new ones.
    pub(in crate::sim) fn drop_held_messages(&mut self) {
        (
            self.message_interceptor.hold_filter,
            self.message_interceptor.held_messages,
        ) = (None, Vec::new());
    }

    /// Captures matching messages to the given hosts for `replay_captured_messages`.
    pub(in crate::sim) fn capture_messages_for_replay(
        &mut self,
        ids: &[usize],
        filter: fn(&SlotMessage) -> bool,
    ) {
        self.message_interceptor.capture_filter = Some((host_indexes(ids), filter));
    }

    /// Delivers the captured messages a second time, in order.
    pub(in crate::sim) fn replay_captured_messages(&mut self) {
        self.message_interceptor.capture_filter = None;
        for event in std::mem::take(&mut self.message_interceptor.captured_messages) {
            self.schedule_event(1, event);
        }
    }

    /// Blocks gossip for a host, or unblocks it for all hosts.
    pub(in crate::sim) fn set_gossip_blocked(&mut self, id: usize, is_blocked: bool) {
        if is_blocked {
            self.gossip_blocked_hosts.insert(id - 1);
        } else {
            self.gossip_blocked_hosts.clear();
        }
    }

    /// Connects client 0 to a host and joins the scenario's room.
    pub(in crate::sim) fn connect_client_and_join_room(&mut self, id: usize) -> CheckResult {
        self.connect_client(0, id)?;
        self.join_or_leave_room(0, SCENARIO_ROOM)?;
        self.run_for(300)?;
        self.drain_client_inboxes()
    }

    /// Starts to connect a known client to a host, which may refuse it.
    pub(in crate::sim) fn start_connecting_client(
        &mut self,
        client: usize,
        id: usize,
    ) -> CheckResult {
        self.connect_client_to_host(client, id - 1)
    }

    /// Connects a client to a host, with its current pid and offset.
    pub(in crate::sim) fn connect_client(&mut self, client: usize, id: usize) -> CheckResult {
        while self.clients.len() <= client {
            self.clients.push(Client::default());
        }
        self.connect_client_to_host(client, id - 1)?;
        for _ in 0..100 {
            self.run_for(20)?;
            self.drain_client_inboxes()?;
            if self.clients[client].is_connected {
                return Ok(());
            }
        }
        Err(format!("client {client} is not connected"))
    }

    /// Makes a client join a room, or leave it if it is a member.
    pub(in crate::sim) fn join_or_leave_room(
        &mut self,
        client: usize,
        name: &'static str,
    ) -> CheckResult {
        self.toggle_room_membership(client, &room_key(name), SCENARIO_SLOT)
    }

    /// Breaks a client's connection. Its node notices immediately.
    pub(in crate::sim) fn disconnect_client(&mut self, client: usize) -> CheckResult {
        let Some((host, boot, conn)) = self.clients[client].connection else {
            return Ok(());
        };
        self.clients[client].disconnect();
        self.detect_disconnect(host, boot, conn)
    }

    /// Runs until a client's node has closed its connection.
    pub(in crate::sim) fn run_until_disconnected(&mut self, client: usize) -> CheckResult {
        for _ in 0..1000 {
            self.drain_client_inboxes()?;
            if self.clients[client].connection.is_none() {
                return Ok(());
            }
            self.run_for(10)?;
        }
        Err(format!("client {client} is still connected"))
    }

    /// Lets every client process all frames that it has received.
    pub(in crate::sim) fn drain_client_inboxes(&mut self) -> CheckResult {
        for client in &mut self.clients {
            while client.process_next_frame(&self.slot_oracles)? {}
        }
        Ok(())
    }

    /// Checks that the cluster converges and that the named events are on the surviving branch.
    pub(in crate::sim) fn converge_and_expect_events(
        &mut self,
        names: &[&'static str],
    ) -> CheckResult {
        for client in 0..self.clients.len() {
            self.schedule_event(0, Event::ClientStep(client));
        }
        self.stop_faults_and_converge()?;
        let head = self
            .owner_commit_position(SCENARIO_SLOT)
            .ok_or("a slot has no owner")?;
        let oracle = &self.slot_oracles[usize::from(SCENARIO_SLOT)];
        let all = oracle.entry_positions_on_branch(head.epoch, head.seq);
        for name in names {
            let predicate = |position: &_| {
                oracle
                    .entry_at(*position)
                    .is_some_and(|it| it.emit_id == *name)
            };
            if !all.iter().any(predicate) {
                return Err(format!("{name} is not on the surviving branch"));
            }
        }
        Ok(())
    }
}
