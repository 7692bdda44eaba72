//! PURE: recoverable rooms across nodes.
//!
//! Who owns a slot, what an append promises, how listeners are fed, how a client is recovered. The
//! rules are in `docs/recovery.md`; comments cite them by their names there, as rule *seal*.
//!
//! No clock, no randomness, no I/O: the edge says what happened, then does the `Action`s, in
//! order. What must last comes as `Action::Store` (flushed) or `Action::Sync` (written through),
//! and what depends on it is not sent before `Slots::persisted`. A cluster of one is the same code;
//! what a node says to itself never leaves it.
//!
//! | module | what it is |
//! |---|---|
//! | `hash` | room → tag → slot; the order of nodes for a slot |
//! | `ids`, `entry`, `chain` | names of epochs and places; entries; the epochs of a branch |
//! | `log` | one slot's log: append, adopt, fill, trim, check, read |
//! | `machine` | one slot on one node; `open` opens it, `sealed` is asked to let it be opened |
//! | `owner`, `records` | what an owner does: append, commit, answer; records of connections |
//! | `feed`, `listen` | entries on their way to nodes with listeners |
//! | `ahead` | what the node with the second copy is told with it |
//! | `backfill` | older entries come in the background |
//! | `roster` | which nodes count towards a quorum, and how that changes |
//! | `unconfirmed` | events that were accepted without a quorum; gaps that report their loss |
//! | `handover` | when a draining node is no longer needed |
//! | `trigger`, `rest` | when a slot is opened; when time changes nothing soon |
//! | `ask` | requests of this node, until some owner has done them |
//! | `recover` | from a record and a cursor to what is to be read |
//! | `message`, `wire` | what nodes say to each other, and as bytes |
//! | [`rows`] | what is stored, as bytes |

mod acceptor;
mod action;
mod backfill;
mod chain;
mod chunk;
mod context;
mod dispatch;
mod early_notify;
mod entry;
mod feed;
mod fetch;
mod follow;
mod handover;
mod hash;
mod heartbeat;
mod idle_ticks;
mod ids;
#[cfg(test)]
pub(crate) mod inspect;
mod log;
mod message;
mod open;
mod owner;
mod read;
mod records;
mod recover;
mod replica;
mod replication;
mod requests;
mod roster;
pub mod rows;
mod rules;
#[cfg(test)]
mod samples;
mod status;
mod subscriber;
mod tick;
mod unconfirmed;
mod wire;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use action::{Action, Token};
pub(crate) use chain::{Chain, MAX_EPOCHS};
pub(crate) use context::View;
pub use entry::{Body, Entry, Home, MANY, MAX_NAME, Pid, Record, Room, SlotNo};
pub(crate) use entry::{KeptRecord, MAX_EVENT};
pub use handover::HandoverProgress;
pub(crate) use hash::rendezvous;
pub use hash::{slot_of, slot_of_tag};
pub(crate) use idle_ticks::REST_MS;
pub(crate) use ids::{Claim, Now};
pub use ids::{Eid, NodeId, Position};
pub(crate) use log::{After, Basis, Rest, Stored, Write};
pub use log::{Limits, LimitsOf, RoomLimits};
pub(crate) use message::{Message, QuorumBasis, Reign, Request, Sealed, SlotAnswer};
pub use recover::{Cursor, Presented};
pub(crate) use recover::{Recovery, Step};
pub use roster::Membership;
pub(crate) use roster::{AgreedRoster, ResetCause, RosterId};
pub(crate) use rules::{Rule, Rules};
pub use status::OwnedStatus;

use context::{Context, Then};
use handover::Handover;
use replica::{Machine, Role};
use requests::PendingRequest;
use roster::{Autopilot, Proposer};
use subscriber::Listening;

/// How a node takes part.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// How many slots there are: 256, fewer in tests.
    pub slots: u16,
    /// The configured size of the cluster.
    pub size: u64,
    /// Time after which a dead voter is removed even without a replacement.
    pub remove_after_ms: u64,
    /// Whether emits are refused in an epoch that is not kept.
    pub requires_quorum: bool,
    /// How long a client can come back, milliseconds.
    pub window_ms: u64,
    /// How much of a slot is kept.
    pub limits: Limits,
    /// How much of each room.
    pub limits_of: LimitsOf,
    /// Entries in one message at most.
    pub fetch_entries: usize,
    /// Bytes of what goes into one message together; a single thing may be larger.
    pub fetch_bytes: usize,
}

/// What is stored of one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredSlot {
    /// See `Action::Sync`.
    pub promise: Eid,
    /// See `Action::Sync`.
    pub record: Option<Reign>,
    /// See `Action::Store`.
    pub log: Stored,
}

/// All slots on one node.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    context: Context,
    numbers: Numbers,
    machines: Vec<Machine>,
    /// What this node hears of slots.
    listening: BTreeMap<SlotNo, Listening>,
    /// What this node has asked and not been told.
    asked: BTreeMap<u64, PendingRequest>,
    /// When to look at each of them again.
    due: BTreeSet<(u64, u64)>,
    /// The epoch that was told to the edge, by slot.
    epochs: Vec<Option<Eid>>,
    /// The counter of the epoch when records were last put again for a slot's sake.
    renewed: Vec<Option<u64>>,
    beat_ms: u64,
    /// Slots that were touched since the last actions.
    touched: BTreeSet<SlotNo>,
    /// Decides which change of the roster is due.
    autopilot: Autopilot,
    /// Has that change agreed.
    proposer: Proposer,
    /// When peers with another roster were last sent this node's.
    announced_ms: u64,
    /// Present once this node drains.
    handover: Option<Handover>,
    /// Live nodes that have said that they drain, each with its boot.
    draining: BTreeMap<NodeId, u64>,
}

impl Slots {
    /// Starts from what is stored. `boot` is the unix time of the start in milliseconds, or more if
    /// that is not above every earlier one's. `unclean` says that the newest part may be missing:
    /// another boot of the machine without a clean stop, or a restored backup.
    pub(crate) fn new(
        id: NodeId,
        boot: u64,
        settings: Settings,
        stored: Vec<StoredSlot>,
        unclean: bool,
        seed: u64,
        rules: Rules,
    ) -> Self {
        let slots = settings.slots;
        let mut context = Context::new(id, settings, rules, seed);
        let mut stored = stored.into_iter();
        let unclean = unclean && rules.keep(Rule::MarkSuspect);
        let machine = |slot: u16| {
            let stored = stored.next().unwrap_or_default();
            let machine = Machine::load(slot as SlotNo, stored, unclean, &context.settings);
            if unclean && machine.suspect {
                context.store(machine.slot, vec![Write::Suspect(true)], None);
            }
            machine
        };
        let machines: Vec<Machine> = (0..slots).map(machine).collect();
        Self {
            context,
            numbers: Numbers::new(boot),
            epochs: vec![None; machines.len()],
            renewed: vec![None; machines.len()],
            machines,
            listening: BTreeMap::new(),
            asked: BTreeMap::new(),
            due: BTreeSet::new(),
            beat_ms: 0,
            touched: BTreeSet::new(),
            autopilot: Autopilot::default(),
            proposer: Proposer::default(),
            announced_ms: 0,
            handover: None,
            draining: BTreeMap::new(),
        }
    }

    /// Updates the view of the live nodes from gossip.
    pub(crate) fn view(&mut self, view: View, now: Now) {
        self.context.pass(now);
        self.context.look(view);
        self.count_ready_nodes();
    }

    /// The configured size changed.
    #[cfg(test)]
    pub(crate) fn resize(&mut self, size: u64) {
        self.context.settings.size = size;
        self.context.rests = false;
    }

    /// A node says by gossip that it owns a slot, or that it does not.
    pub(crate) fn claimed(&mut self, node: NodeId, slot: SlotNo, claim: Option<Claim>) {
        let Some(machine) = self.machines.get_mut(usize::from(slot)) else {
            return;
        };
        self.context.rests = false;
        match claim {
            Some(claim) => {
                machine.see(claim.eid);
                machine.claims.insert(node, claim);
            }
            None => drop(machine.claims.remove(&node)),
        }
        self.meet(slot);
    }

    /// A message arrived.
    pub(crate) fn message(&mut self, from: NodeId, slot: SlotNo, message: Message, now: Now) {
        let is_beat = matches!(message, Message::Holding { .. } | Message::Feeding { .. });
        let (rested, before) = (self.context.rests, self.context.actions.len());
        self.context.pass(now);
        if !self.context.membership.forgotten.contains(&from) {
            self.handle(from, slot, message);
        }
        // What is said every second ends no rest if nothing comes of it.
        let came = self.context.actions.len() > before || !self.context.local.is_empty();
        self.context.rests = rested && is_beat && !came;
    }

    /// What a token stands for is on the disk.
    pub(crate) fn persisted(&mut self, token: Token, now: Now) {
        self.context.pass(now);
        match self.context.take(token) {
            Some(Then::Send(to, slot, message)) => self.context.send(to, slot, *message),
            Some(Then::Flushed(slot, eid, seq)) => {
                self.touched.insert(slot);
                self.machines[usize::from(slot)].on_flushed(eid, seq, &mut self.context);
            }
            Some(Then::Adopted(slot, eid)) => {
                self.machines[usize::from(slot)].on_adopted(eid, &mut self.context);
            }
            Some(Then::Copied(owner, slot, eid, seq)) => self.copy_stored(owner, slot, eid, seq),
            Some(Then::Nothing) | None => {}
        }
    }

    /// Time passes; called at the latest every 100 ms, or [`REST_MS`] while this node [rests](Slots::rests).
    pub(crate) fn tick(&mut self, now: Now) {
        #[cfg(test)]
        let (rested, before) = (self.context.rests, self.context.actions.len());
        self.context.pass(now);
        // In one pass: what all slots take does not stay in the processor's caches until the next.
        let (mut cost, mut rests) = (0, !self.maintain_roster());
        let is_opening = |machine: &&Machine| matches!(machine.role, Role::Opening(_));
        self.context.openings = self.machines.iter().filter(is_opening).count();
        for slot in 0..self.machines.len() {
            let machine = &mut self.machines[slot];
            machine.tick(&mut self.context);
            machine.pump(&mut self.context);
            cost += machine.log.cost();
            rests &= !machine.request_confirmation(&mut self.context) && machine.rests();
            self.meet(slot as SlotNo);
        }
        self.shed(cost);
        self.settle();
        for (slot, listening) in &mut self.listening {
            let machine = &self.machines[usize::from(*slot)];
            listening.tick(machine, &mut self.numbers, &mut self.context);
        }
        self.ask_again();
        self.beat();
        self.advance_handover();
        #[cfg(test)]
        self.check_rest(rested, before);
        self.context.rests = rests && self.waits_for_nothing();
    }

    /// Drops the oldest entries of all slots, which take so much memory, while that is more than they
    /// may.
    fn shed(&mut self, mut cost: u64) {
        let limit = self.context.settings.limits.memory;
        while cost > limit {
            let oldest = self.machines.iter_mut();
            let oldest = oldest.filter_map(|machine| Some((machine.oldest()?, machine)));
            let Some((_, machine)) = oldest.min_by_key(|(at_ms, _)| *at_ms) else {
                return;
            };
            let before = machine.log.cost();
            machine.shed(cost - limit, &mut self.context);
            cost = cost - before + machine.log.cost();
        }
    }

    /// What is to be done.
    pub(crate) fn actions(&mut self) -> Vec<Action> {
        self.settle();
        std::mem::take(&mut self.context.actions)
    }
}

/// Numbers that no earlier boot of this node has used, nor this one: a late answer may be to what
/// an earlier boot has asked.
#[derive(Clone, Debug)]
struct Numbers(u64);

impl Numbers {
    /// Room for a million in each millisecond of a boot's life.
    fn new(boot: u64) -> Self {
        Self(boot << 20)
    }

    fn fresh(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[cfg(test)]
mod tests;
