//! A small cluster of cores with instant disks and a reliable network, for unit tests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::slots::*;

pub(super) fn settings() -> SlotSettings {
    SlotSettings {
        slot_count: 2,
        cluster_size: 1,
        remove_after_ms: u64::MAX,
        requires_quorum: false,
        recovery_window_ms: 120_000,
        limits: LogLimits {
            id_ttl_ms: 120_000,
            max_watermarks: 1000,
            max_memory_bytes: u64::MAX,
        },
        room_limits: RoomLimitsFn::default(),
        max_chunk_entries: 1000,
        max_chunk_bytes: 1 << 20,
    }
}

/// Returns the position in a `Committed` response, and panics on any other.
pub(super) fn committed_position(response: SlotResponse) -> Position {
    match response {
        SlotResponse::Committed { position, .. } => position,
        other => panic!("{other:?}"),
    }
}

pub(super) fn record_owner(node: NodeId, connection: u64) -> RecordOwner {
    RecordOwner {
        node,
        boot: 1,
        connection,
    }
}

/// The nodes of a test, with a shared clock.
pub(super) struct TestCluster {
    pub(super) nodes: BTreeMap<NodeId, Slots>,
    pub(super) now_ms: u64,
    /// Each node's actions that the test cluster does not execute itself.
    pub(super) other_actions: BTreeMap<NodeId, Vec<Action>>,
    /// Size of the largest message so far.
    pub(super) largest_message_bytes: usize,
    pub(super) message_count: usize,
    /// Whether messages are encoded to measure their size.
    pub(super) measure_sizes: bool,
    /// Selects messages to hold back. `held` stores them with receiver, sender and slot.
    pub(super) hold_filter: fn(&SlotMessage) -> bool,
    pub(super) held: Vec<(NodeId, NodeId, SlotNo, SlotMessage)>,
    last_request_id: u64,
}

impl TestCluster {
    /// Starts `count` nodes and runs until every slot has an owner.
    pub(super) fn new(count: u64, settings: &SlotSettings) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            now_ms: 0,
            other_actions: BTreeMap::new(),
            largest_message_bytes: 0,
            message_count: 0,
            measure_sizes: true,
            hold_filter: |_| false,
            held: Vec::new(),
            last_request_id: 0,
        };
        for id in 1..=count {
            let settings = SlotSettings {
                cluster_size: count,
                ..settings.clone()
            };
            let node = Slots::new(
                NodeId(id),
                1,
                settings,
                Vec::new(),
                false,
                id,
                Rules::default(),
            );
            cluster.nodes.insert(NodeId(id), node);
        }
        cluster.mark_all_ready();
        cluster.run_for(3000);
        cluster.other_actions.clear();
        cluster
    }

    /// Makes all nodes see each other as alive and ready.
    pub(super) fn mark_all_ready(&mut self) {
        let all = self.nodes.keys().copied().collect();
        self.set_ready(&all);
    }

    /// Makes all nodes see each other as alive, and only the given ones as ready.
    pub(super) fn set_ready(&mut self, ready: &BTreeSet<NodeId>) {
        let view = ClusterView {
            ready: ready.clone(),
            ..ClusterView::all_ready(self.nodes.keys().copied())
        };
        let now = self.now();
        for node in self.nodes.values_mut() {
            node.update_view(view.clone(), now);
        }
    }

    /// Makes all nodes appear to lack support for `SlotMessage::EarlyNotify`.
    pub(super) fn disable_early_notify(&mut self) {
        let now = self.now();
        let view = ClusterView {
            early_notify_peers: BTreeSet::new(),
            ..ClusterView::all_ready(self.nodes.keys().copied())
        };
        for node in self.nodes.values_mut() {
            node.update_view(view.clone(), now);
        }
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Slots {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn now(&self) -> ClockReading {
        ClockReading {
            monotonic_ms: self.now_ms,
            wall_ms: self.now_ms,
        }
    }

    /// Advances the clock in ticks of 100 ms.
    pub(super) fn run_for(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        while self.now_ms < until_ms {
            self.now_ms += 100;
            let now = self.now();
            self.nodes.values_mut().for_each(|node| node.tick(now));
            self.run_actions();
        }
    }

    /// Executes all nodes' actions until none are left.
    pub(super) fn run_actions(&mut self) {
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
            Action::Send { to, slot, message } => {
                self.message_count += 1;
                if self.measure_sizes {
                    self.largest_message_bytes =
                        self.largest_message_bytes.max(message.encode(slot).len());
                }
                if (self.hold_filter)(&message) {
                    self.held.push((to, id, slot, message));
                } else if let Some(node) = self.nodes.get_mut(&to) {
                    node.on_message(id, slot, message, now);
                }
            }
            Action::StoreLog { token, .. } => {
                let node = self.nodes.get_mut(&id);
                if let (Some(node), Some(token)) = (node, token) {
                    node.on_persisted(token, now);
                }
            }
            Action::SyncPromise { token, .. } => {
                if let Some(node) = self.nodes.get_mut(&id) {
                    node.on_persisted(token, now);
                }
            }
            Action::Opened {
                slot,
                epoch,
                quorum_committed,
                ..
            } => self.broadcast_claim(
                id,
                slot,
                Some(OwnershipClaim {
                    quorum_committed,
                    epoch,
                }),
            ),
            Action::Closed { slot } => self.broadcast_claim(id, slot, None),
            other => self.other_actions.entry(id).or_default().push(other),
        }
    }

    fn broadcast_claim(&mut self, owner: NodeId, slot: SlotNo, claim: Option<OwnershipClaim>) {
        for node in self.nodes.values_mut() {
            node.on_claim(owner, slot, claim);
        }
    }

    /// Returns the node that owns a slot.
    pub(super) fn owner(&self, slot: SlotNo) -> Option<NodeId> {
        let open = |node: &Slots| node.snapshot(slot).owned_epoch.is_some();
        let mut nodes = self.nodes.iter();
        nodes.find(|(_, node)| open(node)).map(|(id, _)| *id)
    }

    /// Submits a request at a node and runs until it has a response.
    pub(super) fn request(
        &mut self,
        at: NodeId,
        slot: SlotNo,
        request: SlotRequest,
    ) -> SlotResponse {
        self.last_request_id += 1;
        let (request_id, now) = (self.last_request_id, self.now());
        self.node(at).request(request_id, slot, request, now);
        self.run_actions();
        for _ in 0..40 {
            let other_actions = self.other_actions.entry(at).or_default();
            let is_response = |it: &Action| matches!(it, Action::Respond { request_id: of, .. } if *of == request_id);
            if let Some(found) = other_actions.iter().position(is_response)
                && let Action::Respond { response, .. } = other_actions.remove(found)
            {
                return response;
            }
            self.run_for(100);
        }
        panic!("the request got no response");
    }

    /// Joins a room at a node and returns the feed's start position.
    pub(super) fn join(&mut self, at: NodeId, slot: SlotNo, room: &str) -> Position {
        self.last_request_id += 1;
        let (of, now) = (self.last_request_id, self.now());
        let room = Bytes::copy_from_slice(room.as_bytes());
        self.node(at).join(of, slot, &room, now);
        self.run_actions();
        let other_actions = self.other_actions.get(&at).into_iter().flatten();
        let mut joined = other_actions.filter_map(|action| match action {
            Action::Joined {
                request_id, start, ..
            } if *request_id == of => Some(*start),
            _ => None,
        });
        joined.next().expect("the feed starts immediately")
    }

    /// Emits an event at a node, to a room in slot 0.
    pub(super) fn emit(&mut self, at: NodeId, room: &str, id: u64, payload: Bytes) -> SlotResponse {
        let (slot, room) = (0, Bytes::copy_from_slice(room.as_bytes()));
        let id = Bytes::from(id.to_string());
        self.request(at, slot, SlotRequest::Emit { room, id, payload })
    }
}
