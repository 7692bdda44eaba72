//! State shared by all slots of a node: its view of the cluster, queued actions and pending writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::outage::Outage;
use super::ping::PeerLink;
use super::replica::SlotReplica;
use super::rows::PayloadPool;
use super::rules::{EnabledRules, Rule};
use super::{
    Action, ClockReading, EpochId, LogWrite, Membership, NodeId, RosterId, SlotMessage, SlotNo,
    SlotSettings, WriteToken,
};
use tidings_cluster::hash::splitmix64;

/// A node's view of the cluster, derived from gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    /// Nodes that are considered alive, whether ready or not.
    pub live_nodes: BTreeSet<NodeId>,
    /// Live nodes that are ready to hold slots, including this one if it is.
    pub ready_nodes: BTreeSet<NodeId>,
    /// Current boot of each running node, including this one and those with a bad disk.
    pub boot_number_by_node: BTreeMap<NodeId, u64>,
    /// Roster of each live node, including this one.
    pub roster_by_node: BTreeMap<NodeId, RosterId>,
}

/// The continuation to run when a write is on disk.
#[derive(Clone, Debug)]
pub(super) enum WriteContinuation {
    /// Send a message that depends on the write.
    SendMessage(NodeId, SlotNo, Box<SlotMessage>),
    /// The owner has stored its log up to this sequence number.
    OwnerLogFlushed(SlotNo, EpochId, u64),
    /// The opener has stored the base log.
    BaseLogStored(SlotNo, EpochId),
    /// The follower has stored this owner's entries up to this sequence number.
    FollowerLogFlushed(NodeId, SlotNo, EpochId, u64),
    /// Nothing waits for this write.
    Nothing,
}

/// Jump of the monotonic clock between two inputs from which the process is assumed to have been
/// paused or starved of CPU. Ticks are normally much more frequent.
pub(super) const PROCESS_PAUSE_THRESHOLD_MS: u64 = 1000;
/// Time after a pause during which a node opens slots only with a quorum, so that it can hear from
/// its peers again.
const GRACE_AFTER_PAUSE_MS: u64 = 3000;

#[derive(Clone, Debug)]
pub(super) struct NodeContext {
    pub(super) node_id: NodeId,
    pub(super) settings: SlotSettings,
    pub(super) enabled_rules: EnabledRules,
    pub(super) now: ClockReading,
    /// Time at which this node last resumed from a pause.
    resumed_from_pause_at_ms: Option<u64>,
    /// Remainder of `GRACE_AFTER_PAUSE_MS` since the last pause.
    pause_grace_left_ms: u64,
    pub(super) cluster_view: ClusterView,
    /// For each slot, the eligible nodes in order of preference.
    preferred_nodes_by_slot: Vec<Vec<NodeId>>,
    /// Number of live nodes that count towards a quorum, including this one.
    pub(super) live_voter_count: u64,
    /// Voters that have been dead for longer than a restart takes.
    pub(super) overdue_voters: BTreeSet<NodeId>,
    /// The cluster's membership, as this node knows it.
    pub(super) membership: Membership,
    /// Whether the node runs without a cluster key, and so will meet no other.
    pub(super) is_standalone: bool,
    pub(super) peer_links: BTreeMap<NodeId, PeerLink>,
    pub(super) outage: Outage,
    pub(super) payload_pool: PayloadPool,
    pub(super) queued_actions: Vec<Action>,
    /// Number of slots for which this node is starting a new epoch, as of the current tick.
    pub(super) opening_slot_count: usize,
    /// Slots that this node has just opened and whose new owner is not announced yet.
    pub(super) newly_opened_slots: Vec<SlotNo>,
    /// Messages from this node to itself.
    pub(super) loopback_messages: VecDeque<(SlotNo, SlotMessage)>,
    /// Writes that are not on disk yet, each with the time at which it was requested.
    pending_writes: BTreeMap<WriteToken, (u64, WriteContinuation)>,
    last_write_token: u64,
    rng_state: u64,
    /// `None` until this process has opened an epoch under its current id.
    epoch_tiebreaker: Option<u64>,
    /// Whether no work was pending at the last tick and nothing has happened since.
    pub(super) is_idle: bool,
}

impl NodeContext {
    pub(super) fn new(
        node_id: NodeId,
        settings: SlotSettings,
        enabled_rules: EnabledRules,
        seed: u64,
    ) -> Self {
        Self {
            node_id,
            settings,
            enabled_rules,
            now: ClockReading::default(),
            resumed_from_pause_at_ms: None,
            pause_grace_left_ms: 0,
            cluster_view: ClusterView::default(),
            preferred_nodes_by_slot: Vec::new(),
            live_voter_count: 0,
            overdue_voters: BTreeSet::new(),
            membership: Membership::default(),
            is_standalone: false,
            peer_links: BTreeMap::new(),
            outage: Outage::default(),
            payload_pool: PayloadPool::default(),
            queued_actions: Vec::new(),
            opening_slot_count: 0,
            newly_opened_slots: Vec::new(),
            loopback_messages: VecDeque::new(),
            pending_writes: BTreeMap::new(),
            last_write_token: 0,
            rng_state: seed,
            epoch_tiebreaker: None,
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
        if step_ms < PROCESS_PAUSE_THRESHOLD_MS {
            self.pause_grace_left_ms = self.pause_grace_left_ms.saturating_sub(step_ms);
            return;
        }
        self.resumed_from_pause_at_ms = Some(now.monotonic_ms);
        if self.has_quorum() {
            self.pause_grace_left_ms = GRACE_AFTER_PAUSE_MS;
        }
    }

    /// Returns whether this node has recently resumed from a pause, and so may wrongly consider its
    /// peers dead.
    pub(super) fn has_recently_resumed(&self) -> bool {
        self.pause_grace_left_ms > 0
    }

    /// Returns whether the process resumed from a pause after time `ms`.
    pub(super) fn was_paused_since(&self, ms: u64) -> bool {
        self.resumed_from_pause_at_ms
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
        self.live_voter_count > self.cluster_size() / 2
    }

    /// Whether enough nodes are alive to change the roster, whatever the configured size.
    pub(super) fn has_live_majority(&self) -> bool {
        let counted = &self.membership.voters;
        counted
            .iter()
            .filter(|node| self.is_node_alive(**node))
            .count()
            > counted.len() / 2
    }

    /// Whether `ready` has a voter, but too few nodes to change the roster without the other voters, even
    /// once all of them vote.
    pub(super) fn is_minority(&self, ready: &BTreeSet<NodeId>) -> bool {
        ready.iter().any(|node| self.is_voter(*node))
            && ready.len() <= self.membership.voters.union(ready).count() / 2
            && self.enabled_rules.is_enabled(Rule::LeaveMajorityBehind)
    }

    /// Whether a node's promises count, and whether it may hold a replica of a quorum-committed
    /// epoch.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.membership.voters.contains(&node)
    }

    /// Whether the roster has only grown since its founding, and is still below the configured size.
    pub(super) fn is_roster_filling(&self) -> bool {
        let count = self.membership.voters.len() as u64;
        u64::from(self.membership.roster_id().version) == count
            && (1..self.settings.cluster_size).contains(&count)
    }

    /// Returns the live nodes of this cluster, including this one.
    pub(super) fn live_nodes(&self) -> BTreeSet<NodeId> {
        let nodes = self
            .cluster_view
            .live_nodes
            .iter()
            .copied()
            .chain([self.node_id]);
        nodes.filter(|node| self.is_node_alive(*node)).collect()
    }

    /// Fsyncs the membership, after all earlier fsyncs.
    pub(super) fn store_membership(&mut self, after_write: Option<WriteContinuation>) {
        let write_token = after_write.map(|after_write| self.register_write(after_write));
        let membership = Box::new(self.membership.clone());
        self.queued_actions.push(Action::FsyncMembership {
            membership,
            write_token,
        });
    }

    /// Fsyncs a slot's promise and latest assignment.
    pub(super) fn fsync_slot_promise(
        &mut self,
        replica: &SlotReplica,
        after_write: WriteContinuation,
    ) {
        let write_token = self.register_write(after_write);
        self.queued_actions.push(Action::FsyncEpochPromise {
            slot: replica.slot,
            promised_epoch: replica.promised_epoch,
            replica_assignment: replica.replica_assignment.clone(),
            write_token,
        });
    }

    /// Sends the agreed roster, if there is one, unless `to` belongs to another cluster.
    pub(super) fn send_roster(&mut self, to: NodeId) {
        if let Some(roster) = self.membership.agreed_roster.clone()
            && !self.is_foreign(to)
        {
            self.send_message(to, 0, SlotMessage::RosterAnnouncement { roster });
        }
    }

    /// Takes a new id, and drops the messages that were about to be sent under the old one.
    pub(super) fn change_node_id(&mut self, id: NodeId) {
        self.node_id = id;
        self.epoch_tiebreaker = None;
        self.loopback_messages.clear();
        self.pending_writes.clear();
        self.queued_actions
            .retain(|it| !matches!(it, Action::SendMessage { .. }));
    }

    pub(super) fn send_message(&mut self, to: NodeId, slot: SlotNo, message: SlotMessage) {
        if to == self.node_id {
            self.loopback_messages.push_back((slot, message));
        } else {
            self.count_sent_message(to, &message);
            self.queued_actions
                .push(Action::SendMessage { to, slot, message });
        }
    }

    pub(super) fn send_response(
        &mut self,
        to: NodeId,
        slot: SlotNo,
        request_id: u64,
        response: super::SlotResponse,
    ) {
        self.send_message(
            to,
            slot,
            SlotMessage::Response {
                request_id,
                response,
            },
        );
    }

    /// Returns a continuation that sends `message` once its write is on disk.
    pub(super) fn send_after_write(
        &mut self,
        to: NodeId,
        slot: SlotNo,
        message: SlotMessage,
    ) -> WriteContinuation {
        WriteContinuation::SendMessage(to, slot, Box::new(message))
    }

    /// Stores changes to a log. `after_write` runs once they and all earlier changes are flushed.
    pub(super) fn store_log_writes(
        &mut self,
        slot: SlotNo,
        writes: Vec<LogWrite>,
        after_write: Option<WriteContinuation>,
    ) {
        let write_token = after_write.map(|after_write| self.register_write(after_write));
        if write_token.is_some() || !writes.is_empty() {
            self.queued_actions.push(Action::StoreLogWrites {
                slot,
                writes,
                write_token,
            });
        }
    }

    pub(super) fn register_write(&mut self, after_write: WriteContinuation) -> WriteToken {
        self.last_write_token += 1;
        let token = WriteToken(self.last_write_token);
        self.pending_writes
            .insert(token, (self.now.monotonic_ms, after_write));
        token
    }

    pub(super) fn complete_write(&mut self, token: WriteToken) -> Option<WriteContinuation> {
        Some(self.pending_writes.remove(&token)?.1)
    }

    /// Returns how long the oldest pending write has waited since the process was last paused.
    pub(super) fn oldest_write_age_ms(&self) -> u64 {
        self.pending_writes
            .values()
            .next()
            .map_or(0, |(since_ms, _)| {
                let since_ms = self.resumed_from_pause_at_ms.unwrap_or(0).max(*since_ms);
                self.now.monotonic_ms.saturating_sub(since_ms)
            })
    }

    /// Returns whether no write is pending and no grace period is running.
    pub(super) fn has_no_pending_work(&self) -> bool {
        self.pending_writes.is_empty() && !self.has_recently_resumed() && !self.is_in_grace_period()
    }

    /// Returns the tiebreaker of all epochs that this process opens, which keeps offsets short.
    ///
    /// A slot's epochs still differ, because its `max_epoch_counter` only grows. A disk can forget
    /// counters, so the tiebreaker must never be reused after a restart.
    pub(super) fn epoch_tiebreaker(&mut self) -> u64 {
        let candidate = self.next_random();
        *self.epoch_tiebreaker.get_or_insert(candidate)
    }

    pub(super) fn next_random(&mut self) -> u64 {
        splitmix64(&mut self.rng_state)
    }

    /// Returns whether a node gossips the roster of another cluster.
    fn is_foreign(&self, node: NodeId) -> bool {
        let roster = self.cluster_view.roster_by_node.get(&node);
        roster.is_some_and(|it| it.is_from_other_cluster_than(self.membership.roster_id()))
    }

    /// Returns whether a node is alive, not forgotten, and in the same cluster as this one.
    pub(super) fn is_node_alive(&self, node: NodeId) -> bool {
        node == self.node_id
            || (self.cluster_view.live_nodes.contains(&node)
                && !self.membership.forgotten_nodes.contains(&node)
                && !self.is_foreign(node))
    }

    /// Returns whether this particular boot of a node is alive.
    pub(super) fn is_boot_alive(&self, node: NodeId, boot: u64) -> bool {
        self.is_node_alive(node) && self.is_boot_running(node, boot)
    }

    /// Returns whether this boot of a node can still have clients, even if it counts as dead.
    pub(super) fn is_boot_running(&self, node: NodeId, boot: u64) -> bool {
        self.cluster_view.boot_number_by_node.get(&node) == Some(&boot)
    }

    /// Replaces the cluster view, and recomputes the placement if it has changed.
    pub(super) fn set_cluster_view(&mut self, view: ClusterView) {
        if view != self.cluster_view {
            self.note_silent_nodes(&view);
            self.cluster_view = view;
            self.recompute_slot_placement();
            self.update_outage();
        }
    }

    /// Recomputes the number of live voters and each slot's placement order, which are too costly
    /// to compute at every tick.
    pub(super) fn recompute_slot_placement(&mut self) {
        let alive = self.live_nodes().into_iter();
        self.live_voter_count = alive.filter(|node| self.is_voter(*node)).count() as u64;
        let ready = self.eligible_slot_holders();
        let slots = (0..self.settings.slot_count).map(|slot| slot as SlotNo);
        let orders = slots.map(|slot| super::rank_nodes_for_slot(slot, ready.iter().copied()));
        self.preferred_nodes_by_slot = orders.collect();
    }

    /// Returns the nodes that may hold slots (rule *voters*): the ready voters, or all ready nodes
    /// with the agreed roster if no voter is ready.
    pub(super) fn eligible_slot_holders(&self) -> Vec<NodeId> {
        let has_roster = |node: NodeId| match node == self.node_id {
            true => self.membership.has_roster() && !self.has_missed_migration(),
            false => {
                let roster = self.cluster_view.roster_by_node.get(&node);
                self.is_voter(node) || roster.is_some_and(|it| it.is_agreed())
            }
        };
        let ready = self.cluster_view.ready_nodes.iter().copied();
        let ready = ready.filter(|node| self.is_node_alive(*node) && has_roster(*node));
        let mut ready: Vec<NodeId> = ready.collect();
        let holds = |node: &NodeId| self.is_voter(*node);
        if ready.iter().any(holds) && self.enabled_rules.is_enabled(Rule::OnlyVotersHoldSlots) {
            ready.retain(holds);
        }
        ready
    }

    /// Returns the eligible nodes for a slot in order of preference: owner first, then follower.
    pub(super) fn preferred_nodes_for_slot(&self, slot: SlotNo) -> &[NodeId] {
        self.preferred_nodes_by_slot
            .get(usize::from(slot))
            .map_or(&[], |placement_order| placement_order)
    }
}
