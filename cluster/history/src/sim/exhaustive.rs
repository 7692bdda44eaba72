//! Exhaustive search: all runs with a few messages, or as many as there is time for.
//!
//! A slot is open, and something is kept in it. From there each order is gone through in which
//! nodes open it, owners append, and messages arrive: late, or never, which is the same as far as
//! nothing may break. What is written is on the disk at once, and no time passes: nothing is asked
//! twice. Ways that lead to the same state are followed once.
//!
//! That is a search of some hundred lines instead of the `stateright` crate: it runs the code itself
//! and not a model, and needs little more than a set of states.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;

use super::disk::Disk;
use super::oracle::Truth;
use crate::slots::{
    Action, Eid, Limits, LimitsOf, Message, NodeId, Now, Request, Rule, Rules, Settings, Slots,
    View, Write,
};

const SLOT: u8 = 0;
const NOW: Now = Now { ms: 0, wall_ms: 0 };

/// What may happen in a small world, beside that messages arrive.
struct Bounds {
    nodes: u64,
    /// Who may open the slot, once each, and whom it sees then.
    opens: &'static [(u64, &'static [u64])],
    /// How often anything is appended.
    emits: usize,
    /// Who may be killed, and start again at once; and lose power.
    kills: &'static [u64],
    cuts: &'static [u64],
    /// No more states than this.
    states: usize,
}

/// A node and its disk.
#[derive(Clone)]
struct Node {
    core: Slots,
    disk: Disk,
    boot: u64,
    promise: Eid,
    print: u64,
}

/// A message on its way.
type Sent = (u64, u64, Message);

#[derive(Clone)]
struct State {
    nodes: BTreeMap<u64, Rc<Node>>,
    /// By what they say: one that is sent again is the same.
    sent: BTreeMap<u64, Rc<Sent>>,
    truth: Rc<Truth>,
    /// What of the bounds is left.
    opens: BTreeSet<usize>,
    emits: usize,
    kills: BTreeSet<u64>,
    cuts: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Open(usize),
    Emit(u64),
    Arrive(u64),
    Kill(u64),
    Cut(u64),
}

fn hash(it: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    it.hash(&mut hasher);
    hasher.finish()
}

fn start(id: u64, boot: u64, size: u64, disk: Disk, unclean: bool, rules: Rules) -> Node {
    let settings = Settings {
        remove_after_ms: u64::MAX,
        requires_quorum: false,
        slots: 1,
        size,
        window_ms: 1000,
        limits: Limits {
            known_ms: 1000,
            marks: 10,
            memory: u64::MAX,
        },
        limits_of: LimitsOf::default(),
        fetch_entries: 100,
        fetch_bytes: 10_000,
    };
    let stored = disk.stored().expect("what was written is as it was");
    let seed = id << 8 | boot;
    let mut core = Slots::new(NodeId(id), boot, settings, stored, unclean, seed, rules);
    core.view(View::of((1..=size).map(NodeId)), NOW);
    let promise = core.peek(SLOT).promise;
    Node {
        core,
        disk,
        boot,
        promise,
        print: 0,
    }
}

impl State {
    /// A slot that the first node owns, with an entry that is kept.
    fn new(bounds: &Bounds, rules: Rules) -> Result<Self, String> {
        let node = |id| Rc::new(start(id, 1, bounds.nodes, Disk::new(1), false, rules));
        let mut state = Self {
            nodes: (1..=bounds.nodes).map(|id| (id, node(id))).collect(),
            sent: BTreeMap::new(),
            truth: Rc::default(),
            opens: (0..bounds.opens.len()).collect(),
            emits: bounds.emits + 1,
            kills: bounds.kills.iter().copied().collect(),
            cuts: bounds.cuts.iter().copied().collect(),
        };
        state.with(1, |core| core.open_now(SLOT))?;
        state.run()?;
        state.emit(1)?;
        state.run()?;
        for node in state.nodes.values_mut() {
            Rc::make_mut(node).disk.stop();
        }
        Ok(state)
    }

    /// All that is sent arrives.
    fn run(&mut self) -> Result<(), String> {
        while let Some(key) = self.sent.keys().next().copied() {
            self.arrive(key)?;
        }
        Ok(())
    }

    fn arrive(&mut self, key: u64) -> Result<(), String> {
        let Some(sent) = self.sent.remove(&key) else {
            return Ok(());
        };
        let (from, to, message) = &*sent;
        let (from, message) = (NodeId(*from), message.clone());
        self.with(*to, |core| core.message(from, SLOT, message, NOW))
    }

    fn emit(&mut self, id: u64) -> Result<(), String> {
        self.emits -= 1;
        let text = Bytes::from(format!("{id} {}", self.emits));
        let request = Request::Emit {
            room: Bytes::from_static(b"a:0"),
            id: text.clone(),
            payload: text,
        };
        let rid = self.emits as u64;
        self.with(id, |core| core.ask(rid, SLOT, request, NOW))
    }

    fn end(&mut self, id: u64, bounds: &Bounds, rules: Rules, power: bool) -> Result<(), String> {
        let node = &self.nodes[&id];
        let (mut disk, boot) = (node.disk.clone(), node.boot + 1);
        if power {
            disk.lose_all();
        } else {
            disk.stop();
        }
        let node = start(id, boot, bounds.nodes, disk, power, rules);
        self.nodes.insert(id, Rc::new(node));
        self.with(id, |_| {})
    }

    /// A node does something, and all that follows.
    fn with(&mut self, id: u64, what: impl FnOnce(&mut Slots)) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).expect("nodes are not removed");
        let node = Rc::make_mut(node);
        what(&mut node.core);
        loop {
            let actions = node.core.actions();
            if actions.is_empty() {
                break;
            }
            for action in actions {
                let truth = Rc::make_mut(&mut self.truth);
                match action {
                    Action::Send { to, message, .. } => {
                        let sent = (id, to.0, message);
                        let key = hash(&format!("{sent:?}"));
                        self.sent.insert(key, Rc::new(sent));
                    }
                    Action::Store { writes, token, .. } => {
                        for write in &writes {
                            if let Write::Put(entry) = write {
                                truth.stored(entry, 0, None)?;
                            }
                        }
                        let upto = node.disk.write(SLOT, writes);
                        node.disk.flush(upto);
                        token
                            .into_iter()
                            .for_each(|it| node.core.persisted(it, NOW));
                    }
                    Action::Sync {
                        promise,
                        record,
                        token,
                        ..
                    } => {
                        node.disk.promises[usize::from(SLOT)] = (promise, record);
                        node.core.persisted(token, NOW);
                    }
                    Action::Opening { eid, .. } => truth.opening(eid, NodeId(id))?,
                    Action::Opened { eid, kept, .. } => {
                        truth.opened(eid, &node.core.peek(SLOT).chain, kept)?;
                    }
                    Action::Committed { position, kept, .. } => truth.commit(position, kept)?,
                    _ => {}
                }
            }
        }
        let promise = node.core.peek(SLOT).promise;
        if promise < node.promise {
            return Err(format!("1: {promise:?} comes after {:?}", node.promise));
        }
        node.promise = promise;
        node.print = hash(&node.core.print(SLOT));
        if self.truth.cuts > 0 {
            return Err("7: a kept epoch lacks all that was kept".into());
        }
        Ok(())
    }

    fn print(&self) -> u64 {
        let nodes: Vec<_> = self
            .nodes
            .values()
            .map(|node| (node.print, node.boot))
            .collect();
        let sent: Vec<_> = self.sent.keys().collect();
        let left = (&self.opens, self.emits, &self.kills, &self.cuts);
        hash(&(nodes, sent, left, format!("{:?}", self.truth)))
    }

    fn steps(&self) -> Vec<Step> {
        let owns = |node: &Node| node.core.peek(SLOT).open.is_some();
        let owners = self.nodes.iter().filter(|(_, node)| owns(node));
        let emits = owners.map(|(id, _)| Step::Emit(*id));
        let mut steps: Vec<Step> = self.sent.keys().map(|key| Step::Arrive(*key)).collect();
        steps.extend(self.opens.iter().map(|nth| Step::Open(*nth)));
        steps.extend(emits.filter(|_| self.emits > 0));
        steps.extend(self.kills.iter().map(|id| Step::Kill(*id)));
        steps.extend(self.cuts.iter().map(|id| Step::Cut(*id)));
        steps
    }

    fn step(&mut self, step: Step, bounds: &Bounds, rules: Rules) -> Result<(), String> {
        match step {
            Step::Arrive(key) => self.arrive(key),
            Step::Emit(id) => self.emit(id),
            Step::Open(nth) => {
                self.opens.remove(&nth);
                let (id, seen) = bounds.opens[nth];
                self.with(id, |core| {
                    core.view(View::of(seen.iter().copied().map(NodeId)), NOW);
                    core.open_now(SLOT);
                })
            }
            Step::Kill(id) => {
                self.kills.remove(&id);
                self.end(id, bounds, rules, false)
            }
            Step::Cut(id) => {
                self.cuts.remove(&id);
                self.end(id, bounds, rules, true)
            }
        }
    }
}

/// Goes through all courses; returns how many states there are, and whether that is all.
fn search(bounds: &Bounds, rules: Rules) -> Result<(usize, bool), String> {
    let first = State::new(bounds, rules)?;
    let mut known = HashSet::from([first.print()]);
    let mut open = vec![(first, Vec::new())];
    while let Some((state, way)) = open.pop() {
        if known.len() > bounds.states {
            return Ok((known.len(), false));
        }
        for step in state.steps() {
            let mut next = state.clone();
            let told = next.step(step, bounds, rules);
            let mut way: Vec<Step> = way.clone();
            way.push(step);
            told.map_err(|why| format!("{why}: {}", tell(bounds, rules, &way)))?;
            // If nothing came of a message, it might as well not have arrived.
            let is_idle = matches!(step, Step::Arrive(_)) && {
                let prints = next.nodes.values().zip(state.nodes.values());
                prints.into_iter().all(|(new, old)| new.print == old.print)
                    && next.sent.len() < state.sent.len()
            };
            if !is_idle && known.insert(next.print()) {
                open.push((next, way));
            }
        }
    }
    Ok((known.len(), true))
}

/// A way, in words.
fn tell(bounds: &Bounds, rules: Rules, way: &[Step]) -> String {
    let mut text = String::new();
    let Ok(mut state) = State::new(bounds, rules) else {
        return text;
    };
    for step in way {
        let said = match step {
            Step::Arrive(key) => state.sent.get(key).map(|sent| format!("{sent:?}")),
            other => Some(format!("{other:?}")),
        };
        text += &format!("\n  {}", said.unwrap_or_default());
        let _ = state.step(*step, bounds, rules);
    }
    text
}

/// Two nodes that take each other for dead, each of which opens the slot.
const TWO: Bounds = Bounds {
    nodes: 2,
    opens: &[(2, &[2]), (1, &[1, 2]), (2, &[1, 2])],
    emits: 2,
    kills: &[1],
    cuts: &[],
    states: 20_000,
};

/// Three, of which two open the slot at a time.
const THREE: Bounds = Bounds {
    nodes: 3,
    opens: &[(2, &[2, 3]), (3, &[1, 3])],
    emits: 1,
    kills: &[],
    cuts: &[],
    states: 20_000,
};

#[test]
fn all_small_courses_go_well() {
    for (name, bounds) in [("two", &TWO), ("three", &THREE)] {
        let found = search(bounds, Rules::default());
        println!("{name}: {found:?}");
        // Of three nodes that is all; of two as much as there is time for.
        assert!(
            found.is_ok_and(|(_, all)| all || bounds.nodes == 2),
            "{name}"
        );
    }
}

#[test]
fn small_courses_miss_rules() {
    for rule in [
        Rule::RefuseLower,
        Rule::CopyWhilePromised,
        Rule::AwaitFollower,
    ] {
        let all = [&TWO, &THREE].into_iter();
        let missed = all
            .filter_map(|bounds| search(bounds, Rules::without(rule)).err())
            .next();
        assert!(
            missed.is_some(),
            "all small courses go well without {rule:?}"
        );
    }
}
