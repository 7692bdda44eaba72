//! A small cluster of cores with instant disks and a reliable network, for unit tests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::slots::*;

pub(crate) fn test_slot_settings() -> SlotSettings {
    SlotSettings {
        slot_count: 2,
        cluster_size: 1,
        remove_dead_voter_after_ms: u64::MAX,
        requires_quorum: Some(false),
        grace_period_ms: 0,
        recovery_window_ms: 120_000,
        log_limits: LogLimits {
            emit_id_ttl_ms: 120_000,
            max_trim_watermarks: 1000,
            max_memory_bytes: u64::MAX,
        },
        room_limits: RoomLimitsFn::default(),
        is_same_event: <[u8]>::eq,
        max_chunk_entries: 1000,
        max_chunk_bytes: 1 << 20,
    }
}

/// Returns the position in a `Committed` response, and panics on any other.
pub(crate) fn expect_committed_position(response: SlotResponse) -> Position {
    match response {
        SlotResponse::Committed { position, .. } => position,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn new_recovery_record_owner(node: NodeId, connection_id: u64) -> RecoveryRecordOwner {
    RecoveryRecordOwner {
        node,
        boot_number: 1,
        connection_id,
    }
}

/// The nodes of a test, with a shared clock.
pub(crate) struct TestCluster {
    pub(crate) nodes: BTreeMap<NodeId, SlotProtocol>,
    pub(crate) now_ms: u64,
    /// Each node's actions that the test cluster does not execute itself.
    pub(crate) unhandled_actions: BTreeMap<NodeId, Vec<Action>>,
    /// Size of the largest message so far.
    pub(crate) largest_message_bytes: usize,
    pub(crate) message_count: usize,
    /// Whether messages are encoded to measure their size.
    pub(crate) measures_message_sizes: bool,
    /// Selects the messages to hold back instead of delivering them.
    pub(crate) should_hold_message: fn(&SlotMessage) -> bool,
    pub(crate) held_messages: Vec<(NodeId, NodeId, SlotNo, SlotMessage)>,
    last_request_id: u64,
}

impl TestCluster {
    /// Starts a standalone node, or several with an agreed roster, and runs until every slot has an owner.
    pub(crate) fn new(count: u64, settings: &SlotSettings) -> Self {
        Self::with_rules(count, settings, EnabledRules::default())
    }

    pub(crate) fn with_rules(count: u64, settings: &SlotSettings, rules: EnabledRules) -> Self {
        let membership = match count {
            1 => Membership::default(),
            _ => Membership::founded(count),
        };
        let mut cluster = Self::start(count, settings, rules, &membership);
        cluster.run_for(3000);
        cluster.unhandled_actions.clear();
        cluster
    }

    /// Starts nodes that have all stored `membership`. A single one is standalone.
    pub(crate) fn start(
        count: u64,
        settings: &SlotSettings,
        rules: EnabledRules,
        membership: &Membership,
    ) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            now_ms: 0,
            unhandled_actions: BTreeMap::new(),
            largest_message_bytes: 0,
            message_count: 0,
            measures_message_sizes: true,
            should_hold_message: |_| false,
            held_messages: Vec::new(),
            last_request_id: 0,
        };
        for id in 1..=count {
            let settings = SlotSettings {
                cluster_size: count,
                ..settings.clone()
            };
            let mut node = SlotProtocol::new(NodeId(id), 1, settings, Vec::new(), false, id, rules);
            node.load_membership(membership.clone());
            let has_lost_history = false;
            match count {
                1 => node.start_as(StartMode::Standalone { has_lost_history }, 0),
                _ => node.start_as(StartMode::Member, 0),
            }
            cluster.nodes.insert(NodeId(id), node);
        }
        cluster.mark_all_nodes_ready();
        cluster
    }

    /// Makes all nodes see each other as alive and ready.
    pub(crate) fn mark_all_nodes_ready(&mut self) {
        let all = self.nodes.keys().copied().collect();
        self.set_ready_nodes(&all);
    }

    /// Makes all nodes see each other as alive, and only the given ones as ready.
    pub(crate) fn set_ready_nodes(&mut self, ready: &BTreeSet<NodeId>) {
        let view = ClusterView {
            ready_nodes: ready.clone(),
            roster_by_node: self.rosters(),
            ..ClusterView::with_all_nodes_ready(self.nodes.keys().copied())
        };
        let now = self.now();
        for node in self.nodes.values_mut() {
            node.update_cluster_view(view.clone(), now);
        }
    }

    fn rosters(&self) -> BTreeMap<NodeId, RosterId> {
        let nodes = self.nodes.iter();
        nodes
            .map(|(id, it)| (*id, it.membership().roster_id()))
            .collect()
    }

    /// Tells each node the current rosters of the nodes that it considers alive.
    fn gossip_rosters(&mut self) {
        let (rosters, now) = (self.rosters(), self.now());
        for node in self.nodes.values_mut() {
            let mut view = node.cluster_view().clone();
            let live = rosters.iter().filter(|it| view.live_nodes.contains(it.0));
            view.roster_by_node.extend(live);
            if view != *node.cluster_view() {
                node.update_cluster_view(view, now);
            }
        }
    }

    pub(crate) fn node(&mut self, id: NodeId) -> &mut SlotProtocol {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(crate) fn now(&self) -> ClockReading {
        ClockReading {
            monotonic_ms: self.now_ms,
            wall_clock_ms: self.now_ms,
        }
    }

    /// Advances the clock in ticks of 100 ms.
    pub(crate) fn run_for(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        while self.now_ms < until_ms {
            self.gossip_rosters();
            self.now_ms += 100;
            let now = self.now();
            self.nodes.values_mut().for_each(|node| node.tick(now));
            self.run_actions();
        }
    }

    /// Executes all nodes' actions until none are left.
    pub(crate) fn run_actions(&mut self) {
        let now = self.now();
        loop {
            let nodes = self.nodes.iter_mut();
            let actions = nodes.flat_map(|(id, node)| {
                let actions = node.take_actions().into_iter();
                actions.map(|action| (*id, action)).collect::<Vec<_>>()
            });
            let actions: Vec<_> = actions.collect();
            if actions.is_empty() {
                return;
            }
            for (id, action) in actions {
                self.run_action(id, action, now);
            }
        }
    }

    fn run_action(&mut self, id: NodeId, action: Action, now: ClockReading) {
        match action {
            Action::SendMessage { to, slot, message } => {
                self.message_count += 1;
                if self.measures_message_sizes {
                    self.largest_message_bytes =
                        self.largest_message_bytes.max(message.encode(slot).len());
                }
                if (self.should_hold_message)(&message) {
                    self.held_messages.push((to, id, slot, message));
                } else if let Some(node) = self.nodes.get_mut(&to) {
                    node.on_message(id, slot, message, now);
                }
            }
            Action::StoreLogWrites { write_token, .. }
            | Action::FsyncMembership { write_token, .. } => {
                let node = self.nodes.get_mut(&id);
                if let (Some(node), Some(token)) = (node, write_token) {
                    node.on_write_persisted(token, now);
                }
            }
            Action::FsyncEpochPromise { write_token, .. } => {
                if let Some(node) = self.nodes.get_mut(&id) {
                    node.on_write_persisted(write_token, now);
                }
            }
            Action::SlotOpened {
                slot,
                epoch,
                quorum_committed,
                ..
            } => self.broadcast_ownership_claim(
                id,
                slot,
                Some(OwnershipClaim {
                    quorum_committed,
                    epoch,
                }),
            ),
            Action::SlotClosed { slot } => self.broadcast_ownership_claim(id, slot, None),
            other => self.unhandled_actions.entry(id).or_default().push(other),
        }
    }

    fn broadcast_ownership_claim(
        &mut self,
        owner: NodeId,
        slot: SlotNo,
        claim: Option<OwnershipClaim>,
    ) {
        for (_, node) in self.nodes.iter_mut().filter(|it| *it.0 != owner) {
            node.on_ownership_claim(owner, slot, claim);
        }
    }

    /// Returns the node that owns a slot.
    pub(crate) fn slot_owner(&self, slot: SlotNo) -> Option<NodeId> {
        let open = |node: &SlotProtocol| node.replica_snapshot(slot).owned_epoch.is_some();
        let mut nodes = self.nodes.iter();
        nodes.find(|(_, node)| open(node)).map(|(id, _)| *id)
    }

    /// Submits a request at a node and runs until it has a response.
    pub(crate) fn request_and_wait(
        &mut self,
        at: NodeId,
        slot: SlotNo,
        request: SlotRequest,
    ) -> SlotResponse {
        self.last_request_id += 1;
        let (request_id, now) = (self.last_request_id, self.now());
        self.node(at).submit_request(request_id, slot, request, now);
        self.run_actions();
        for _ in 0..40 {
            let other_actions = self.unhandled_actions.entry(at).or_default();
            let is_response = |it: &Action| matches!(it, Action::CompleteRequest { request_id: of, .. } if *of == request_id);
            if let Some(found) = other_actions.iter().position(is_response)
                && let Action::CompleteRequest { response, .. } = other_actions.remove(found)
            {
                return response;
            }
            self.run_for(100);
        }
        panic!("the request got no response");
    }

    /// Joins a room at a node and returns the feed's start position.
    pub(crate) fn join_room(&mut self, at: NodeId, slot: SlotNo, room: &str) -> Position {
        self.last_request_id += 1;
        let (of, now) = (self.last_request_id, self.now());
        let room = Bytes::copy_from_slice(room.as_bytes());
        self.node(at).join_room(of, slot, &room, now);
        self.run_actions();
        let other_actions = self.unhandled_actions.get(&at).into_iter().flatten();
        let mut joined = other_actions.filter_map(|action| match action {
            Action::RoomJoined {
                request_id,
                start_position,
                ..
            } if *request_id == of => Some(*start_position),
            _ => None,
        });
        joined.next().expect("the feed starts immediately")
    }

    /// Emits an event at a node, to a room in slot 0.
    pub(crate) fn emit_event(
        &mut self,
        at: NodeId,
        room: &str,
        id: u64,
        payload: Bytes,
    ) -> SlotResponse {
        let (slot, room) = (0, Bytes::copy_from_slice(room.as_bytes()));
        let emit_id = Bytes::from(id.to_string());
        self.request_and_wait(
            at,
            slot,
            SlotRequest::Emit {
                room,
                emit_id,
                payload,
            },
        )
    }
}
