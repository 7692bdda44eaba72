//! Tools for scripted runs: each step is told, and only delays are random.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::host::Emit;
use super::operations::room;
use super::{CheckResult, Client, Event, FaultProfile, FaultRates, World};
use crate::slots::{Rules, SlotMessage};
use tidings_bounds::sim::SimRng;

/// The slot and the room that courses are about.
const SLOT: u8 = 0;
const ROOM: &str = "a:0";

/// To which hosts, and what.
type MessageFilter = (BTreeSet<usize>, fn(&SlotMessage) -> bool);

/// Messages that do not arrive until they are let go, and those that will arrive twice.
#[derive(Default)]
pub(super) struct MessageInterceptor {
    hold_filter: Option<MessageFilter>,
    held: Vec<Event>,
    duplicate_filter: Option<MessageFilter>,
    duplicates: Vec<Event>,
}

impl MessageInterceptor {
    /// Whether a message that is on its way is held up.
    pub(super) fn intercept(&mut self, event: &Event) -> bool {
        let Event::MessageArrives {
            link: (_, to),
            slot: SLOT,
            message,
            ..
        } = event
        else {
            return false;
        };
        let is_match =
            |(hosts, predicate): &MessageFilter| hosts.contains(to) && predicate(message);
        if self.duplicate_filter.as_ref().is_some_and(is_match) {
            self.duplicates.push(event.clone());
        }
        let is_held = self.hold_filter.as_ref().is_some_and(is_match);
        if is_held {
            self.held.push(event.clone());
        }
        is_held
    }
}

fn host_indexes(ids: &[usize]) -> BTreeSet<usize> {
    ids.iter().map(|id| id - 1).collect()
}

/// Hosts are named by their ids here: 1, 3, 2, 4, 5 is the order in which they are to hold the slot.
impl World {
    /// So many hosts, of which some are started.
    pub(in crate::sim) fn scenario(
        seed: u64,
        hosts: usize,
        started: &[usize],
        rules: Rules,
    ) -> Result<Self, String> {
        Self::scripted(seed, FaultRates::fault_free(hosts), started, rules)
    }

    /// So many hosts with automatic membership and this configured size, once all are voters.
    pub(in crate::sim) fn elastic_scenario(
        seed: u64,
        hosts: usize,
        size: usize,
        rules: Rules,
    ) -> Result<Self, String> {
        let rates = FaultRates {
            is_elastic: true,
            ..FaultRates::fault_free(size)
        };
        let mut world = Self::scripted(seed, rates, &Vec::from_iter(1..=size), rules)?;
        world.run_until_healthy()?;
        for _ in size..hosts {
            world.join_new_host()?;
            world.run_until_healthy()?;
        }
        Ok(world)
    }

    fn scripted(
        seed: u64,
        rates: FaultRates,
        started: &[usize],
        rules: Rules,
    ) -> Result<Self, String> {
        let mut world = Self::new(
            SimRng::new(seed),
            FaultProfile::ConcurrentFaults,
            rates,
            rules,
        );
        world.events.clear();
        world.clients.clear();
        world.delay_ms = 2;
        for id in started {
            world.start(id - 1)?;
        }
        Ok(world)
    }

    pub(in crate::sim) fn run_for(&mut self, ms: u64) -> CheckResult {
        let until_ms = self.now_ms + ms;
        self.run_until(until_ms)
    }

    /// Goes on until the slots that run are opened by somebody, and kept.
    pub(in crate::sim) fn run_until_healthy(&mut self) -> CheckResult {
        for _ in 0..200 {
            self.run_for(50)?;
            if self.check_healthy().is_ok() {
                return Ok(());
            }
        }
        Err(format!("a course is not well: {:?}", self.check_healthy()))
    }

    /// Goes on until a host owns the slot, and these hold it.
    pub(in crate::sim) fn run_until_open(&mut self, id: usize, by: &[u64]) -> CheckResult {
        for _ in 0..1000 {
            if let Some(peek) = self.core(id - 1).map(|core| core.snapshot(SLOT)) {
                let copies = peek.replica_set.iter().map(|it| it.0);
                if peek.owned_epoch.is_some() && copies.eq(by.iter().copied()) {
                    return Ok(());
                }
            }
            self.run_for(5)?;
        }
        Err(format!("host {id} does not own the slot with {by:?}"))
    }

    /// An event that is known by a name.
    pub(in crate::sim) fn emit_named(&mut self, id: usize, name: &'static str) -> CheckResult {
        self.emit_named_in(ROOM, id, name)
    }

    /// The same in another room.
    pub(in crate::sim) fn emit_named_in(
        &mut self,
        room_name: &'static str,
        id: usize,
        name: &'static str,
    ) -> CheckResult {
        let emit = Emit {
            slot: SLOT,
            room: room(room_name),
            id: Bytes::from_static(name.as_bytes()),
        };
        self.emit(id - 1, emit)
    }

    /// An event with a name of its own.
    pub(in crate::sim) fn emit_numbered(&mut self, id: usize) -> CheckResult {
        self.next_id += 1;
        let emit = Emit {
            slot: SLOT,
            room: room(ROOM),
            id: Bytes::from(format!("id{}", self.next_id)),
        };
        self.emit(id - 1, emit)
    }

    /// Checks what holds after one failure at a time: every kept event can be read.
    pub(in crate::sim) fn check_nothing_lost(&mut self) -> CheckResult {
        self.profile = FaultProfile::SingleFault;
        self.check_committed_readable()
    }

    /// What is on the disk of a host stays there, whatever happens next.
    pub(in crate::sim) fn persist_disk(&mut self, id: usize) {
        let disk = &mut self.hosts[id - 1].disk;
        disk.flush_all();
        disk.write_back();
    }

    pub(in crate::sim) fn kill_node(&mut self, id: usize) {
        self.end_process(id - 1);
        self.hosts[id - 1].disk.kill(&mut self.rng);
    }

    /// Power is lost, and with it what the disk had not written through.
    pub(in crate::sim) fn power_off_node(&mut self, id: usize) {
        self.end_process(id - 1);
        self.hosts[id - 1].disk.lose_unsynced();
        self.hosts[id - 1].is_unclean = true;
    }

    pub(in crate::sim) fn start_node(&mut self, id: usize) -> CheckResult {
        self.start(id - 1)
    }

    /// Lets a host start to open the slot, whether or not it is its turn.
    pub(in crate::sim) fn open_now(&mut self, id: usize) -> CheckResult {
        if let Some(core) = self.core(id - 1) {
            core.open_now(SLOT);
        }
        self.run_actions(id - 1)
    }

    /// Sends a host SIGTERM, after which it never comes back.
    pub(in crate::sim) fn terminate(&mut self, id: usize) {
        self.hosts[id - 1].never_returns = true;
        self.start_leaving(id - 1);
    }

    /// Kills a host and deletes its disk.
    pub(in crate::sim) fn destroy_node(&mut self, id: usize) {
        self.destroy(id - 1);
    }

    /// Starts a new host from a snapshot of another's disk.
    pub(in crate::sim) fn clone_node(&mut self, id: usize) -> CheckResult {
        self.clone_host(id - 1)
    }

    /// Restarts all hosts with another time after which dead voters are removed.
    pub(in crate::sim) fn set_remove_after(&mut self, ms: u64) -> CheckResult {
        self.rates.remove_after_ms = ms;
        for host in 0..self.hosts.len() {
            self.stop(host);
            self.start(host)?;
        }
        self.run_for(3000)?;
        self.run_until_healthy()
    }

    /// The voters of the latest roster.
    pub(in crate::sim) fn voters(&self) -> Vec<u64> {
        let latest = self.rosters.values().next_back();
        let voters = latest.into_iter().flat_map(|roster| &roster.voters);
        voters.map(|id| id.0).collect()
    }

    /// So many writes of a hundred take long, on all disks.
    pub(in crate::sim) fn slow_disks(&mut self, percent: u64) {
        self.rates.slow_disk_percent = percent;
    }

    /// Each message takes up to so long.
    pub(in crate::sim) fn slow_links(&mut self, delay_ms: u64) {
        self.delay_ms = delay_ms;
    }

    /// The disk of a host does not write anything through.
    pub(in crate::sim) fn stall_disk(&mut self, id: usize) {
        self.stalled_disks.insert(id - 1);
    }

    pub(in crate::sim) fn resume_disks(&mut self) {
        self.stalled_disks.clear();
    }

    /// One more node.
    pub(in crate::sim) fn add_node(&mut self) -> CheckResult {
        let hosts = self.hosts.len();
        self.grow()?;
        if self.hosts.len() == hosts {
            return Err("a course is not well before it grows".into());
        }
        Ok(())
    }

    /// Nothing passes between some and the others; nor, one way, from one to another.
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

    pub(in crate::sim) fn heal(&mut self) {
        self.blocked_links.clear();
    }

    /// Messages to some hosts are held up.
    pub(in crate::sim) fn hold_messages(
        &mut self,
        ids: &[usize],
        filter: fn(&SlotMessage) -> bool,
    ) {
        self.interceptor.hold_filter = Some((host_indexes(ids), filter));
    }

    /// Goes on until so many are held up.
    pub(in crate::sim) fn run_until_held(&mut self, count: usize) -> CheckResult {
        for _ in 0..1000 {
            if self.interceptor.held.len() >= count {
                return Ok(());
            }
            self.run_for(5)?;
        }
        Err(format!(
            "{} messages are held up",
            self.interceptor.held.len()
        ))
    }

    /// Goes on until something that a host sent is held up.
    pub(in crate::sim) fn run_until_held_from(&mut self, id: usize) -> CheckResult {
        let predicate =
            |event: &Event| matches!(event, Event::MessageArrives { link, .. } if link.0 + 1 == id);
        for _ in 0..1000 {
            if self.interceptor.held.iter().any(predicate) {
                return Ok(());
            }
            self.run_for(5)?;
        }
        Err(format!("nothing that host {id} sent is held up"))
    }

    /// What was held up on its way from one host to another arrives.
    pub(in crate::sim) fn release_held(&mut self, from: usize, to: usize) {
        let held = std::mem::take(&mut self.interceptor.held);
        let link = (from - 1, to - 1);
        let predicate =
            |event: &Event| matches!(event, Event::MessageArrives { link: of, .. } if *of == link);
        let (now, later): (Vec<_>, Vec<_>) = held.into_iter().partition(predicate);
        (self.interceptor.hold_filter, self.interceptor.held) = (None, later);
        now.into_iter().for_each(|event| self.schedule(1, event));
    }

    /// What was held up is lost, and nothing more is held up.
    pub(in crate::sim) fn drop_held(&mut self) {
        (self.interceptor.hold_filter, self.interceptor.held) = (None, Vec::new());
    }

    /// What arrives at some hosts will arrive once more.
    pub(in crate::sim) fn capture_duplicates(
        &mut self,
        ids: &[usize],
        filter: fn(&SlotMessage) -> bool,
    ) {
        self.interceptor.duplicate_filter = Some((host_indexes(ids), filter));
    }

    /// It does, in order.
    pub(in crate::sim) fn replay_duplicates(&mut self) {
        self.interceptor.duplicate_filter = None;
        for event in std::mem::take(&mut self.interceptor.duplicates) {
            self.schedule(1, event);
        }
    }

    /// A host does not hear gossip; or does again.
    pub(in crate::sim) fn set_gossip_blocked(&mut self, id: usize, is_blocked: bool) {
        if is_blocked {
            self.gossip_blocked.insert(id - 1);
        } else {
            self.gossip_blocked.clear();
        }
    }

    /// The first client comes to a host, and joins the room.
    pub(in crate::sim) fn connect_and_join(&mut self, id: usize) -> CheckResult {
        self.connect_client(0, id)?;
        self.toggle_room(0, ROOM)?;
        self.run_for(300)?;
        self.drain_client_inboxes()
    }

    /// A client comes to a host, with what it has.
    pub(in crate::sim) fn connect_client(&mut self, client: usize, id: usize) -> CheckResult {
        while self.clients.len() <= client {
            self.clients.push(Client::default());
        }
        self.connect(client, id - 1)?;
        for _ in 0..100 {
            self.run_for(20)?;
            self.drain_client_inboxes()?;
            if self.clients[client].is_connected {
                return Ok(());
            }
        }
        Err(format!("client {client} is not connected"))
    }

    /// A client joins a room, or leaves it.
    pub(in crate::sim) fn toggle_room(&mut self, client: usize, name: &'static str) -> CheckResult {
        self.change_rooms(client, &room(name), SLOT)
    }

    /// A client's connection breaks, and its node knows.
    pub(in crate::sim) fn disconnect_client(&mut self, client: usize) -> CheckResult {
        let Some((host, boot, conn)) = self.clients[client].connection else {
            return Ok(());
        };
        self.clients[client].disconnect();
        self.detect_disconnect(host, boot, conn)
    }

    /// Goes on until the node of a client has closed its connection.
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

    /// The clients take all that has come.
    pub(in crate::sim) fn drain_client_inboxes(&mut self) -> CheckResult {
        for client in &mut self.clients {
            while client.process_next_frame(&self.oracles)? {}
        }
        Ok(())
    }

    /// All is well in the end, and an event is on the branch that goes on.
    pub(in crate::sim) fn converge_and_expect(&mut self, names: &[&'static str]) -> CheckResult {
        for client in 0..self.clients.len() {
            self.schedule(0, Event::ClientStep(client));
        }
        self.converge()?;
        let head = self.head(SLOT).ok_or("a slot has no owner")?;
        let oracle = &self.oracles[usize::from(SLOT)];
        let all = oracle.branch_positions(head.epoch, head.seq);
        for name in names {
            let predicate =
                |position: &_| oracle.entry_at(*position).is_some_and(|it| it.id == *name);
            if !all.iter().any(predicate) {
                return Err(format!("{name} is not on the branch that goes on"));
            }
        }
        Ok(())
    }
}
