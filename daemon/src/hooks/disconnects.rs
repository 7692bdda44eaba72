//! Reliable reporting of disconnects. Each is retried until the application has received it, even
//! across a crash.

use std::{collections::HashSet, sync::Arc, time::Instant};

use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tidings_config::HookEvent;
use tidings_dataplane::{hub::LocalNode, ingress::relay::ClusterRelay};
use tidings_storage::{ConnectionRecord, RowChange, Store};

use super::{
    CONNECTED_USERS_QUERY_NAME, Hook, RECONNECTED_SOCKETS_QUERY_NAME,
    connections::{self, NamespacedUserId, PendingDisconnect},
};

/// Maximum number of disconnects being reported at once.
const MAX_IN_FLIGHT_DISCONNECTS: usize = 1000;

/// Restores the connections that the previous run persisted, and returns the resulting changes to
/// the store.
///
/// Records of a URL that is no longer configured are assumed to belong to an application that has
/// moved. They go to each hook that handles disconnects in that namespace and does not know the
/// socket yet.
pub(super) fn restore_persisted_connections(
    hooks: &[Arc<Hook>],
    rows: &[ConnectionRecord],
) -> Vec<RowChange> {
    let is_hook = |url: &str| hooks.iter().any(|hook| hook.url() == url);
    let mut changes = Vec::new();
    for hook in hooks {
        let read = rows
            .iter()
            .filter_map(connections::decode_connection_record);
        let (own, has_others): (Vec<_>, Vec<_>) =
            read.partition(|record| record.hook_url == hook.url());
        let known: HashSet<&str> = own.iter().map(|record| record.socket_id).collect();
        let orphaned = has_others.into_iter().filter(|record| {
            let is_orphaned = !is_hook(record.hook_url) && !known.contains(record.socket_id);
            is_orphaned && hook.handles_event(&record.identity.namespace, HookEvent::Disconnect)
        });
        let orphaned: Vec<_> = orphaned.collect();
        changes.extend(
            hook.connection_tracker
                .restore_persisted_connections(hook.url(), own.into_iter().chain(orphaned)),
        );
    }
    let is_orphaned = |row: &&ConnectionRecord| {
        connections::decode_connection_record(row).is_none_or(|record| !is_hook(record.hook_url))
    };
    changes.extend(
        rows.iter()
            .filter(is_orphaned)
            .map(|(key, ..)| (key.clone(), None)),
    );
    changes
}

/// Writes changes of the connection records to the store as they occur.
pub(super) async fn persist_connections_loop(hook: &Hook, store: &Store) {
    loop {
        hook.connection_tracker
            .pending_writes_notify
            .notified()
            .await;
        persist_pending_writes(hook, store).await;
    }
}

pub(super) async fn persist_pending_writes(hook: &Hook, store: &Store) {
    let (changes, waiters) = hook.connection_tracker.take_pending_writes();
    if changes.is_empty() {
        return;
    }
    let written = store.update_connection_records(changes).await;
    let error = written.err().map(|error| error.to_string());
    hook.metrics.record_store_write(hook.name(), error);
    for written in waiters {
        let _ = written.send(());
    }
}

/// Reports due disconnects to the hook, retrying each until it succeeds.
pub(super) async fn report_disconnects_loop(
    hook: &Arc<Hook>,
    local: &LocalNode,
    relay: &ClusterRelay,
) {
    loop {
        if local.is_draining() && relay.cluster().is_none() {
            // Clients will reconnect after the restart, and the next run reports those that do not.
            return;
        }
        let disconnects = hook
            .connection_tracker
            .state()
            .take_due_disconnects(Instant::now(), MAX_IN_FLIGHT_DISCONNECTS);
        let peers = PeerConnections::query_peers(&disconnects, relay).await;
        for disconnect in disconnects {
            if peers
                .sockets_moved_to_peers
                .contains(&*disconnect.socket_id)
            {
                hook.connection_tracker
                    .confirm_disconnect_reported(hook.url(), &disconnect);
            } else if peers.all_peers_replied {
                let mut connections = hook.connection_tracker.state();
                if hook.has_pending_events(&disconnect.socket_id) {
                    connections.postpone_disconnect_report(&disconnect);
                } else if let Some(has_others) = connections.begin_disconnect_report(&disconnect) {
                    hook.report_disconnect(&disconnect, has_others || peers.has_user(&disconnect));
                }
            }
        }
        let next = hook
            .connection_tracker
            .state()
            .next_disconnect_report_at(MAX_IN_FLIGHT_DISCONNECTS);
        let due = async {
            match next {
                Some(next) => tokio::time::sleep_until(next.into()).await,
                None => std::future::pending().await,
            }
        };
        // Both branches are cancel-safe.
        tokio::select! {
            () = due => {}
            () = hook.connection_tracker.disconnects_changed_notify.notified() => {}
        }
    }
}

/// Connections on other nodes that are relevant to a batch of disconnects.
#[derive(Default)]
struct PeerConnections {
    /// Sockets that another node has taken over.
    sockets_moved_to_peers: HashSet<String>,
    /// Users that are connected to another node.
    connected_users: HashSet<NamespacedUserId>,
    /// Whether all other nodes replied. If not, a missing socket or user proves nothing, and the
    /// query is repeated later.
    all_peers_replied: bool,
}

impl PeerConnections {
    async fn query_peers(disconnects: &[PendingDisconnect], relay: &ClusterRelay) -> Self {
        if disconnects.is_empty() || relay.cluster().is_none() {
            return Self {
                all_peers_replied: true,
                ..Self::default()
            };
        }
        let socket_seqs: Vec<_> = disconnects
            .iter()
            .map(|disconnect| (&disconnect.socket_id, disconnect.identity.connect_event_seq))
            .collect();
        let users: HashSet<NamespacedUserId> = disconnects
            .iter()
            .filter_map(|disconnect| disconnect.identity.namespaced_user_id())
            .collect();
        let users: Vec<&NamespacedUserId> = users.iter().collect();
        let (sockets, users) = tokio::join!(
            relay.queries.send_event_to_peer_handlers(
                RECONNECTED_SOCKETS_QUERY_NAME,
                to_raw_value(&socket_seqs).into_iter().collect()
            ),
            relay.queries.send_event_to_peer_handlers(
                CONNECTED_USERS_QUERY_NAME,
                to_raw_value(&users).into_iter().collect()
            ),
        );
        Self {
            all_peers_replied: sockets.unresponsive_peers.is_empty()
                && users.unresponsive_peers.is_empty(),
            sockets_moved_to_peers: merge_json_lists(&sockets.merged_value),
            connected_users: merge_json_lists(&users.merged_value),
        }
    }

    fn has_user(&self, disconnect: &PendingDisconnect) -> bool {
        disconnect
            .identity
            .namespaced_user_id()
            .is_some_and(|user| self.connected_users.contains(&user))
    }
}

/// Merges the JSON lists returned by several nodes into one set.
fn merge_json_lists<T: DeserializeOwned + Eq + std::hash::Hash>(
    lists: &[Box<RawValue>],
) -> HashSet<T> {
    let lists = lists.iter();
    let lists = lists.filter_map(|list| serde_json::from_str::<Vec<T>>(list.get()).ok());
    lists.flatten().collect()
}
