//! State shared by all slots of a node: its view of the cluster, queued actions and pending writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::replica::SlotReplica;
use super::rules::{Rule, Rules};
use super::{
    Action, ClockReading, EpochId, LogWrite, Membership, NodeId, RosterId, SlotMessage, SlotNo,
    SlotSettings, WriteToken,
};
use tidings_cluster::hash::splitmix64;

/// A node's view of the cluster, derived from gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    /// Nodes that are considered alive, whether ready or not.
    pub alive: BTreeSet<NodeId>,
    /// Live nodes that are ready to hold slots, including this one if it is.
    pub ready: BTreeSet<NodeId>,
    /// Current boot of each live node, including this one.
    pub boots: BTreeMap<NodeId, u64>,
    /// Nodes that support [`SlotMessage::EarlyNotify`].
    pub early_notify_peers: BTreeSet<NodeId>,
    /// Roster of each live node, including this one. Nodes whose version lacks agreed rosters are
    /// absent.
    pub rosters: BTreeMap<NodeId, RosterId>,
}

/// The continuation to run when a write is on disk.
#[derive(Clone, Debug)]
pub(super) enum AfterWrite {
    /// Send a message that depends on the write.
    Send(NodeId, SlotNo, Box<SlotMessage>),
    /// The owner has stored its log up to this sequence number.
    OwnerFlushed(SlotNo, EpochId, u64),
    /// The opener has stored the base log.
    BaseAdopted(SlotNo, EpochId),
    /// The follower has stored this owner's entries up to this sequence number.
    FollowerFlushed(NodeId, SlotNo, EpochId, u64),
    /// Nothing waits for this write.
    Nothing,
}

/// Clock step from which the process is assumed to have been paused or starved of CPU. Ticks are
/// normally much more frequent.
pub(super) const PAUSE_THRESHOLD_MS: u64 = 1000;
/// Time after a pause during which a node opens slots only with a quorum, so that it can hear from
/// its peers again.
const RESUME_GRACE_MS: u64 = 3000;

#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) id: NodeId,
    pub(super) settings: SlotSettings,
    pub(super) rules: Rules,
    pub(super) now: ClockReading,
    /// Time at which this node last resumed from a pause.
    resumed_at_ms: Option<u64>,
    /// Remainder of `RESUME_GRACE_MS` since the last pause.
    resume_grace_left_ms: u64,
    pub(super) view: ClusterView,
    /// For each slot, the eligible nodes in order of preference.
    placement: Vec<Vec<NodeId>>,
    /// Number of live nodes that count towards a quorum, including this one.
    pub(super) live_voters: u64,
    /// The cluster's membership, as this node knows it.
    pub(super) membership: Membership,
    pub(super) actions: Vec<Action>,
    /// The number of slots that this node is opening, as of the current tick.
    pub(super) opening_count: usize,
    /// Slots that this node has just opened and whose new owner is not announced yet.
    pub(super) newly_opened: Vec<SlotNo>,
    /// Messages from this node to itself.
    pub(super) loopback: VecDeque<(SlotNo, SlotMessage)>,
    pending_writes: BTreeMap<WriteToken, AfterWrite>,
    last_token: u64,
    rng_state: u64,
    /// Whether no work was pending at the last tick and nothing has happened since.
    pub(super) is_idle: bool,
}

impl Context {
    pub(super) fn new(id: NodeId, settings: SlotSettings, rules: Rules, seed: u64) -> Self {
        Self {
            id,
            settings,
            rules,
            now: ClockReading::default(),
            resumed_at_ms: None,
            resume_grace_left_ms: 0,
            view: ClusterView::default(),
            placement: Vec::new(),
            live_voters: 1,
            membership: Membership::default(),
            actions: Vec::new(),
            opening_count: 0,
            newly_opened: Vec::new(),
            loopback: VecDeque::new(),
            pending_writes: BTreeMap::new(),
            last_token: 0,
            rng_state: seed,
            is_idle: false,
        }
    }

    /// Advances the clock and detects pauses of the process.
    ///
    /// The grace period counts only time in which the node ran, so a further pause neither uses it
    /// up nor adds to it. A node that had no quorum before the pause gets no grace period.
    pub(super) fn advance_clock(&mut self, now: ClockReading) {
        let is_first = self.now == ClockReading::default();
        let step_ms = now.monotonic_ms.saturating_sub(self.now.monotonic_ms);
        self.now = now;
        self.is_idle = false;
        if is_first {
            return;
        }
        if step_ms < PAUSE_THRESHOLD_MS {
            self.resume_grace_left_ms = self.resume_grace_left_ms.saturating_sub(step_ms);
            return;
        }
        self.resumed_at_ms = Some(now.monotonic_ms);
        if self.has_quorum() {
            self.resume_grace_left_ms = RESUME_GRACE_MS;
        }
    }

    /// Returns whether this node has recently resumed from a pause, and so may wrongly consider its
    /// peers dead.
    pub(super) fn in_resume_grace(&self) -> bool {
        self.resume_grace_left_ms > 0
    }

    /// Returns whether the process resumed from a pause after time `ms`.
    pub(super) fn was_paused_since(&self, ms: u64) -> bool {
        self.resumed_at_ms
            .is_some_and(|resumed_at_ms| resumed_at_ms > ms)
    }

    /// Returns the roster's size or the configured cluster size, whichever is greater.
    pub(super) fn cluster_size(&self) -> u64 {
        self.settings
            .cluster_size
            .max(self.membership.voters.len() as u64)
    }

    /// Returns whether enough voters are alive for an epoch to be quorum-committed.
    pub(super) fn has_quorum(&self) -> bool {
        self.live_voters > self.cluster_size() / 2
    }

    /// Whether enough nodes are alive to change the roster, whatever the configured size.
    pub(super) fn has_live_majority(&self) -> bool {
        let counted = &self.membership.voters;
        counted.iter().filter(|node| self.is_alive(**node)).count() > counted.len() / 2
    }

    pub(super) fn is_in_roster(&self, node: NodeId) -> bool {
        self.membership.voters.contains(&node)
    }

    /// Whether a node's promises count, and whether it may hold a replica of a quorum-committed
    /// epoch.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.membership.agreed.is_none() || self.is_in_roster(node)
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

    /// Returns the live nodes of this cluster, including this one.
    pub(super) fn live_nodes(&self) -> BTreeSet<NodeId> {
        let nodes = self.view.alive.iter().copied().chain([self.id]);
        nodes.filter(|node| self.is_alive(*node)).collect()
    }

    /// Fsyncs the membership, after all earlier fsyncs.
    pub(super) fn store_membership(&mut self, after_write: Option<AfterWrite>) {
        let token = after_write.map(|after_write| self.register_write(after_write));
        let membership = Box::new(self.membership.clone());
        self.actions
            .push(Action::SyncMembership { membership, token });
    }

    /// Fsyncs a slot's promise and latest assignment.
    pub(super) fn sync_slot(&mut self, replica: &SlotReplica, after_write: AfterWrite) {
        let token = self.register_write(after_write);
        self.actions.push(Action::SyncPromise {
            slot: replica.slot,
            promise: replica.promise,
            assignment: replica.assignment.clone(),
            token,
        });
    }

    /// Sends the agreed roster, if there is one.
    pub(super) fn send_roster(&mut self, to: NodeId) {
        if let Some(roster) = self.membership.agreed.clone() {
            self.send(to, 0, SlotMessage::Roster { roster });
        }
    }

    /// Takes a new id, and drops the messages that were about to be sent under the old one.
    pub(super) fn change_identity(&mut self, id: NodeId) {
        self.id = id;
        self.loopback.clear();
        self.pending_writes.clear();
        self.actions.retain(|it| !matches!(it, Action::Send { .. }));
    }

    pub(super) fn send(&mut self, to: NodeId, slot: SlotNo, message: SlotMessage) {
        if to == self.id {
            self.loopback.push_back((slot, message));
        } else {
            self.actions.push(Action::Send { to, slot, message });
        }
    }

    /// Returns a continuation that sends `message` once its write is on disk.
    pub(super) fn send_after_write(
        &mut self,
        to: NodeId,
        slot: SlotNo,
        message: SlotMessage,
    ) -> AfterWrite {
        AfterWrite::Send(to, slot, Box::new(message))
    }

    /// Stores changes to a log. `after_write` runs once they and all earlier changes are flushed.
    pub(super) fn store(
        &mut self,
        slot: SlotNo,
        writes: Vec<LogWrite>,
        after_write: Option<AfterWrite>,
    ) {
        let token = after_write.map(|after_write| self.register_write(after_write));
        if token.is_some() || !writes.is_empty() {
            self.actions.push(Action::StoreLog {
                slot,
                writes,
                token,
            });
        }
    }

    pub(super) fn register_write(&mut self, after_write: AfterWrite) -> WriteToken {
        self.last_token += 1;
        let token = WriteToken(self.last_token);
        self.pending_writes.insert(token, after_write);
        token
    }

    pub(super) fn complete_write(&mut self, token: WriteToken) -> Option<AfterWrite> {
        self.pending_writes.remove(&token)
    }

    /// Returns whether no write is pending and the grace period after a pause is over.
    pub(super) fn has_no_pending_work(&self) -> bool {
        self.pending_writes.is_empty() && !self.in_resume_grace()
    }

    pub(super) fn next_random(&mut self) -> u64 {
        splitmix64(&mut self.rng_state)
    }

    /// Returns whether a node is alive, not forgotten, and in the same cluster as this one.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        let is_foreign = |roster: &RosterId| roster.is_foreign_to(self.membership.roster_id());
        node == self.id
            || (self.view.alive.contains(&node)
                && !self.membership.forgotten.contains(&node)
                && !self.view.rosters.get(&node).is_some_and(is_foreign))
    }

    /// Returns whether this particular boot of a node is alive.
    pub(super) fn is_boot_alive(&self, node: NodeId, boot: u64) -> bool {
        self.is_alive(node) && self.view.boots.get(&node) == Some(&boot)
    }

    /// Replaces the cluster view, and recomputes the placement if it has changed.
    pub(super) fn set_view(&mut self, view: ClusterView) {
        if view != self.view {
            self.view = view;
            self.recompute_placement();
        }
    }

    /// Recomputes the number of live voters and each slot's placement order, which are too costly
    /// to compute at every tick.
    pub(super) fn recompute_placement(&mut self) {
        let alive = self.live_nodes().into_iter();
        self.live_voters = alive.filter(|node| self.is_voter(*node)).count() as u64;
        let ready = self.eligible_nodes();
        let slots = (0..self.settings.slot_count).map(|slot| slot as SlotNo);
        let orders = slots.map(|slot| super::rendezvous(slot, ready.iter().copied()));
        self.placement = orders.collect();
    }

    /// Rule *voters*: returns the nodes that may hold slots. Other ready nodes step in only if no
    /// voter is ready. A node whose version lacks agreed rosters opens its slots regardless, so it
    /// must be included.
    pub(super) fn eligible_nodes(&self) -> Vec<NodeId> {
        let ready = self.view.ready.iter().copied();
        let mut ready: Vec<NodeId> = ready.filter(|node| self.is_alive(*node)).collect();
        if self.membership.agreed.is_none() && self.sees_agreed_roster() {
            // This node is about to learn that roster.
            ready.retain(|node| *node != self.id);
        }
        let holds = |node: &NodeId| self.is_voter(*node) || !self.supports_rosters(*node);
        if ready.iter().any(holds) && self.rules.is_enabled(Rule::OnlyVotersHoldSlots) {
            ready.retain(holds);
        }
        ready
    }

    /// Returns the eligible nodes for a slot in order of preference: owner first, then follower.
    pub(super) fn placement_order(&self, slot: SlotNo) -> &[NodeId] {
        self.placement
            .get(usize::from(slot))
            .map_or(&[], |placement_order| placement_order)
    }
}
