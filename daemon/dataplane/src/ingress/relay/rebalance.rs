//! Performs the steps that [`crate::rebalance`] plans.
//!
//! The node on which a rebalance starts is its *coordinator*. Other nodes close clients only on
//! request, a second's worth at a time, so a rebalance ends with its coordinator.
//!
//! | module | contents |
//! |---|---|
//! | `coordinator` | gathers the loads, and sends each step to the nodes |
//! | `mover` | closes this node's clients |
//! | `lost_events` | closes the clients that have missed live events, in the same way |
//! | `expected_clients` | exempts moved clients from the connection rate limits |

mod coordinator;
mod expected_clients;
mod lost_events;
mod mover;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_cluster::Cluster;
use tidings_common::clock::now_ms;

use super::{
    LocalNodeHandle,
    rpc::{PeerRequest, encode_json, request_all_peers},
};
use crate::rebalance::{Availability, NodeLoad, Outcome};
use expected_clients::ExpectedClients;
use lost_events::LossReports;
use mover::ClientMover;

/// Returns the local node's availability, and the number of connections at which it is full.
type AvailabilityCheck = Box<dyn Fn() -> (Availability, Option<usize>) + Send + Sync>;

/// A node's part in rebalances, as their coordinator or as a participant.
pub struct Rebalancer {
    mover: ClientMover,
    expected_clients: ExpectedClients,
    loss_reports: LossReports,
    /// Unset while the node starts.
    availability_check: OnceLock<AvailabilityCheck>,
    /// The latest rebalance that this node coordinated.
    progress: Mutex<Option<RebalanceProgress>>,
}

/// The state of a rebalance, as its coordinator reports it.
#[derive(Clone, Debug, Default)]
pub struct RebalanceProgress {
    /// The nodes at the first step.
    pub nodes_before: Vec<NodeLoad>,
    /// The nodes at the latest step.
    pub nodes: Vec<NodeLoad>,
    /// Number of connections closed on all nodes.
    pub closed_count: usize,
    /// Reason why the rebalance ended, once it has.
    pub outcome: Option<Outcome>,
    started_at_ms: u64,
    is_stop_requested: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RebalanceRequest {
    /// Returns the `ParticipantState`.
    GetState,
    /// Closes up to `count` connections, but keeps `share`. Returns the number closed.
    CloseClients { count: usize, share: usize },
    /// Announces one reconnect from each of the addresses.
    ExpectClients(Vec<IpAddr>),
    /// Stops the rebalance that the peer coordinates. Returns whether there is one.
    Stop,
}

/// The facts about a node that gossip does not carry.
#[derive(Debug, Serialize, Deserialize)]
struct ParticipantState {
    availability: Availability,
    capacity: Option<usize>,
    /// Start of the running rebalance that the node coordinates, if any.
    coordinates_since_ms: Option<u64>,
    /// The applications whose linked servers accept clients here, with their client counts.
    applications: BTreeMap<String, usize>,
}

impl Rebalancer {
    pub(super) fn new(local_node: LocalNodeHandle) -> Self {
        Self {
            mover: ClientMover::new(local_node),
            expected_clients: ExpectedClients::new(),
            loss_reports: LossReports::default(),
            availability_check: OnceLock::new(),
            progress: Mutex::default(),
        }
    }

    /// Sets the source of this node's availability and capacity. Until then, it is not ready.
    pub fn set_availability_check(&self, check: AvailabilityCheck) {
        let _ = self.availability_check.set(check);
    }

    /// Starts a rebalance of `rate` clients per second, unless this node already coordinates one.
    pub fn start(self: &Arc<Self>, cluster: &Cluster, rate: usize) {
        let mut progress = self.progress.lock();
        if progress.as_ref().is_none_or(|it| it.outcome.is_some()) {
            *progress = Some(RebalanceProgress {
                started_at_ms: now_ms(),
                ..RebalanceProgress::default()
            });
            tokio::spawn(coordinator::run(self.clone(), cluster.clone(), rate));
        }
    }

    /// Stops the rebalance after its current step, on whichever node it runs. Returns whether one
    /// was running, or the peers that did not respond if none was found.
    pub async fn stop(&self, cluster: &Cluster) -> Result<bool, Vec<Arc<str>>> {
        let was_running_here = self.stop_locally();
        let request = PeerRequest::Rebalance(RebalanceRequest::Stop);
        let (responses, unresponsive) = request_all_peers::<bool>(cluster, &request).await;
        let was_running = was_running_here || responses.contains(&true);
        match was_running || unresponsive.is_empty() {
            true => Ok(was_running),
            false => Err(unresponsive),
        }
    }

    /// Returns the state of the latest rebalance that this node coordinated.
    pub fn progress(&self) -> Option<RebalanceProgress> {
        self.progress.lock().clone()
    }

    /// Returns the number of this node's connections that rebalances have closed.
    pub fn closed_count(&self) -> usize {
        self.mover.closed_count()
    }

    /// Uses up one announced reconnect from `ip`, and returns whether there was one.
    pub fn try_admit_moved_client(&self, ip: IpAddr) -> bool {
        self.expected_clients.try_admit(ip, Instant::now())
    }

    pub(super) async fn handle_request(&self, request: RebalanceRequest) -> Bytes {
        match request {
            RebalanceRequest::GetState => encode_json(&self.local_state()),
            RebalanceRequest::CloseClients { count, share } => {
                let closed = self
                    .mover
                    .close_clients(count, share, &self.expected_clients);
                encode_json(&closed.await.unwrap_or(0))
            }
            RebalanceRequest::ExpectClients(addresses) => {
                self.expected_clients.add(&addresses, Instant::now());
                encode_json(&())
            }
            RebalanceRequest::Stop => encode_json(&self.stop_locally()),
        }
    }

    fn local_state(&self) -> ParticipantState {
        let check = self.availability_check.get();
        let (availability, capacity) = check.map_or((Availability::NotReady, None), |it| it());
        ParticipantState {
            availability,
            capacity,
            coordinates_since_ms: self.with_running(|it| it.started_at_ms),
            applications: self.mover.clients_by_application(),
        }
    }

    fn stop_locally(&self) -> bool {
        self.with_running(|it| it.is_stop_requested = true)
            .is_some()
    }

    /// Calls `access` if this node coordinates a running rebalance.
    fn with_running<T>(&self, access: impl FnOnce(&mut RebalanceProgress) -> T) -> Option<T> {
        let mut progress = self.progress.lock();
        progress
            .as_mut()
            .filter(|it| it.outcome.is_none())
            .map(access)
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "request")
            .assert_covers_fields_and_variants::<RebalanceRequest>();
        GoldenSamples::load("cluster", "participant").assert_round_trip::<ParticipantState>();
    }
}
