//! Reliable reporting of disconnects. Each is retried until the application has received it, even
//! across a crash.

use std::{collections::HashSet, sync::Arc, time::Instant};

use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tidings_storage::{ConnectionRecord, RowChange, Store};

use super::{
    DISCONNECT_EVENT, Hook, SOCKETS_QUERY, USERS_QUERY,
    connections::{self, Disconnect, UserKey},
};
use crate::{hub::LocalNode, relay::Relay};

/// Maximum number of disconnects being reported at once.
const MAX_IN_FLIGHT_DISCONNECTS: usize = 1000;

/// Restores the connections that the previous run persisted, and returns the resulting changes to
/// the store.
///
/// Records of a URL that is no longer configured are assumed to belong to an application that has
/// moved. They go to each hook that handles disconnects in that namespace and does not know the
/// socket yet.
pub(super) fn restore(hooks: &[Arc<Hook>], rows: &[ConnectionRecord]) -> Vec<RowChange> {
    let is_hook = |url: &str| hooks.iter().any(|hook| hook.url() == url);
    let mut changes = Vec::new();
    for hook in hooks {
        let read = rows.iter().filter_map(connections::decode_row);
        let (own, has_others): (Vec<_>, Vec<_>) = read.partition(|record| record.url == hook.url());
        let known: HashSet<&str> = own.iter().map(|record| record.socket).collect();
        let orphaned = has_others.into_iter().filter(|record| {
            let is_orphaned = !is_hook(record.url) && !known.contains(record.socket);
            is_orphaned && hook.handles(&record.identity.namespace, DISCONNECT_EVENT)
        });
        let orphaned: Vec<_> = orphaned.collect();
        changes.extend(
            hook.connections
                .restore(hook.url(), own.into_iter().chain(orphaned)),
        );
    }
    let is_orphaned = |row: &&ConnectionRecord| {
        connections::decode_row(row).is_none_or(|record| !is_hook(record.url))
    };
    changes.extend(
        rows.iter()
            .filter(is_orphaned)
            .map(|(key, ..)| (key.clone(), None)),
    );
    changes
}

/// Writes changes of the connection records to the store as they occur.
pub(super) async fn persist_loop(hook: &Hook, store: &Store) {
    loop {
        hook.connections.needs_write.notified().await;
        let (changes, waiters) = hook.connections.take_writes();
        if changes.is_empty() {
            continue;
        }
        let written = store.update_connections(changes).await;
        let error = written.err().map(|error| error.to_string());
        hook.metrics.record_write(hook.name(), error);
        for written in waiters {
            let _ = written.send(());
        }
    }
}

/// Reports due disconnects to the hook, retrying each until it succeeds.
pub(super) async fn report_loop(hook: &Arc<Hook>, local: &LocalNode, relay: &Relay) {
    loop {
        if local.is_draining() && relay.cluster().is_none() {
            // Clients will reconnect after the restart, and the next run reports those that do not.
            return;
        }
        let disconnects = hook
            .connections
            .state()
            .due(Instant::now(), MAX_IN_FLIGHT_DISCONNECTS);
        let peers = PeerConnections::query(&disconnects, relay).await;
        for disconnect in disconnects {
            if peers.sockets.contains(&*disconnect.socket) {
                hook.connections.confirm_report(hook.url(), &disconnect);
            } else if peers.is_complete {
                let mut connections = hook.connections.state();
                if hook.has_pending_events(&disconnect.socket) {
                    connections.postpone(&disconnect);
                } else if let Some(has_others) = connections.begin_report(&disconnect) {
                    hook.report_disconnect(&disconnect, has_others || peers.has_user(&disconnect));
                }
            }
        }
        let next = hook.connections.state().next_due(MAX_IN_FLIGHT_DISCONNECTS);
        let due = async {
            match next {
                Some(next) => tokio::time::sleep_until(next.into()).await,
                None => std::future::pending().await,
            }
        };
        // Both branches are cancel-safe.
        tokio::select! {
            () = due => {}
            () = hook.connections.disconnects_changed.notified() => {}
        }
    }
}

/// Connections on other nodes that are relevant to a batch of disconnects.
#[derive(Default)]
struct PeerConnections {
    /// Sockets that another node has taken over.
    sockets: HashSet<String>,
    /// Users that are connected to another node.
    users: HashSet<UserKey>,
    /// Whether all nodes replied. If not, absence proves nothing and the query is repeated later.
    is_complete: bool,
}

impl PeerConnections {
    async fn query(disconnects: &[Disconnect], relay: &Relay) -> Self {
        if disconnects.is_empty() || relay.cluster().is_none() {
            return Self {
                is_complete: true,
                ..Self::default()
            };
        }
        let socket_seqs: Vec<_> = disconnects
            .iter()
            .map(|disconnect| (&disconnect.socket, disconnect.identity.seq))
            .collect();
        let users: HashSet<UserKey> = disconnects
            .iter()
            .filter_map(|disconnect| disconnect.identity.user_key())
            .collect();
        let users: Vec<&UserKey> = users.iter().collect();
        let (sockets, users) = tokio::join!(
            relay.server_event(
                SOCKETS_QUERY,
                to_raw_value(&socket_seqs).into_iter().collect()
            ),
            relay.server_event(USERS_QUERY, to_raw_value(&users).into_iter().collect()),
        );
        Self {
            is_complete: sockets.unresponsive.is_empty() && users.unresponsive.is_empty(),
            sockets: lists(&sockets.value),
            users: lists(&users.value),
        }
    }

    fn has_user(&self, disconnect: &Disconnect) -> bool {
        disconnect
            .identity
            .user_key()
            .is_some_and(|user| self.users.contains(&user))
    }
}

/// Merges the JSON lists returned by several nodes into one set.
fn lists<T: DeserializeOwned + Eq + std::hash::Hash>(lists: &[Box<RawValue>]) -> HashSet<T> {
    let lists = lists.iter();
    let lists = lists.filter_map(|list| serde_json::from_str::<Vec<T>>(list.get()).ok());
    lists.flatten().collect()
}
