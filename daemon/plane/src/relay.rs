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
use tidings_cluster::{Application, BoxFuture, Carried, Change, Cluster, Peer};

use crate::{clock::now_ms, hub::Local, peers::Peers};
pub use acks::AskedAll;
use acks::Calls;
pub use admin_watchers::Shows;
pub use client_proxy::CarryFigures;
use client_proxy::Carrying;
pub use client_proxy::Tunnel;
use proxied_request::Request;
pub use query::Found;
use replication::Replication;
pub use replication::{AccountObserver, ReplicationMetrics};
pub use revocation::Ended;
pub use sessions::LookError;
use sessions::Sessions;

/// What comes from the other nodes, and what they are asked.
pub struct Relay {
    /// Itself, for what it does beside the caller.
    me: Weak<Self>,
    /// The way out to the other nodes.
    pub peers: Arc<Peers>,
    /// The node that this belongs to.
    local: OnceLock<Weak<Local>>,
    /// What it shows to whoever looks by the admin UI, if there is one.
    shows: OnceLock<Weak<dyn Shows>>,
    calls: Calls,
    sessions: Sessions,
    replication: Replication,
    carrying: Carrying,
}

impl Relay {
    /// The relay of a node that has these peers.
    pub fn new(peers: Arc<Peers>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers,
            local: OnceLock::new(),
            shows: OnceLock::new(),
            calls: Calls::default(),
            sessions: Sessions::default(),
            replication: Replication::default(),
            carrying: Carrying::default(),
        })
    }

    /// The node is there.
    pub fn attach(&self, local: &Arc<Local>) {
        let _ = self.local.set(Arc::downgrade(local));
    }

    /// The cluster, if the node is one of several.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.peers.cluster()
    }

    /// The node that this belongs to, once it is there and for as long as it is.
    pub fn local(&self) -> Option<Arc<Local>> {
        self.local.get()?.upgrade()
    }
}

impl Application for Relay {
    fn deliver<'a>(&'a self, from: &'a Peer, frames: Vec<Bytes>) -> BoxFuture<'a, ()> {
        Box::pin(self.apply(from, frames))
    }

    fn answer<'a>(&'a self, from: &'a Peer, question: Bytes) -> BoxFuture<'a, Bytes> {
        if Request::is_one(&question) {
            let answer = self.peers.during(from, self.answer_request(question));
            return Box::pin(async { answer.await.unwrap_or_default() });
        }
        Box::pin(self.answer_question(from, question))
    }

    fn carry<'a>(&'a self, from: &'a Peer, head: Bytes, carried: Carried) -> BoxFuture<'a, ()> {
        let tunnel = self.peers.during(from, self.take_in_tunnel(head, carried));
        Box::pin(async { tunnel.await.unwrap_or_default() })
    }

    fn changed(&self, change: Change) {
        match change {
            Change::Up(peer) => {
                let name = peer.name.clone();
                self.peers.up(peer);
                self.replica_up(name);
            }
            Change::Down(name) => {
                self.peers.down(&name);
                self.replica_down(&name);
                self.sockets_gone();
                if let Some(local) = self.local() {
                    let recovery = &local.recovery;
                    recovery.lost().expect_strangers(recovery.window());
                }
            }
            Change::Floor(_) => {
                self.peers.heard();
                if let Some(local) = self.local() {
                    local.hub.wake_shards();
                }
            }
            Change::Others { key, parts } => {
                if let Some(local) = self.local() {
                    local.limits.hear(&key, &parts, now_ms());
                }
            }
        }
    }
}
