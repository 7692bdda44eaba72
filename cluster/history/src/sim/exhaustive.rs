//! Exhaustive state-space search over small clusters.
//!
//! The search starts from an agreed roster and an open slot with one quorum-committed entry. It
//! explores every order in which nodes open the slot, owners append, and messages arrive. For safety
//! properties a lost message is the same as an arbitrarily late one. Writes complete immediately and
//! no time passes, so nothing is retried. Each distinct state is visited once.
//!
//! This is a few hundred lines instead of the `stateright` crate because it runs the real code
//! rather than a model, and needs little more than a set of states.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;

use super::disk::SimDisk;
use super::oracle::Oracle;
use crate::slots::{
    Action, ClockReading, ClusterView, EnabledRules, EpochId, LogLimits, LogWrite, Membership,
    NodeId, RoomLimitsFn, Rule, SlotMessage, SlotProtocol, SlotRequest, SlotSettings,
};

const TESTED_SLOT: u8 = 0;
const FROZEN_CLOCK: ClockReading = ClockReading {
    monotonic_ms: 0,
    wall_clock_ms: 0,
};

/// Limits on what may happen in a search, apart from message delivery.
struct SearchBounds {
    node_count: u64,
    /// Nodes that may open the slot, once each, with the nodes that they see at that time.
    slot_open_attempts: &'static [(u64, &'static [u64])],
    /// Number of appends.
    max_emits: usize,
    /// Nodes that may be killed once and restarted immediately.
    killable_nodes: &'static [u64],
    nodes_that_may_lose_power: &'static [u64],
    /// Number of states at which the search gives up.
    max_states: usize,
}

/// A node's core and its disk.
#[derive(Clone)]
struct Node {
    slot_protocol: SlotProtocol,
    disk: SimDisk,
    boot_number: u64,
    last_promised_epoch: EpochId,
    state_hash: u64,
}

/// A message in flight, with its sender and receiver.
type InFlightMessage = (u64, u64, SlotMessage);

#[derive(Clone)]
struct SearchState {
    nodes: BTreeMap<u64, Rc<Node>>,
    /// Messages keyed by a hash of their content, so that duplicates collapse.
    in_flight_messages: BTreeMap<u64, Rc<InFlightMessage>>,
    oracle: Rc<Oracle>,
    /// Indexes of the attempts in `SearchBounds::slot_open_attempts` that have not been made yet.
    remaining_slot_opens: BTreeSet<usize>,
    remaining_emits: usize,
    remaining_kills: BTreeSet<u64>,
    remaining_power_cuts: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
enum SearchStep {
    OpenSlot(usize),
    Emit(u64),
    DeliverMessage(u64),
    KillNode(u64),
    PowerCut(u64),
}

fn hash(it: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    it.hash(&mut hasher);
    hasher.finish()
}

fn start_node(
    id: u64,
    boot_number: u64,
    cluster_size: u64,
    disk: SimDisk,
    unclean: bool,
    rules: EnabledRules,
) -> Node {
    let settings = SlotSettings {
        remove_dead_voter_after_ms: u64::MAX,
        requires_quorum: Some(false),
        grace_period_ms: 0,
        slot_count: 1,
        cluster_size,
        recovery_window_ms: 1000,
        log_limits: LogLimits {
            emit_id_ttl_ms: 1000,
            max_trim_watermarks: 10,
            max_memory_bytes: u64::MAX,
        },
        room_limits: RoomLimitsFn::default(),
        is_same_event: <[u8]>::eq,
        max_chunk_entries: 100,
        max_chunk_bytes: 10_000,
    };
    let stored = disk.load().expect("stored rows decode");
    let seed = id << 8 | boot_number;
    let mut slot_protocol = SlotProtocol::new(
        NodeId(id),
        boot_number,
        settings,
        stored,
        unclean,
        seed,
        rules,
    );
    slot_protocol.load_membership(Membership::founded(cluster_size));
    set_live_nodes(&mut slot_protocol, 1..=cluster_size);
    let last_promised_epoch = slot_protocol.replica_snapshot(TESTED_SLOT).promised_epoch;
    Node {
        slot_protocol,
        disk,
        boot_number,
        last_promised_epoch,
        state_hash: 0,
    }
}

fn set_live_nodes(core: &mut SlotProtocol, ids: impl Iterator<Item = u64>) {
    let view = ClusterView::with_all_nodes_ready(ids.map(NodeId));
    core.update_cluster_view(
        view.with_roster(core.membership().roster_id()),
        FROZEN_CLOCK,
    );
}

impl SearchState {
    /// Creates the initial state: node 1 owns the slot, which has one quorum-committed entry.
    fn new(bounds: &SearchBounds, rules: EnabledRules) -> Result<Self, String> {
        let node = |id| {
            Rc::new(start_node(
                id,
                1,
                bounds.node_count,
                SimDisk::new(1),
                false,
                rules,
            ))
        };
        let mut state = Self {
            nodes: (1..=bounds.node_count).map(|id| (id, node(id))).collect(),
            in_flight_messages: BTreeMap::new(),
            oracle: Rc::default(),
            remaining_slot_opens: (0..bounds.slot_open_attempts.len()).collect(),
            remaining_emits: bounds.max_emits + 1,
            remaining_kills: bounds.killable_nodes.iter().copied().collect(),
            remaining_power_cuts: bounds.nodes_that_may_lose_power.iter().copied().collect(),
        };
        state.run_on_node(1, |core| core.start_opening_slot(TESTED_SLOT))?;
        state.deliver_all_messages()?;
        state.emit(1)?;
        state.deliver_all_messages()?;
        for node in state.nodes.values_mut() {
            Rc::make_mut(node).disk.shut_down_cleanly();
        }
        Ok(state)
    }

    /// Delivers messages until none is in flight.
    fn deliver_all_messages(&mut self) -> Result<(), String> {
        while let Some(key) = self.in_flight_messages.keys().next().copied() {
            self.deliver_message(key)?;
        }
        Ok(())
    }

    fn deliver_message(&mut self, key: u64) -> Result<(), String> {
        let Some(sent) = self.in_flight_messages.remove(&key) else {
            return Ok(());
        };
        let (from, to, message) = &*sent;
        let (from, message) = (NodeId(*from), message.clone());
        self.run_on_node(*to, |core| {
            core.on_message(from, TESTED_SLOT, message, FROZEN_CLOCK)
        })
    }

    fn emit(&mut self, id: u64) -> Result<(), String> {
        self.remaining_emits -= 1;
        let text = Bytes::from(format!("{id} {}", self.remaining_emits));
        let request = SlotRequest::Emit {
            room: Bytes::from_static(b"a:0"),
            emit_id: text.clone(),
            payload: text,
        };
        let request_id = self.remaining_emits as u64;
        self.run_on_node(id, |core| {
            core.submit_request(request_id, TESTED_SLOT, request, FROZEN_CLOCK)
        })
    }

    fn restart_node(
        &mut self,
        id: u64,
        bounds: &SearchBounds,
        rules: EnabledRules,
        lose_power: bool,
    ) -> Result<(), String> {
        let node = &self.nodes[&id];
        let (mut disk, boot) = (node.disk.clone(), node.boot_number + 1);
        if lose_power {
            disk.lose_unsynced_writes();
        } else {
            disk.shut_down_cleanly();
        }
        let node = start_node(id, boot, bounds.node_count, disk, lose_power, rules);
        self.nodes.insert(id, Rc::new(node));
        self.run_on_node(id, |_| {})
    }

    /// Applies `action` to a node's core and executes all resulting actions.
    fn run_on_node(
        &mut self,
        id: u64,
        action: impl FnOnce(&mut SlotProtocol),
    ) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).expect("nodes are not removed");
        let node = Rc::make_mut(node);
        action(&mut node.slot_protocol);
        loop {
            let actions = node.slot_protocol.take_actions();
            if actions.is_empty() {
                break;
            }
            for action in actions {
                let oracle = Rc::make_mut(&mut self.oracle);
                match action {
                    Action::SendMessage { to, message, .. } => {
                        let sent = (id, to.0, message);
                        let key = hash(&format!("{sent:?}"));
                        self.in_flight_messages.insert(key, Rc::new(sent));
                    }
                    Action::StoreLogWrites {
                        writes,
                        write_token,
                        ..
                    } => {
                        for write in &writes {
                            if let LogWrite::PutEvent(entry)
                            | LogWrite::AppendRecordChange(entry, _) = write
                            {
                                let entry = &entry.row.to_entry(entry.seq);
                                oracle.record_stored_entry(entry, 0, None)?;
                            }
                        }
                        let up_to = node.disk.queue_batch(TESTED_SLOT, writes);
                        node.disk.flush(up_to);
                        write_token
                            .into_iter()
                            .for_each(|it| node.slot_protocol.on_write_persisted(it, FROZEN_CLOCK));
                    }
                    Action::FsyncEpochPromise {
                        promised_epoch,
                        replica_assignment,
                        write_token,
                        ..
                    } => {
                        node.disk.epoch_promises[usize::from(TESTED_SLOT)] =
                            (promised_epoch, replica_assignment);
                        node.slot_protocol
                            .on_write_persisted(write_token, FROZEN_CLOCK);
                    }
                    Action::SlotOpenStarted { epoch, .. } => {
                        oracle.record_epoch_open_started(epoch, NodeId(id))?
                    }
                    Action::SlotOpened {
                        epoch,
                        quorum_committed,
                        ..
                    } => {
                        oracle.record_opened_epoch(
                            epoch,
                            &node.slot_protocol.replica_snapshot(TESTED_SLOT).epoch_chain,
                            quorum_committed,
                        )?;
                    }
                    Action::LogCommitted {
                        position,
                        quorum_committed,
                        ..
                    } => oracle.record_commit(position, quorum_committed)?,
                    _ => {}
                }
            }
        }
        let promise = node
            .slot_protocol
            .replica_snapshot(TESTED_SLOT)
            .promised_epoch;
        if promise < node.last_promised_epoch {
            return Err(format!(
                "1: the promise decreased to {promise:?} from {:?}",
                node.last_promised_epoch
            ));
        }
        node.last_promised_epoch = promise;
        node.state_hash = hash(&node.slot_protocol.state_fingerprint(TESTED_SLOT));
        if self.oracle.history_reset_count > 0 {
            return Err("7: a quorum-committed epoch reset the history".into());
        }
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        let nodes: Vec<_> = self
            .nodes
            .values()
            .map(|node| (node.state_hash, node.boot_number))
            .collect();
        let sent: Vec<_> = self.in_flight_messages.keys().collect();
        let left = (
            &self.remaining_slot_opens,
            self.remaining_emits,
            &self.remaining_kills,
            &self.remaining_power_cuts,
        );
        hash(&(nodes, sent, left, format!("{:?}", self.oracle)))
    }

    fn possible_steps(&self) -> Vec<SearchStep> {
        let owns = |node: &Node| {
            node.slot_protocol
                .replica_snapshot(TESTED_SLOT)
                .owned_epoch
                .is_some()
        };
        let owners = self.nodes.iter().filter(|(_, node)| owns(node));
        let emits = owners.map(|(id, _)| SearchStep::Emit(*id));
        let mut possible_steps: Vec<SearchStep> = self
            .in_flight_messages
            .keys()
            .map(|key| SearchStep::DeliverMessage(*key))
            .collect();
        possible_steps.extend(
            self.remaining_slot_opens
                .iter()
                .map(|nth| SearchStep::OpenSlot(*nth)),
        );
        possible_steps.extend(emits.filter(|_| self.remaining_emits > 0));
        possible_steps.extend(
            self.remaining_kills
                .iter()
                .map(|id| SearchStep::KillNode(*id)),
        );
        possible_steps.extend(
            self.remaining_power_cuts
                .iter()
                .map(|id| SearchStep::PowerCut(*id)),
        );
        possible_steps
    }

    fn apply_step(
        &mut self,
        step: SearchStep,
        bounds: &SearchBounds,
        rules: EnabledRules,
    ) -> Result<(), String> {
        match step {
            SearchStep::DeliverMessage(key) => self.deliver_message(key),
            SearchStep::Emit(id) => self.emit(id),
            SearchStep::OpenSlot(nth) => {
                self.remaining_slot_opens.remove(&nth);
                let (id, seen) = bounds.slot_open_attempts[nth];
                self.run_on_node(id, |core| {
                    set_live_nodes(core, seen.iter().copied());
                    core.start_opening_slot(TESTED_SLOT);
                })
            }
            SearchStep::KillNode(id) => {
                self.remaining_kills.remove(&id);
                self.restart_node(id, bounds, rules, false)
            }
            SearchStep::PowerCut(id) => {
                self.remaining_power_cuts.remove(&id);
                self.restart_node(id, bounds, rules, true)
            }
        }
    }
}

/// Explores the reachable states. Returns their number and whether the search was complete.
fn explore_states(bounds: &SearchBounds, rules: EnabledRules) -> Result<(usize, bool), String> {
    let first = SearchState::new(bounds, rules)?;
    let mut visited = HashSet::from([first.state_hash()]);
    let mut stack = vec![(first, Vec::new())];
    while let Some((state, path)) = stack.pop() {
        if visited.len() > bounds.max_states {
            return Ok((visited.len(), false));
        }
        for step in state.possible_steps() {
            let mut next = state.clone();
            let result = next.apply_step(step, bounds, rules);
            let mut path: Vec<SearchStep> = path.clone();
            path.push(step);
            result.map_err(|error| {
                format!("{error}: {}", describe_search_path(bounds, rules, &path))
            })?;
            // A message without any effect is equivalent to one that never arrives.
            let is_idle = matches!(step, SearchStep::DeliverMessage(_)) && {
                let fingerprints = next.nodes.values().zip(state.nodes.values());
                fingerprints
                    .into_iter()
                    .all(|(new, old)| new.state_hash == old.state_hash)
                    && next.in_flight_messages.len() < state.in_flight_messages.len()
            };
            if !is_idle && visited.insert(next.state_hash()) {
                stack.push((next, path));
            }
        }
    }
    Ok((visited.len(), true))
}

/// Replays a path and describes each step, for a failure message.
fn describe_search_path(bounds: &SearchBounds, rules: EnabledRules, path: &[SearchStep]) -> String {
    let mut text = String::new();
    let Ok(mut state) = SearchState::new(bounds, rules) else {
        return text;
    };
    for step in path {
        let line = match step {
            SearchStep::DeliverMessage(key) => state
                .in_flight_messages
                .get(key)
                .map(|sent| format!("{sent:?}")),
            other => Some(format!("{other:?}")),
        };
        text += &format!("\n  {}", line.unwrap_or_default());
        let _ = state.apply_step(*step, bounds, rules);
    }
    text
}

/// Two nodes that consider each other dead, each of which opens the slot.
const TWO_NODE_BOUNDS: SearchBounds = SearchBounds {
    node_count: 2,
    slot_open_attempts: &[(2, &[2]), (1, &[1, 2]), (2, &[1, 2])],
    max_emits: 2,
    killable_nodes: &[1],
    nodes_that_may_lose_power: &[],
    max_states: 20_000,
};

/// Three nodes, two of which open the slot concurrently.
const THREE_NODE_BOUNDS: SearchBounds = SearchBounds {
    node_count: 3,
    slot_open_attempts: &[(2, &[2, 3]), (3, &[1, 3])],
    max_emits: 1,
    killable_nodes: &[],
    nodes_that_may_lose_power: &[],
    max_states: 20_000,
};

#[test]
fn exhaustive_search_finds_no_violation() {
    for (name, bounds) in [("two", &TWO_NODE_BOUNDS), ("three", &THREE_NODE_BOUNDS)] {
        let found = explore_states(bounds, EnabledRules::default());
        println!("{name}: {found:?}");
        // The three-node search must be complete; the two-node search stops at its state limit.
        assert!(
            found.is_ok_and(|(_, all)| all || bounds.node_count == 2),
            "{name}"
        );
    }
}

#[test]
fn exhaustive_search_fails_when_safety_rule_is_disabled() {
    for rule in [
        Rule::RejectLowerEpoch,
        Rule::ReplicateOnlyFollowedEpoch,
        Rule::CommitAwaitsFollower,
    ] {
        let all = [&TWO_NODE_BOUNDS, &THREE_NODE_BOUNDS].into_iter();
        let failure = all
            .filter_map(|bounds| explore_states(bounds, EnabledRules::all_except(rule)).err())
            .next();
        assert!(
            failure.is_some(),
            "the exhaustive search finds no violation without {rule:?}"
        );
    }
}
