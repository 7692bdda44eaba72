//! The relay handles traffic from peers and sends requests to them.
//!
//! Input from a peer is applied locally and never forwarded again, except replicated rows for a node
//! that the peer cannot reach. On a standalone node the relay has no cluster and does nothing.
//!
//! The application is built from [`ClusterServices`], and [`ClusterRelay`] from both.
//!
//! | module | contents |
//! |---|---|
//! | `services` | the parts that an application is built from |
//! | `node_handle` | refers to the local node before it exists |
//! | `emit` | applies forwarded frames |
//! | `linked_servers` | messages between linked servers |
//! | `server_directory` | exchanges the lists of linked servers |
//! | `actions` | applies joins, leaves and disconnects on all nodes |
//! | `confirmation` | decides whether a call on the whole cluster is confirmed |
//! | `barrier` | waits until peers have applied what was forwarded |
//! | `pubsub` | queries pub/sub subscriptions across nodes |
//! | `acks` | collects acknowledgements across nodes |
//! | `latest_values` | fetches, invalidates and hands over the values of conflated rooms |
//! | `history_deletion` | deletes a room's history and last values on all nodes |
//! | `node_summary` | exchanges clocks and room classes, and detects lost forwards |
//! | `rpc` | requests between nodes, and their dispatch |
//! | `presence` | syncs presence with peers and notifies clients |
//! | `replication` | replicates sessions, users, admins, keys and cookie secrets |
//! | `sessions` | looks up sessions that have not been replicated here yet |
//! | `revocation` | ends sessions on all nodes |
//! | `offline_clients` | makes joins, leaves and disconnects reach clients that are offline |
//! | `proxied_request` | PURE: wire format of a proxied poll or POST |
//! | `tunnel_header` | PURE: wire format of the header that opens a WebSocket tunnel |
//! | `transport_options` | looks up the options of a connection on another node |
//! | `client_proxy` | proxies clients to the node that holds their connection |
//! | `query` | cluster-wide queries |
//! | `rebalance` | moves clients from nodes above their share, and reconnects those that missed events |
//! | `admin_watchers` | the Admin UI across nodes |
//! | `tail` | collects the lines of `tidings tail` |

pub(super) mod acks;
pub(super) mod actions;
mod admin_watchers;
pub(super) mod barrier;
mod client_proxy;
mod confirmation;
mod emit;
mod history_deletion;
mod latest_values;
pub mod linked_servers;
mod node_handle;
mod node_summary;
pub(super) mod offline_clients;
mod presence;
mod proxied_request;
mod pubsub;
pub(super) mod query;
mod rebalance;
mod replication;
mod revocation;
mod rpc;
mod server_directory;
mod services;
mod sessions;
mod tail;
mod transport_options;
mod tunnel_header;

use std::sync::{Arc, Weak};

use acks::PeerAckCollector;
use bytes::Bytes;
use tidings_cluster::{
    ApplicationCallbacks, BoxFuture, ClientTunnel, Cluster, ClusterEvent, Peer, proto::LostTopics,
};
use tidings_common::clock::now_ms;
use tokio_util::sync::CancellationToken;

use crate::{ingress::pubsub::PubSub, peers::Peers};
pub use acks::PendingClusterAcks;
pub use admin_watchers::AdminUiView;
pub use client_proxy::{ClientProxy, ProxyStats, WebSocketTunnel};
pub use confirmation::{find_nodes_out_of_contact, may_be_cut_off, may_speak_for_cluster};
pub use history_deletion::DeletionError;
pub use node_handle::LocalNodeHandle;
use proxied_request::ProxiedRequest;
pub use query::{ClusterQueries, ClusterQueryResult};
pub use rebalance::{RebalanceProgress, Rebalancer};
pub use replication::{AccountObserver, Replica, ReplicationMetrics, Replicator};
pub use revocation::EndedSessions;
pub use services::ClusterServices;
pub use sessions::{SessionLookup, SessionLookupError};
pub use transport_options::RemoteTransportOptions;

/// Handles traffic from peers and sends requests to them.
pub struct ClusterRelay {
    /// Weak reference to this relay, for spawning tasks that outlive the caller.
    weak_self: Weak<Self>,
    /// Outbound side of the cluster.
    pub peers: Arc<Peers>,
    local_node: LocalNodeHandle,
    /// The Admin UI's view of this node, if it is enabled.
    admin_view: Option<Weak<dyn AdminUiView>>,
    /// The channels of `listen.pubsub`.
    pub pubsub: Arc<PubSub>,
    ack_collector: PeerAckCollector,
    action_inbox: actions::ActionInbox,
    session_lookup: Arc<SessionLookup>,
    /// Sends changes of the shared state to peers.
    pub replicator: Arc<Replicator>,
    /// Receives changes of the shared state from peers.
    pub replica: Arc<Replica>,
    /// Connects clients to the node that holds their connection.
    pub client_proxy: ClientProxy,
    /// Queries the sockets of all nodes.
    pub queries: ClusterQueries,
    /// Evens out the clients of all nodes.
    pub rebalancer: Arc<Rebalancer>,
}

impl ClusterRelay {
    /// Creates a relay that reports to the application's accounts and Admin UI, if it has them.
    pub fn new(
        services: ClusterServices,
        account_observer: Option<Weak<dyn AccountObserver>>,
        admin_view: Option<Weak<dyn AdminUiView>>,
    ) -> Arc<Self> {
        let ClusterServices {
            peers,
            local_node,
            replicator,
            session_lookup,
            queries,
        } = services;
        let replica = Replica::new(replicator.clone(), local_node.clone(), account_observer);
        Arc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            pubsub: Arc::new(PubSub::new(peers.clone())),
            client_proxy: ClientProxy::new(peers.clone(), local_node.clone()),
            rebalancer: Arc::new(Rebalancer::new(local_node.clone())),
            replica: Arc::new(replica),
            action_inbox: actions::ActionInbox::default(),
            ack_collector: PeerAckCollector::default(),
            peers,
            local_node,
            admin_view,
            session_lookup,
            replicator,
            queries,
        })
    }

    /// Returns the cluster, if clustering is enabled.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.peers.cluster()
    }

    /// Waits until the store, the clock and the peers' room classes are up to date. To be called
    /// once the node has met its peers.
    pub async fn wait_until_synchronized(&self) {
        self.exchange_summaries().await;
        self.replica.catch_up().await;
    }
}

impl ApplicationCallbacks for ClusterRelay {
    fn deliver_frames<'a>(&'a self, from: &'a Peer, frames: Vec<Bytes>) -> BoxFuture<'a, ()> {
        Box::pin(self.apply_forwarded_frames(from, frames))
    }

    fn prepare_for_frames<'a>(
        &'a self,
        from: &'a Peer,
        release_forwards: &'a tokio::sync::Notify,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.replica.prepare_for_events_from(from, release_forwards))
    }

    fn on_frames_lost(&self, from: &Peer, topics: &LostTopics) {
        self.pubsub.disconnect_subscribers_of(topics, &from.name);
        if let Some(local) = self.local_node.upgrade() {
            self.rebalancer
                .reconnect_affected_clients(local, topics.clone());
        }
    }

    fn handle_request<'a>(&'a self, from: &'a Peer, request: Bytes) -> BoxFuture<'a, Bytes> {
        if ProxiedRequest::has_request_tag(&request) {
            let answer = self
                .peers
                .run_while_peer_alive(from, self.client_proxy.handle_proxied_request(request));
            return Box::pin(async { answer.await.unwrap_or_default() });
        }
        Box::pin(self.handle_rpc(from, request))
    }

    fn serve_tunneled_client<'a>(
        &'a self,
        from: &'a Peer,
        head: Bytes,
        stream: ClientTunnel,
    ) -> BoxFuture<'a, ()> {
        let tunnel = self
            .peers
            .run_while_peer_alive(from, self.client_proxy.accept_tunnel(head, stream));
        Box::pin(async { tunnel.await.unwrap_or_default() })
    }

    fn on_event(&self, change: ClusterEvent) {
        if matches!(change, ClusterEvent::PeerUp(_) | ClusterEvent::PeerDown(_))
            && let Some(local) = self.local_node.upgrade()
        {
            local.room_index.presence.log_changed.notify_one();
        }
        match change {
            ClusterEvent::PeerUp(peer) => {
                let name = peer.name.clone();
                let down = self.peers.on_peer_up(peer.clone());
                let lists = server_directory::run_list_exchange(self.peers.clone(), peer);
                spawn_for_peer("server lists", down.clone(), lists);
                let exchange =
                    node_summary::run_summary_exchange(self.weak_self.clone(), name.clone());
                spawn_for_peer("summaries", down, exchange);
                self.replica.start_replicating_with(name);
            }
            ClusterEvent::PeerDown(name) => {
                self.peers.on_peer_down(&name);

                self.replica.stop_replicating_with(&name);
                self.refresh_admin_view_after_peer_loss();
                if let Some(local) = self.local_node.upgrade() {
                    let recovery = &local.recovery_service;
                    recovery
                        .reconnect_limit_exemptions()
                        .exempt_orphaned_clients(recovery.recovery_window());
                }
            }
            ClusterEvent::PeerExpired(name) => self.peers.on_peer_expired(&name),
            ClusterEvent::AckedJoinSeqChanged(_) => {
                self.peers.notify_room_announcement_acked();
                if let Some(local) = self.local_node.upgrade() {
                    local.hub.wake_shards();
                }
            }
            ClusterEvent::RemoteCountsChanged {
                counter_key,
                amounts_with_ttl,
            } => {
                if let Some(local) = self.local_node.upgrade() {
                    local
                        .limits
                        .apply_remote_counts(&counter_key, &amounts_with_ttl, now_ms());
                }
            }
        }
    }
}

/// Runs a task until its peer is down, or the node is gone.
fn spawn_for_peer(
    name: &'static str,
    down: CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let work = tidings_common::vital::supervise(name, || true, work);
    tokio::spawn(down.run_until_cancelled_owned(work));
}
