//! Disconnects in a cluster with nodes of version 0.4, which publish no sockets and ask instead. It
//! is deleted with `tidings_cluster::previous_version`.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tidings_dataplane::{
    ingress::relay::ClusterRelay,
    room_index::{SocketEntry, SocketPhase},
};

use crate::hooks::{
    Hooks,
    ledger::{Question, SocketRow, UserStatus},
};

/// Asks which of the given sockets have connected again since.
const MOVED_SOCKETS_QUERY_NAME: &str = "hooks:here";
/// Asks which of the given users are connected.
const CONNECTED_USERS_QUERY_NAME: &str = "hooks:present";
/// Asks a node to take over disconnects. It responds whether it has.
const ADOPT_DISCONNECTS_QUERY_NAME: &str = "hooks:adopt";

/// A namespace and a user id.
type NamespacedUser = (Arc<str>, Arc<str>);

/// The queried sockets and users that are connected to nodes of the previous version.
#[derive(Default)]
pub(super) struct PreviousVersionPeers {
    sockets: HashSet<Arc<str>>,
    users: HashSet<NamespacedUser>,
}

#[derive(Serialize, Deserialize)]
struct AdoptionRequest {
    url: String,
    namespace: String,
    disconnects: Vec<TransferredDisconnect>,
}

#[derive(Serialize, Deserialize)]
struct TransferredDisconnect {
    socket: Arc<str>,
    identity: SocketRow,
    reason: Arc<str>,
    is_unrecoverable: bool,
    due_in_ms: u32,
}

/// Returns the live peers that run the previous version.
pub(super) fn list_peers(relay: &ClusterRelay) -> Vec<Arc<str>> {
    let mut peers = relay.peers.live_peer_names();
    peers.retain(|peer| {
        relay
            .cluster()
            .is_some_and(|it| it.runs_previous_version(peer))
    });
    peers
}

impl PreviousVersionPeers {
    /// Returns `None` if a peer does not respond.
    pub(super) async fn query(
        relay: &ClusterRelay,
        questions: impl Iterator<Item = &Question>,
    ) -> Option<Self> {
        let (mut sockets, mut users, mut found) = (Vec::new(), Vec::new(), Self::default());
        for question in questions {
            if let Question::Socket(entry) = question {
                sockets.push((&entry.id, entry.seq));
                users.extend(entry.user.as_ref().map(|user| (&entry.namespace, user)));
            }
        }
        let queries = &relay.queries;
        for peer in list_peers(relay).iter().filter(|_| !sockets.is_empty()) {
            let args = vec![to_raw_value(&sockets).ok()?];
            let moved: Vec<_> = queries
                .send_event_to_peer_handler(peer, MOVED_SOCKETS_QUERY_NAME, args)
                .await?;
            found.sockets.extend::<Vec<Arc<str>>>(moved);
            let args = vec![to_raw_value(&users).ok()?];
            let connected = queries
                .send_event_to_peer_handler(peer, CONNECTED_USERS_QUERY_NAME, args)
                .await?;
            found.users.extend::<Vec<NamespacedUser>>(connected);
        }
        Some(found)
    }

    pub(super) fn has_socket(&self, entry: &SocketEntry) -> bool {
        self.sockets.contains(&entry.id)
    }

    pub(super) fn has_user(&self, entry: &SocketEntry) -> bool {
        let user = entry.user.clone();
        user.is_some_and(|user| self.users.contains(&(entry.namespace.clone(), user)))
    }
}

impl Hooks {
    /// Responds to a query of the previous version. Returns `None` for other events.
    pub(super) fn answer_previous_version(
        &self,
        event: &str,
        query: &str,
    ) -> Option<Box<RawValue>> {
        let now = Instant::now();
        let response = match event {
            MOVED_SOCKETS_QUERY_NAME => {
                let sockets: Vec<(Arc<str>, u64)> = serde_json::from_str(query).ok()?;
                let has_moved = |(id, seq): &(Arc<str>, u64)| {
                    self.iter().any(|hook| {
                        hook.ledger
                            .lock()
                            .socket(id)
                            .is_some_and(|(it, _)| it.seq > *seq)
                    })
                };
                to_raw_value(&Vec::from_iter(
                    sockets.into_iter().filter(has_moved).map(|(id, _)| id),
                ))
            }
            CONNECTED_USERS_QUERY_NAME => {
                let mut users: Vec<NamespacedUser> = serde_json::from_str(query).ok()?;
                users.retain(|(namespace, user)| {
                    self.disconnect_hooks(namespace).any(|(_, hook)| {
                        let status = hook.ledger.lock().user_status(Some(user), now);
                        matches!(status, UserStatus::Connected | UserStatus::Admitting)
                    })
                });
                to_raw_value(&users)
            }
            ADOPT_DISCONNECTS_QUERY_NAME => {
                to_raw_value(&self.adopt(serde_json::from_str(query).ok()?, now))
            }
            _ => return None,
        };
        response.ok()
    }

    fn adopt(&self, request: AdoptionRequest, now: Instant) -> bool {
        let mut hooks = self.disconnect_hooks(&request.namespace);
        let found = hooks.find(|(_, hook)| hook.url() == request.url);
        let Some((position, hook)) = found.filter(|_| !self.reports.is_leaving.load(Relaxed))
        else {
            return false;
        };
        for it in request.disconnects {
            let entry =
                it.identity
                    .into_entry(position, &it.socket, SocketPhase::Closed(it.reason));
            let grace_period = Duration::from_millis(it.due_in_ms.into());
            hook.update_ledger(|ledger| ledger.adopt_socket(entry, grace_period, now));
        }
        true
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "hook-adoption").assert_round_trip::<AdoptionRequest>();
    }
}
