//! What comes from the other nodes, and what they are asked. What a peer sends is applied here and never
//! forwarded again, except replicated rows for a node that it cannot reach. A node that is alone has a relay without a cluster, which does nothing.
//!
//! | module | what it is |
//! |---|---|
//! | `emit` | emits from peers |
//! | `backends` | what backends say to one another |
//! | `calls` | acknowledgements that a peer collects for this node, and this node for a peer |
//! | `latest` | the last values of conflated rooms, asked for when a first member comes |
//! | `question` | what nodes ask each other, and how it is answered |
//! | `presence` | which users are in a room, told to peers and clients |
//! | `replication` | sessions, users, admins, keys and cookie secrets, in every node's store |
//! | `sessions` | sessions that have not been replicated to this node yet |
//! | `revoking` | sessions that end, on all nodes |
//! | `request` | PURE: a client's request on its way between nodes, as bytes |
//! | `carry` | clients that reached another node than the one that holds their connection |
//! | `query` | an operator's questions and acts, for the whole cluster |
//! | `watching` | whoever looks by the admin UI, on any node |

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

/// What comes from the other nodes, and what they are asked.
pub struct Relay {
    /// Itself, for what it does beside the caller.
    weak_self: Weak<Self>,
    /// The way out to the other nodes.
    pub peers: Arc<Peers>,
    /// The node that this belongs to.
    local: OnceLock<Weak<LocalNode>>,
    /// What it shows to whoever looks by the admin UI, if there is one.
    admin_view: OnceLock<Weak<dyn AdminView>>,
    ack_collections: AckCollections,
    sessions: Sessions,
    replication: Replication,
    proxy_counters: ProxyCounters,
}

impl Relay {
    /// The relay of a node that has these peers.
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

    /// The node is there.
    pub fn attach(&self, local: &Arc<LocalNode>) {
        let _ = self.local.set(Arc::downgrade(local));
    }

    /// The cluster, if the node is one of several.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.peers.cluster()
    }

    /// The node that this belongs to, once it is there and for as long as it is.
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
