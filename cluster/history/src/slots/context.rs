//! State that all slots of a node share: the nodes that are alive, actions to be done, writes that
//! are waited for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::replica::Machine;
use super::rules::{Rule, Rules};
use super::{
    Action, Eid, Membership, Message, NodeId, Now, RosterId, Settings, SlotNo, Token, Write,
};
use tidings_cluster::hash::next;

/// What a node takes the cluster for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// Nodes that are seen alive, whatever they do.
    pub alive: BTreeSet<NodeId>,
    /// Those of them that are ready to hold slots; this node too if it is.
    pub ready: BTreeSet<NodeId>,
    /// Which start of each node is alive, this node too.
    pub boots: BTreeMap<NodeId, u64>,
    /// Nodes that know [`Message::Ahead`].
    pub hears_ahead: BTreeSet<NodeId>,
    /// The roster of each live node, this one too. Versions without agreed rosters are missing.
    pub rosters: BTreeMap<NodeId, RosterId>,
}

/// What happens when something is on the disk.
#[derive(Clone, Debug)]
pub(super) enum Then {
    /// A message may go.
    Send(NodeId, SlotNo, Box<Message>),
    /// The owner has stored its log up to here.
    Flushed(SlotNo, Eid, u64),
    /// The opener has stored its basis.
    Adopted(SlotNo, Eid),
    /// The follower has stored what this owner has added, up to here.
    Copied(NodeId, SlotNo, Eid, u64),
    /// Nothing waits for this write.
    Nothing,
}

/// Time is passed more often than that: before so long a step the process was stopped, or had no processor.
pub(super) const STOPPED_MS: u64 = 1000;
/// How long a node that was stopped opens nothing without a quorum: it must hear of the others again.
const PATIENCE_MS: u64 = 3000;

#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) id: NodeId,
    pub(super) settings: Settings,
    pub(super) rules: Rules,
    pub(super) now: Now,
    /// When this node last went on after it had been stopped.
    resumed_ms: Option<u64>,
    /// For how long it waits for the others.
    patience_ms: u64,
    pub(super) view: View,
    /// By slot: ready nodes in the order in which they are to hold it.
    orders: Vec<Vec<NodeId>>,
    /// How many live nodes count towards a quorum, this one too.
    pub(super) alive: u64,
    /// The cluster's membership, as this node knows it.
    pub(super) membership: Membership,
    pub(super) actions: Vec<Action>,
    /// The number of slots that this node is opening, as of the current tick.
    pub(super) openings: usize,
    /// Slots that this node has opened just now.
    pub(super) opened: Vec<SlotNo>,
    /// What this node says to itself.
    pub(super) local: VecDeque<(SlotNo, Message)>,
    waiting: BTreeMap<Token, Then>,
    last_token: u64,
    random: u64,
    /// Whether nothing was under way at the last tick, and nothing has happened since.
    pub(super) rests: bool,
}

impl Context {
    pub(super) fn new(id: NodeId, settings: Settings, rules: Rules, seed: u64) -> Self {
        Self {
            id,
            settings,
            rules,
            now: Now::default(),
            resumed_ms: None,
            patience_ms: 0,
            view: View::default(),
            orders: Vec::new(),
            alive: 1,
            membership: Membership::default(),
            actions: Vec::new(),
            openings: 0,
            opened: Vec::new(),
            local: VecDeque::new(),
            waiting: BTreeMap::new(),
            last_token: 0,
            random: seed,
            rests: false,
        }
    }

    /// It is later now. Patience is a matter of time in which this node ran: it is not used up by
    /// another stop, nor drawn out by many. A node that saw no quorum before has nobody to wait for.
    pub(super) fn pass(&mut self, now: Now) {
        let is_first = self.now == Now::default();
        let step_ms = now.ms.saturating_sub(self.now.ms);
        self.now = now;
        self.rests = false;
        if is_first {
            return;
        }
        if step_ms < STOPPED_MS {
            self.patience_ms = self.patience_ms.saturating_sub(step_ms);
            return;
        }
        self.resumed_ms = Some(now.ms);
        if self.has_quorum() {
            self.patience_ms = PATIENCE_MS;
        }
    }

    /// Whether this node may take others for dead of whom it has only not heard again since it was
    /// stopped.
    pub(super) fn is_patient(&self) -> bool {
        self.patience_ms > 0
    }

    /// Whether this node was stopped since then.
    pub(super) fn was_stopped_since(&self, ms: u64) -> bool {
        self.resumed_ms.is_some_and(|resumed_ms| resumed_ms > ms)
    }

    /// How many nodes the cluster has: `n`.
    pub(super) fn size(&self) -> u64 {
        self.settings.size.max(self.membership.counted.len() as u64)
    }

    /// Whether enough nodes are alive for an epoch to be kept.
    pub(super) fn has_quorum(&self) -> bool {
        self.alive > self.size() / 2
    }

    /// Whether enough nodes are alive to change the roster, whatever the configured size.
    pub(super) fn has_live_majority(&self) -> bool {
        let counted = &self.membership.counted;
        counted.iter().filter(|node| self.is_alive(**node)).count() > counted.len() / 2
    }

    pub(super) fn is_counted(&self, node: NodeId) -> bool {
        self.membership.counted.contains(&node)
    }

    /// Whether a node's promises count, and whether it may hold a copy of a kept epoch.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.membership.agreed.is_none() || self.is_counted(node)
    }

    /// Whether a live node runs a version with agreed rosters.
    pub(super) fn supports_rosters(&self, node: NodeId) -> bool {
        self.view.rosters.contains_key(&node)
    }

    /// Whether a live node gossips an agreed roster.
    pub(super) fn sees_agreed_roster(&self) -> bool {
        let mut rosters = self.view.rosters.iter();
        rosters.any(|(node, roster)| *node != self.id && roster.is_agreed() && self.is_alive(*node))
    }

    /// The live nodes of this cluster, this one too.
    pub(super) fn live_nodes(&self) -> BTreeSet<NodeId> {
        let nodes = self.view.alive.iter().copied().chain([self.id]);
        nodes.filter(|node| self.is_alive(*node)).collect()
    }

    /// Forces the membership to disk, after all that was asked for before.
    pub(super) fn store_membership(&mut self, then: Option<Then>) {
        let token = then.map(|then| self.wait(then));
        let membership = Box::new(self.membership.clone());
        self.actions.push(Action::Membership { membership, token });
    }

    /// Forces a slot's promise and latest reign to disk.
    pub(super) fn sync_slot(&mut self, machine: &Machine, then: Then) {
        let token = self.wait(then);
        self.actions.push(Action::Sync {
            slot: machine.slot,
            promise: machine.promise,
            record: machine.record.clone(),
            token,
        });
    }

    /// Sends the agreed roster, if there is one.
    pub(super) fn send_roster(&mut self, to: NodeId) {
        if let Some(roster) = self.membership.agreed.clone() {
            self.send(to, 0, Message::Roster { roster });
        }
    }

    /// Takes a new id, and drops the messages that were about to be sent under the old one.
    pub(super) fn change_identity(&mut self, id: NodeId) {
        self.id = id;
        self.local.clear();
        self.waiting.clear();
        self.actions.retain(|it| !matches!(it, Action::Send { .. }));
    }

    pub(super) fn send(&mut self, to: NodeId, slot: SlotNo, message: Message) {
        if to == self.id {
            self.local.push_back((slot, message));
        } else {
            self.actions.push(Action::Send { to, slot, message });
        }
    }

    /// Sends when what has been written is on the disk.
    pub(super) fn send_stored(&mut self, to: NodeId, slot: SlotNo, message: Message) -> Then {
        Then::Send(to, slot, Box::new(message))
    }

    /// Stores changes of a log; `then` happens once they, and all before them, are flushed.
    pub(super) fn store(&mut self, slot: SlotNo, writes: Vec<Write>, then: Option<Then>) {
        let token = then.map(|then| self.wait(then));
        if token.is_some() || !writes.is_empty() {
            self.actions.push(Action::Store {
                slot,
                writes,
                token,
            });
        }
    }

    pub(super) fn wait(&mut self, then: Then) -> Token {
        self.last_token += 1;
        let token = Token(self.last_token);
        self.waiting.insert(token, then);
        token
    }

    pub(super) fn take(&mut self, token: Token) -> Option<Then> {
        self.waiting.remove(&token)
    }

    /// Whether neither the disk nor the others have something to say.
    pub(super) fn waits_for_nothing(&self) -> bool {
        self.waiting.is_empty() && !self.is_patient()
    }

    pub(super) fn random(&mut self) -> u64 {
        next(&mut self.random)
    }

    /// Whether a node is there and one of the cluster.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        let is_foreign = |roster: &RosterId| roster.is_foreign_to(self.membership.roster_id());
        node == self.id
            || (self.view.alive.contains(&node)
                && !self.membership.forgotten.contains(&node)
                && !self.view.rosters.get(&node).is_some_and(is_foreign))
    }

    /// Whether a start of a node is there.
    pub(super) fn is_home_alive(&self, node: NodeId, boot: u64) -> bool {
        self.is_alive(node) && self.view.boots.get(&node) == Some(&boot)
    }

    /// Takes the cluster for this from now on.
    pub(super) fn look(&mut self, view: View) {
        if view != self.view {
            self.view = view;
            self.count();
        }
    }

    /// Works out what would be too much to work out at every tick.
    pub(super) fn count(&mut self) {
        let alive = self.live_nodes().into_iter();
        self.alive = alive.filter(|node| self.is_voter(*node)).count() as u64;
        let ready = self.holders();
        let slots = (0..self.settings.slots).map(|slot| slot as SlotNo);
        let orders = slots.map(|slot| super::rendezvous(slot, ready.iter().copied()));
        self.orders = orders.collect();
    }

    /// Rule *voters*: the nodes that are to hold slots. Other ready nodes step in only if no voter
    /// is ready. A version without agreed rosters takes its turn regardless, so it must be given one.
    pub(super) fn holders(&self) -> Vec<NodeId> {
        let ready = self.view.ready.iter().copied();
        let mut ready: Vec<NodeId> = ready.filter(|node| self.is_alive(*node)).collect();
        if self.membership.agreed.is_none() && self.sees_agreed_roster() {
            // This node is about to learn that roster.
            ready.retain(|node| *node != self.id);
        }
        let holds = |node: &NodeId| self.is_voter(*node) || !self.supports_rosters(*node);
        if ready.iter().any(holds) && self.rules.keep(Rule::VotersHold) {
            ready.retain(holds);
        }
        ready
    }

    /// Ready nodes in the order in which they are to hold a slot.
    pub(super) fn order(&self, slot: SlotNo) -> &[NodeId] {
        self.orders
            .get(usize::from(slot))
            .map_or(&[], |order| order)
    }
}
