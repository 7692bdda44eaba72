//! Exhaustive state-space search over small clusters.
//!
//! The search starts from an open slot with one quorum-committed entry. It explores every order in
//! which nodes open the slot, owners append, and messages arrive. For safety properties a lost
//! message is the same as an arbitrarily late one. Writes complete immediately and no time passes,
//! so nothing is retried. Each distinct state is visited once.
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
    Action, ClockReading, ClusterView, EpochId, LogLimits, LogWrite, NodeId, RoomLimitsFn, Rule,
    Rules, SlotMessage, SlotRequest, SlotSettings, Slots,
};

const SLOT: u8 = 0;
const NOW: ClockReading = ClockReading {
    monotonic_ms: 0,
    wall_ms: 0,
};

/// Limits on what may happen in a search, apart from message delivery.
struct SearchBounds {
    nodes: u64,
    /// Nodes that may open the slot, once each, with the nodes that they see at that time.
    opens: &'static [(u64, &'static [u64])],
    /// Number of appends.
    emits: usize,
    /// Nodes that may be killed and restarted at once. The next field lists those that may lose
    /// power.
    kills: &'static [u64],
    power_cuts: &'static [u64],
    /// Number of states at which the search gives up.
    max_states: usize,
}

/// A node's core and its disk.
#[derive(Clone)]
struct Node {
    core: Slots,
    disk: SimDisk,
    boot: u64,
    promise: EpochId,
    fingerprint: u64,
}

/// A message in flight, with its sender and receiver.
type Envelope = (u64, u64, SlotMessage);

#[derive(Clone)]
struct State {
    nodes: BTreeMap<u64, Rc<Node>>,
    /// Messages keyed by a hash of their content, so that duplicates collapse.
    in_flight: BTreeMap<u64, Rc<Envelope>>,
    oracle: Rc<Oracle>,
    /// The remaining budget from `SearchBounds`, in this and the following fields.
    opens: BTreeSet<usize>,
    emits: usize,
    kills: BTreeSet<u64>,
    power_cuts: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Open(usize),
    Emit(u64),
    Deliver(u64),
    Kill(u64),
    PowerCut(u64),
}

fn hash(it: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    it.hash(&mut hasher);
    hasher.finish()
}

fn start_node(
    id: u64,
    boot: u64,
    cluster_size: u64,
    disk: SimDisk,
    unclean: bool,
    rules: Rules,
) -> Node {
    let settings = SlotSettings {
        remove_after_ms: u64::MAX,
        requires_quorum: false,
        slot_count: 1,
        cluster_size,
        recovery_window_ms: 1000,
        limits: LogLimits {
            id_ttl_ms: 1000,
            max_watermarks: 10,
            max_memory_bytes: u64::MAX,
        },
        room_limits: RoomLimitsFn::default(),
        max_chunk_entries: 100,
        max_chunk_bytes: 10_000,
    };
    let stored = disk.load().expect("stored rows decode");
    let seed = id << 8 | boot;
    let mut core = Slots::new(NodeId(id), boot, settings, stored, unclean, seed, rules);
    core.update_view(ClusterView::all_ready((1..=cluster_size).map(NodeId)), NOW);
    let promise = core.snapshot(SLOT).promise;
    Node {
        core,
        disk,
        boot,
        promise,
        fingerprint: 0,
    }
}

impl State {
    /// Creates the initial state: node 1 owns the slot, which has one quorum-committed entry.
    fn new(bounds: &SearchBounds, rules: Rules) -> Result<Self, String> {
        let node = |id| {
            Rc::new(start_node(
                id,
                1,
                bounds.nodes,
                SimDisk::new(1),
                false,
                rules,
            ))
        };
        let mut state = Self {
            nodes: (1..=bounds.nodes).map(|id| (id, node(id))).collect(),
            in_flight: BTreeMap::new(),
            oracle: Rc::default(),
            opens: (0..bounds.opens.len()).collect(),
            emits: bounds.emits + 1,
            kills: bounds.kills.iter().copied().collect(),
            power_cuts: bounds.power_cuts.iter().copied().collect(),
        };
        state.with_node(1, |core| core.open_now(SLOT))?;
        state.deliver_all()?;
        state.emit(1)?;
        state.deliver_all()?;
        for node in state.nodes.values_mut() {
            Rc::make_mut(node).disk.shut_down_cleanly();
        }
        Ok(state)
    }

    /// Delivers messages until none is in flight.
    fn deliver_all(&mut self) -> Result<(), String> {
        while let Some(key) = self.in_flight.keys().next().copied() {
            self.deliver(key)?;
        }
        Ok(())
    }

    fn deliver(&mut self, key: u64) -> Result<(), String> {
        let Some(sent) = self.in_flight.remove(&key) else {
            return Ok(());
        };
        let (from, to, message) = &*sent;
        let (from, message) = (NodeId(*from), message.clone());
        self.with_node(*to, |core| core.on_message(from, SLOT, message, NOW))
    }

    fn emit(&mut self, id: u64) -> Result<(), String> {
        self.emits -= 1;
        let text = Bytes::from(format!("{id} {}", self.emits));
        let request = SlotRequest::Emit {
            room: Bytes::from_static(b"a:0"),
            id: text.clone(),
            payload: text,
        };
        let request_id = self.emits as u64;
        self.with_node(id, |core| core.request(request_id, SLOT, request, NOW))
    }

    fn restart(
        &mut self,
        id: u64,
        bounds: &SearchBounds,
        rules: Rules,
        lose_power: bool,
    ) -> Result<(), String> {
        let node = &self.nodes[&id];
        let (mut disk, boot) = (node.disk.clone(), node.boot + 1);
        if lose_power {
            disk.lose_unsynced();
        } else {
            disk.shut_down_cleanly();
        }
        let node = start_node(id, boot, bounds.nodes, disk, lose_power, rules);
        self.nodes.insert(id, Rc::new(node));
        self.with_node(id, |_| {})
    }

    /// Applies `action` to a node's core and executes all resulting actions.
    fn with_node(&mut self, id: u64, action: impl FnOnce(&mut Slots)) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).expect("nodes are not removed");
        let node = Rc::make_mut(node);
        action(&mut node.core);
        loop {
            let actions = node.core.take_actions();
            if actions.is_empty() {
                break;
            }
            for action in actions {
                let oracle = Rc::make_mut(&mut self.oracle);
                match action {
                    Action::Send { to, message, .. } => {
                        let sent = (id, to.0, message);
                        let key = hash(&format!("{sent:?}"));
                        self.in_flight.insert(key, Rc::new(sent));
                    }
                    Action::StoreLog { writes, token, .. } => {
                        for write in &writes {
                            if let LogWrite::PutEntry(entry) = write {
                                oracle.record_stored(entry, 0, None)?;
                            }
                        }
                        let up_to = node.disk.write(SLOT, writes);
                        node.disk.flush(up_to);
                        token
                            .into_iter()
                            .for_each(|it| node.core.on_persisted(it, NOW));
                    }
                    Action::SyncPromise {
                        promise,
                        assignment,
                        token,
                        ..
                    } => {
                        node.disk.promises[usize::from(SLOT)] = (promise, assignment);
                        node.core.on_persisted(token, NOW);
                    }
                    Action::OpenStarted { epoch, .. } => {
                        oracle.record_opening(epoch, NodeId(id))?
                    }
                    Action::Opened {
                        epoch,
                        quorum_committed,
                        ..
                    } => {
                        oracle.record_opened(
                            epoch,
                            &node.core.snapshot(SLOT).chain,
                            quorum_committed,
                        )?;
                    }
                    Action::Committed {
                        position,
                        quorum_committed,
                        ..
                    } => oracle.record_commit(position, quorum_committed)?,
                    _ => {}
                }
            }
        }
        let promise = node.core.snapshot(SLOT).promise;
        if promise < node.promise {
            return Err(format!(
                "1: the promise decreased to {promise:?} from {:?}",
                node.promise
            ));
        }
        node.promise = promise;
        node.fingerprint = hash(&node.core.fingerprint(SLOT));
        if self.oracle.history_resets > 0 {
            return Err("7: a quorum-committed epoch reset the history".into());
        }
        Ok(())
    }

    fn fingerprint(&self) -> u64 {
        let nodes: Vec<_> = self
            .nodes
            .values()
            .map(|node| (node.fingerprint, node.boot))
            .collect();
        let sent: Vec<_> = self.in_flight.keys().collect();
        let left = (&self.opens, self.emits, &self.kills, &self.power_cuts);
        hash(&(nodes, sent, left, format!("{:?}", self.oracle)))
    }

    fn possible_steps(&self) -> Vec<Step> {
        let owns = |node: &Node| node.core.snapshot(SLOT).owned_epoch.is_some();
        let owners = self.nodes.iter().filter(|(_, node)| owns(node));
        let emits = owners.map(|(id, _)| Step::Emit(*id));
        let mut possible_steps: Vec<Step> = self
            .in_flight
            .keys()
            .map(|key| Step::Deliver(*key))
            .collect();
        possible_steps.extend(self.opens.iter().map(|nth| Step::Open(*nth)));
        possible_steps.extend(emits.filter(|_| self.emits > 0));
        possible_steps.extend(self.kills.iter().map(|id| Step::Kill(*id)));
        possible_steps.extend(self.power_cuts.iter().map(|id| Step::PowerCut(*id)));
        possible_steps
    }

    fn step(&mut self, step: Step, bounds: &SearchBounds, rules: Rules) -> Result<(), String> {
        match step {
            Step::Deliver(key) => self.deliver(key),
            Step::Emit(id) => self.emit(id),
            Step::Open(nth) => {
                self.opens.remove(&nth);
                let (id, seen) = bounds.opens[nth];
                self.with_node(id, |core| {
                    core.update_view(
                        ClusterView::all_ready(seen.iter().copied().map(NodeId)),
                        NOW,
                    );
                    core.open_now(SLOT);
                })
            }
            Step::Kill(id) => {
                self.kills.remove(&id);
                self.restart(id, bounds, rules, false)
            }
            Step::PowerCut(id) => {
                self.power_cuts.remove(&id);
                self.restart(id, bounds, rules, true)
            }
        }
    }
}

/// Explores the reachable states. Returns their number and whether the search was complete.
fn search(bounds: &SearchBounds, rules: Rules) -> Result<(usize, bool), String> {
    let first = State::new(bounds, rules)?;
    let mut visited = HashSet::from([first.fingerprint()]);
    let mut stack = vec![(first, Vec::new())];
    while let Some((state, path)) = stack.pop() {
        if visited.len() > bounds.max_states {
            return Ok((visited.len(), false));
        }
        for step in state.possible_steps() {
            let mut next = state.clone();
            let result = next.step(step, bounds, rules);
            let mut path: Vec<Step> = path.clone();
            path.push(step);
            result.map_err(|error| format!("{error}: {}", describe_path(bounds, rules, &path)))?;
            // A message without any effect is equivalent to one that never arrives.
            let is_idle = matches!(step, Step::Deliver(_)) && {
                let fingerprints = next.nodes.values().zip(state.nodes.values());
                fingerprints
                    .into_iter()
                    .all(|(new, old)| new.fingerprint == old.fingerprint)
                    && next.in_flight.len() < state.in_flight.len()
            };
            if !is_idle && visited.insert(next.fingerprint()) {
                stack.push((next, path));
            }
        }
    }
    Ok((visited.len(), true))
}

/// Replays a path and describes each step, for a failure message.
fn describe_path(bounds: &SearchBounds, rules: Rules, path: &[Step]) -> String {
    let mut text = String::new();
    let Ok(mut state) = State::new(bounds, rules) else {
        return text;
    };
    for step in path {
        let line = match step {
            Step::Deliver(key) => state.in_flight.get(key).map(|sent| format!("{sent:?}")),
            other => Some(format!("{other:?}")),
        };
        text += &format!("\n  {}", line.unwrap_or_default());
        let _ = state.step(*step, bounds, rules);
    }
    text
}

/// Two nodes that consider each other dead, each of which opens the slot.
const TWO_NODES: SearchBounds = SearchBounds {
    nodes: 2,
    opens: &[(2, &[2]), (1, &[1, 2]), (2, &[1, 2])],
    emits: 2,
    kills: &[1],
    power_cuts: &[],
    max_states: 20_000,
};

/// Three nodes, two of which open the slot concurrently.
const THREE_NODES: SearchBounds = SearchBounds {
    nodes: 3,
    opens: &[(2, &[2, 3]), (3, &[1, 3])],
    emits: 1,
    kills: &[],
    power_cuts: &[],
    max_states: 20_000,
};

#[test]
fn exhaustive_search_finds_no_violation() {
    for (name, bounds) in [("two", &TWO_NODES), ("three", &THREE_NODES)] {
        let found = search(bounds, Rules::default());
        println!("{name}: {found:?}");
        // The three-node search must be complete; the two-node search stops at its state limit.
        assert!(
            found.is_ok_and(|(_, all)| all || bounds.nodes == 2),
            "{name}"
        );
    }
}

#[test]
fn exhaustive_search_detects_disabled_rules() {
    for rule in [
        Rule::RejectLowerEpoch,
        Rule::ReplicateWhilePromised,
        Rule::AwaitFollower,
    ] {
        let all = [&TWO_NODES, &THREE_NODES].into_iter();
        let failure = all
            .filter_map(|bounds| search(bounds, Rules::without(rule)).err())
            .next();
        assert!(
            failure.is_some(),
            "the exhaustive search finds no violation without {rule:?}"
        );
    }
}
