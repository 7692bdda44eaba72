//! Makes the sockets of removed users ask the application again, on every node. A removal from one
//! room thus also ends the other rooms of a withdrawn claim.

use std::{collections::HashSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::value::to_raw_value;
use tidings_dataplane::{hub::Hub, ingress::relay::ClusterQueries};
use tokio::sync::Notify;

/// Name of the event that tells other nodes of removed users.
pub(crate) const REMOVED_USERS_EVENT_NAME: &str = "logins:removed";

/// Time for which removals are collected, so that several of one user cause one request.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Maximum number of users in a queue. Further ones are left to their regular checks.
const MAX_QUEUED_USERS: usize = 1 << 16;

/// Maximum number of users in one command to the shards, or one request to the peers.
const MAX_BATCH_USERS: usize = 1024;

/// The removed users whose logins have yet to be checked.
#[derive(Default)]
pub(crate) struct RemovedUsers {
    /// For this node's sockets.
    pub(crate) for_shards: UserQueue,
    /// Users whom a removal has selected by a socket or a room, so that only this node knows them.
    pub(crate) for_peers: UserQueue,
}

#[derive(Default)]
pub(crate) struct UserQueue {
    users: Mutex<HashSet<Arc<str>>>,
    added: Notify,
}

impl RemovedUsers {
    /// Serves both queues until the future is dropped. A silent peer does not delay the shards.
    pub(crate) async fn run(&self, hub: &Hub, queries: &ClusterQueries) {
        let serve_shards = async {
            loop {
                for users in self.for_shards.take().await.chunks(MAX_BATCH_USERS) {
                    hub.recheck_logins(users.into()).await;
                }
            }
        };
        let serve_peers = async {
            loop {
                for users in self.for_peers.take().await.chunks(MAX_BATCH_USERS) {
                    let args = to_raw_value(users).into_iter().collect();
                    queries
                        .send_event_to_peer_handlers(REMOVED_USERS_EVENT_NAME, args)
                        .await;
                }
            }
        };
        tokio::join!(serve_shards, serve_peers);
    }
}

impl UserQueue {
    pub(crate) fn push(&self, user: &str) {
        let mut users = self.users.lock();
        if users.len() < MAX_QUEUED_USERS && users.insert(user.into()) {
            self.added.notify_one();
        }
    }

    async fn take(&self) -> Vec<Arc<str>> {
        self.added.notified().await;
        tokio::time::sleep(BATCH_DELAY).await;
        Vec::from_iter(std::mem::take(&mut *self.users.lock()))
    }
}
