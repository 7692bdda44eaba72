//! The relay handles traffic from peers and sends requests to them.
//!
//! Input from a peer is applied locally and never forwarded again, except replicated rows for a node
//! that the peer cannot reach. On a standalone node the relay has no cluster and does nothing.
//!
//! | module | contents |
//! |---|---|
//! | `emit` | applies forwarded emits |
//! | `linked_servers` | messages between linked servers |
//! | `acks` | collects acknowledgements across nodes |
//! | `latest_values` | fetches a conflated room's latest value for its first member |
//! | `rpc` | requests between nodes, and their dispatch |
//! | `presence` | syncs presence with peers and notifies clients |
//! | `replication` | replicates sessions, users, admins, keys and cookie secrets |
//! | `sessions` | looks up sessions that have not been replicated here yet |
//! | `revocation` | ends sessions on all nodes |
//! | `proxied_request` | PURE: wire format of a proxied poll or POST |
//! | `client_proxy` | proxies clients to the node that holds their connection |
//! | `query` | cluster-wide queries and operator actions |
//! | `admin_watchers` | the Admin UI across nodes |

mod acks;
mod admin_watchers;
mod client_proxy;
mod emit;
mod latest_values;
pub mod linked_servers;
mod presence;
mod proxied_request;
mod query;
mod replication;
mod revocation;
mod rpc;
mod sessions;

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use tidings_cluster::{Application, BoxFuture, ClientTunnel, Cluster, ClusterEvent, Peer};

use crate::{clock::now_ms, hub::LocalNode, peers::Peers};
use acks::AckCollections;
pub use acks::PendingClusterAcks;
pub use admin_watchers::AdminView;
use client_proxy::ProxyCounters;
pub use client_proxy::ProxyStats;
pub use client_proxy::Tunnel;
use proxied_request::ProxiedRequest;
pub use query::ClusterResult;
use replication::Replication;
pub use replication::{AccountObserver, ReplicationMetrics};
pub use revocation::EndedSessions;
pub use sessions::SessionLookupError;
use sessions::Sessions;

/// Handles traffic from peers and sends requests to them.
pub struct Relay {
    /// For spawning tasks that outlive the caller.
    weak_self: Weak<Self>,
    /// Outbound side of the cluster.
    pub peers: Arc<Peers>,
    /// This node; set by `attach`.
    local: OnceLock<Weak<LocalNode>>,
    /// The Admin UI's view of this node, if it is enabled.
    admin_view: OnceLock<Weak<dyn AdminView>>,
    ack_collections: AckCollections,
    sessions: Sessions,
    replication: Replication,
    proxy_counters: ProxyCounters,
}

impl Relay {
    /// Creates a relay for `peers`.
    pub fn new(peers: Arc<Peers>) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            peers,
            local: OnceLock::new(),
            admin_view: OnceLock::new(),
            ack_collections: AckCollections::default(),
            sessions: Sessions::default(),
            replication: Replication::default(),
            proxy_counters: ProxyCounters::default(),
        })
    }

    /// Attaches the local node once it has been built.
    pub fn attach(&self, local: &Arc<LocalNode>) {
        let _ = self.local.set(Arc::downgrade(local));
    }

    /// Returns the cluster, if clustering is enabled.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.peers.cluster()
    }

    /// Returns the local node, or `None` before `attach` and after shutdown.
    pub fn local(&self) -> Option<Arc<LocalNode>> {
        self.local.get()?.upgrade()
    }
}

impl Application for Relay {
    fn deliver<'a>(&'a self, from: &'a Peer, frames: Vec<Bytes>) -> BoxFuture<'a, ()> {
        Box::pin(self.apply_forwarded(from, frames))
    }

    fn handle_request<'a>(&'a self, from: &'a Peer, request: Bytes) -> BoxFuture<'a, Bytes> {
        if ProxiedRequest::has_tag(&request) {
            let answer = self
                .peers
                .run_while_alive(from, self.handle_proxied_request(request));
            return Box::pin(async { answer.await.unwrap_or_default() });
        }
        Box::pin(self.handle_rpc(from, request))
    }

    fn handle_tunnel<'a>(
        &'a self,
        from: &'a Peer,
        head: Bytes,
        stream: ClientTunnel,
    ) -> BoxFuture<'a, ()> {
        let tunnel = self
            .peers
            .run_while_alive(from, self.accept_tunnel(head, stream));
        Box::pin(async { tunnel.await.unwrap_or_default() })
    }

    fn on_event(&self, change: ClusterEvent) {
        match change {
            ClusterEvent::PeerUp(peer) => {
                let name = peer.name.clone();
                self.peers.peer_up(peer);
                self.replica_up(name);
            }
            ClusterEvent::PeerDown(name) => {
                self.peers.peer_down(&name);
                self.replica_down(&name);
                self.refresh_after_peer_loss();
                if let Some(local) = self.local() {
                    let recovery = &local.recovery;
                    recovery
                        .reconnect_allowance()
                        .expect_unknown_clients(recovery.window());
                }
            }
            ClusterEvent::AckWatermark(_) => {
                self.peers.interest_acked();
                if let Some(local) = self.local() {
                    local.hub.wake_shards();
                }
            }
            ClusterEvent::RemoteCounts { key, parts } => {
                if let Some(local) = self.local() {
                    local.limits.apply_remote_counts(&key, &parts, now_ms());
                }
            }
        }
    }
}
