//! Runs a rebalance: gathers the loads, asks the planner, and sends each step to the nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tidings_cluster::{Cluster, proto::NodeLifecycle};
use tokio::time::{Instant, sleep_until};

use super::{ParticipantState, RebalanceRequest, Rebalancer};
use crate::{
    ingress::relay::rpc::{PeerRequest, REQUEST_TIMEOUT, encode_json},
    rebalance::{Availability, NodeLoad, Outcome, Planner, STEP_INTERVAL, Step, compute_shares},
};

/// Time for a node to announce and close one step's clients.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

struct Coordinator {
    rebalancer: Arc<Rebalancer>,
    cluster: Cluster,
}

/// Coordinates a rebalance, and records and logs its outcome.
pub(super) async fn run(rebalancer: Arc<Rebalancer>, cluster: Cluster, rate: usize) {
    tracing::info!(rate, "rebalance started");
    let coordinator = Coordinator {
        rebalancer,
        cluster,
    };
    let ended = coordinator.run_steps(rate).await;
    let reconnects = coordinator.rebalancer.with_running(|progress| {
        progress.outcome = Some(ended);
        progress.closed_count
    });
    let (outcome, explanation) = (ended.name(), ended.explanation());
    match ended {
        Outcome::Balanced | Outcome::AlreadyRunning | Outcome::Stopped => {
            tracing::info!(outcome, reconnects, "rebalance ended: {explanation}");
        }
        _ => tracing::warn!(outcome, reconnects, "rebalance ended: {explanation}"),
    }
}

impl Coordinator {
    async fn run_steps(&self, rate: usize) -> Outcome {
        let (mut planner, started_at) = (Planner::new(rate), Instant::now());
        loop {
            let (nodes, first_coordinator) = self.survey_nodes().await;
            let is_stop_requested = self.rebalancer.with_running(|progress| {
                if progress.nodes_before.is_empty() {
                    progress.nodes_before.clone_from(&nodes);
                }
                progress.nodes.clone_from(&nodes);
                progress.is_stop_requested
            });
            if is_stop_requested == Some(true)
                || self.cluster.lifecycle() == NodeLifecycle::Draining
            {
                return Outcome::Stopped;
            }
            if first_coordinator.as_ref() != Some(self.cluster.node_name()) {
                return Outcome::AlreadyRunning;
            }
            let now = Instant::now();
            match planner.step(&nodes, now - started_at) {
                Step::Wait => {}
                Step::Close(counts) => self.close_clients(&nodes, counts).await,
                Step::Finish(outcome) => return outcome,
            }
            sleep_until(now + STEP_INTERVAL).await;
        }
    }

    /// Returns the live nodes by name, and the coordinator of the earliest running rebalance.
    async fn survey_nodes(&self) -> (Vec<NodeLoad>, Option<Arc<str>>) {
        let status = self.cluster.status().await;
        let peers = status.peers.into_iter().filter(|it| it.is_alive);
        let mut loads: Vec<_> = peers.map(|it| (it.name, it.client_count)).collect();
        loads.push((status.node_name, self.rebalancer.mover.connection_count()));
        loads.sort();
        let states = join_all(loads.iter().map(|(name, _)| self.fetch_state(name))).await;
        let (mut nodes, mut coordinators) = (Vec::new(), Vec::new());
        for ((name, clients), state) in loads.into_iter().zip(&states) {
            coordinators.extend(
                state
                    .coordinates_since_ms
                    .map(|since| (since, name.clone())),
            );
            nodes.push(NodeLoad {
                name,
                clients,
                capacity: state.capacity,
                availability: availability_among(state, &states),
            });
        }
        (nodes, coordinators.into_iter().min().map(|(_, name)| name))
    }

    async fn fetch_state(&self, node: &str) -> ParticipantState {
        let response = self
            .request(node, RebalanceRequest::GetState, REQUEST_TIMEOUT)
            .await;
        let state = response.and_then(|it| serde_json::from_slice(&it).ok());
        state.unwrap_or(ParticipantState {
            availability: Availability::Unreachable,
            capacity: None,
            coordinates_since_ms: None,
            applications: BTreeMap::new(),
        })
    }

    async fn close_clients(&self, nodes: &[NodeLoad], counts: Vec<usize>) {
        let mut requests = Vec::new();
        for ((node, count), share) in nodes.iter().zip(counts).zip(compute_shares(nodes)) {
            if count > 0 {
                let request = RebalanceRequest::CloseClients { count, share };
                requests.push(self.request(&node.name, request, CLOSE_TIMEOUT));
            }
        }
        for response in join_all(requests).await.into_iter().flatten() {
            let closed: usize = serde_json::from_slice(&response).unwrap_or(0);
            self.rebalancer.with_running(|it| it.closed_count += closed);
        }
    }

    /// Sends a request to a peer or to this node. Returns `None` if there is no response.
    async fn request(
        &self,
        node: &str,
        request: RebalanceRequest,
        timeout: Duration,
    ) -> Option<Bytes> {
        if node == &**self.cluster.node_name() {
            let response = self.rebalancer.handle_request(request);
            return tokio::time::timeout(timeout, response).await.ok();
        }
        let request = encode_json(&PeerRequest::Rebalance(request));
        self.cluster.request_peer(node, request, timeout).await.ok()
    }
}

/// Returns a node's availability, given that any node's clients may move to it.
fn availability_among(node: &ParticipantState, all: &[ParticipantState]) -> Availability {
    let lacks_server = all
        .iter()
        .flat_map(|it| &it.applications)
        .any(|(name, clients)| *clients > 0 && !node.applications.contains_key(name));
    match node.availability {
        Availability::Ready if lacks_server => Availability::NoLinkedServer,
        availability => availability,
    }
}
