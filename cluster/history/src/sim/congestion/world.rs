//! Three nodes on slow links, with callers that wait for admission as they do in the daemon.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tidings_test_support::sim::SimRng;

use super::link::Link;
use crate::admission::{MAX_ADMISSION_WAIT, MAX_BACKLOG_BYTES};
use crate::sim::convergence::check_converged;
use crate::slots::tests::cluster::{TestCluster, test_slot_settings};
use crate::slots::*;

const STEP_MS: u64 = 5;
const CONVERGENCE_TIMEOUT_MS: u64 = 10_000;
pub(super) const SLOT_COUNT: u64 = 64;

/// The speed of the links and nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    pub(super) round_trip_ms: u64,
    pub(super) bytes_per_ms: usize,
    /// Messages that a node can handle from each peer.
    pub(super) messages_per_ms: usize,
}

/// A request, from its caller's point of view.
pub(super) struct Call {
    started_at_ms: u64,
    slot: SlotNo,
    request: SlotRequest,
    /// Whether it was committed with a quorum, once that is known.
    pub(super) is_kept: Option<bool>,
}

pub(super) struct World {
    pub(super) cluster: TestCluster,
    pub(super) rng: SimRng,
    network: Network,
    pub(super) links: BTreeMap<(NodeId, NodeId), Link>,
    /// A node that receives at a tenth of the bandwidth.
    pub(super) slow_receiver: Option<NodeId>,
    pub(super) calls: Vec<Call>,
    /// Indexes of the calls that wait for admission, by node and class.
    waiting_calls: BTreeMap<(NodeId, usize), VecDeque<usize>>,
    /// Records of connected clients, which their nodes rewrite in each new epoch.
    clients: Vec<(SlotNo, PrivateSessionId, RecoveryRecord)>,
    /// Events that subscribers have received.
    pub(super) delivered: Vec<std::sync::Arc<Entry>>,
    pub(super) sent_bytes: usize,
    pub(super) opened_epochs: usize,
}

impl World {
    pub(super) fn new(seed: u64, network: Network, rules: EnabledRules) -> Self {
        let settings = SlotSettings {
            slot_count: SLOT_COUNT as u16,
            ..test_slot_settings()
        };
        let mut cluster = TestCluster::with_rules(3, &settings, rules);
        cluster.should_hold_message = |_| true;
        cluster.measures_message_sizes = false;
        Self {
            cluster,
            rng: SimRng::new(seed),
            network,
            links: BTreeMap::new(),
            slow_receiver: None,
            calls: Vec::new(),
            waiting_calls: BTreeMap::new(),
            clients: Vec::new(),
            delivered: Vec::new(),
            sent_bytes: 0,
            opened_epochs: 0,
        }
    }

    /// Emits an event to a random slot.
    pub(super) fn emit(&mut self, node: u64, bytes: usize) {
        let slot = self.rng.next_below(SLOT_COUNT) as SlotNo;
        self.emit_to(node, slot, "", bytes);
    }

    /// Emits an event whose id ends with the number of the call.
    pub(super) fn emit_to(&mut self, node: u64, slot: SlotNo, id_prefix: &str, bytes: usize) {
        let request = SlotRequest::Emit {
            room: Bytes::from(vec![slot]),
            emit_id: format!("{id_prefix}{}", self.calls.len()).into(),
            payload: vec![0; bytes].into(),
        };
        self.call(NodeId(node), slot, request);
    }

    pub(super) fn subscribe(&mut self, node: NodeId, slot: SlotNo) {
        let now = self.cluster.now();
        self.cluster
            .node(node)
            .join_room(0, slot, &vec![slot].into(), now);
    }

    pub(super) fn connect_client(&mut self, node: u64) {
        let client = self.clients.len();
        let record = RecoveryRecord {
            owning_connection: RecoveryRecordOwner {
                node: NodeId(node),
                boot_number: 1,
                connection_id: client as u64,
            },
            version: 0,
            room_positions: BTreeMap::new(),
            previous_session_offset: None,
            disconnected_at_ms: None,
            opaque_session_data: vec![0; 300].into(),
        };
        let slot = self.rng.next_below(SLOT_COUNT) as SlotNo;
        self.clients
            .push((slot, format!("client-{client}").into(), record));
        self.write_record(client);
    }

    fn write_record(&mut self, client: usize) {
        self.clients[client].2.version += 1;
        let (slot, private_session_id, record) = self.clients[client].clone();
        let node = record.owning_connection.node;
        let request = SlotRequest::PutRecoveryRecord {
            private_session_id,
            record: Box::new(record),
            takeover_position: None,
            last_write_position: None,
        };
        self.call(node, slot, request);
    }

    fn call(&mut self, node: NodeId, slot: SlotNo, request: SlotRequest) {
        let waiting = self
            .waiting_calls
            .entry((node, request.class() as usize))
            .or_default();
        waiting.push_back(self.calls.len());
        self.calls.push(Call {
            started_at_ms: self.cluster.now_ms,
            slot,
            request,
            is_kept: None,
        });
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.cluster.now_ms += STEP_MS;
            let now = self.cluster.now();
            if now.monotonic_ms.is_multiple_of(100) {
                self.cluster.nodes.values_mut().for_each(|it| it.tick(now));
            }
            self.move_messages();
            self.admit_calls();
            self.cluster.run_actions();
            self.handle_results();
        }
    }

    fn move_messages(&mut self) {
        let (now, network) = (self.cluster.now(), self.network);
        for (to, from, slot, message) in self.cluster.held_messages.drain(..) {
            self.sent_bytes += self
                .links
                .entry((from, to))
                .or_default()
                .push(slot, message);
        }
        for ((from, to), link) in &mut self.links {
            let divisor = if self.slow_receiver == Some(*to) {
                10
            } else {
                1
            };
            link.transmit(
                network.bytes_per_ms * STEP_MS as usize / divisor,
                now.monotonic_ms + network.round_trip_ms / 2,
            );
            let arrived = std::iter::from_fn(|| link.pop_arrived(now.monotonic_ms));
            for (slot, message) in arrived.take(network.messages_per_ms * STEP_MS as usize) {
                if let Some(node) = self.cluster.nodes.get_mut(to) {
                    node.on_message(*from, slot, message, now);
                }
            }
        }
    }

    fn admit_calls(&mut self) {
        let now = self.cluster.now();
        for ((node, _), waiting) in &mut self.waiting_calls {
            let Some(core) = self.cluster.nodes.get_mut(node) else {
                continue;
            };
            let mut admitted_bytes = 0;
            while let Some(&index) = waiting.front() {
                let call = &mut self.calls[index];
                let class = call.request.class();
                let can_refuse =
                    class == RequestClass::Emit && call.request.retried_room().is_none();
                let waited_ms = if can_refuse {
                    now.monotonic_ms - call.started_at_ms
                } else {
                    0
                };
                if waited_ms > MAX_ADMISSION_WAIT.as_millis() as u64 {
                    call.is_kept = Some(false);
                } else if core.backlog_bytes(class) + admitted_bytes < MAX_BACKLOG_BYTES {
                    admitted_bytes += call.request.estimated_bytes();
                    core.submit_request_within(
                        REQUEST_TIMEOUT_MS - waited_ms,
                        Default::default(),
                        index as u64,
                        call.slot,
                        call.request.clone(),
                        now,
                    );
                } else {
                    break;
                }
                waiting.pop_front();
            }
        }
    }

    fn handle_results(&mut self) {
        for (node, actions) in std::mem::take(&mut self.cluster.unhandled_actions) {
            for action in actions {
                match action {
                    Action::CompleteRequest {
                        request_id,
                        response,
                    } => {
                        let is_kept = matches!(
                            response,
                            SlotResponse::Committed {
                                quorum_committed: true,
                                ..
                            }
                        );
                        let Call {
                            slot,
                            request,
                            is_kept: result,
                            ..
                        } = &mut self.calls[request_id as usize];
                        *result = Some(is_kept);
                        // Clients try until their records are written.
                        if response == SlotResponse::Unavailable
                            && matches!(request, SlotRequest::PutRecoveryRecord { .. })
                        {
                            let (slot, request) = (*slot, request.clone());
                            self.call(node, slot, request);
                        }
                    }
                    Action::EpochChanged { slot, .. } => {
                        for client in 0..self.clients.len() {
                            let (home, _, record) = &self.clients[client];
                            if (*home, record.owning_connection.node) == (slot, node) {
                                self.write_record(client);
                            }
                        }
                    }
                    Action::SlotOpenStarted { .. } => self.opened_epochs += 1,
                    Action::DeliverEntries { entries, .. } => self.delivered.extend(entries),
                    _ => {}
                }
            }
        }
    }

    /// Invariant 9: the nodes come to agree on the owners, and their queues drain.
    pub(super) fn run_until_converged(&mut self) -> Result<(), String> {
        let deadline_ms = self.cluster.now_ms + CONVERGENCE_TIMEOUT_MS;
        loop {
            let nodes = self.cluster.nodes.iter().map(|(id, node)| (*id, node));
            match check_converged(&nodes.collect()) {
                Err(_) if self.cluster.now_ms < deadline_ms => self.run_for(100),
                result => return result.map_err(|error| format!("9: {error}")),
            }
        }
    }

    /// Invariant 16: traffic is a small multiple of the useful bytes.
    pub(super) fn check_traffic(&self, max_bytes: usize) -> Result<(), String> {
        match self.sent_bytes {
            sent if sent > max_bytes => Err(format!("16: {sent} bytes were sent, not {max_bytes}")),
            _ => Ok(()),
        }
    }

    /// Invariant 17: from now on, all emits are kept and no call is left waiting.
    pub(super) fn check_steady_for(&mut self, ms: u64) -> Result<(), String> {
        let first = self.calls.len();
        for nth in 0..ms / 50 {
            self.emit(1 + nth % 2, 50);
            self.run_for(50);
        }
        self.run_for(1000);
        let failed = self.calls[first..]
            .iter()
            .filter(|it| it.is_kept == Some(false));
        match (
            failed.count(),
            self.calls.iter().filter(|it| it.is_kept.is_none()).count(),
        ) {
            (0, 0) => Ok(()),
            (failed, open) => Err(format!("17: {failed} calls failed, and {open} still wait")),
        }
    }
}
