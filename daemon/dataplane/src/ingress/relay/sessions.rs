//! Looks up sessions that were created on another node.
//!
//! Sessions are replicated, but one may still be in transit. It is then fetched from peers and
//! stored locally. Concurrent lookups of one session share a request (singleflight), and misses are
//! cached briefly.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::{
    clock::now_ms,
    expiring_map::{MapLimits, SharedExpiringMap},
    singleflight::Singleflight,
};
use tidings_storage::{Session, Store, StoreError};
use tokio::task::JoinSet;

use super::{
    LocalNodeHandle, Replicator,
    confirmation::{find_nodes_out_of_contact, find_unreachable_nodes},
    rpc::{PeerRequest, encode_json},
};
use crate::peers::Peers;

/// Timeout for a peer to respond to a session lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of distinct sessions being looked up at once. Further lookups fail with
/// `TooManyLookups`.
const MAX_LOOKUPS_IN_FLIGHT: usize = 1024;

/// Limits on cached misses. A session that is created meanwhile is pushed to this node anyway.
const NEGATIVE_CACHE_LIMITS: MapLimits = MapLimits {
    ttl: Duration::from_secs(2),
    max_bytes: 2 << 20,
    max_entries: Some(4096),
};

/// A lookup could not determine whether a session exists. Safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionLookupError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Peers that may have the session did not respond.
    #[error("not every node answered: {}", .0.join(", "))]
    UnresponsivePeers(Vec<Arc<str>>),
    /// The session may exist on nodes that this one has not met or cannot reach.
    #[error("this node has not synchronized yet, or is cut off from most of its cluster")]
    NodeIsolated,
    /// An application's sessions cannot be read from MongoDB.
    #[error("MongoDB: {0}")]
    Mongo(String),
    /// Too many lookups are in flight.
    #[error("too many session lookups are in flight")]
    TooManyLookups,
}

type LookupResult = Result<Option<Session>, SessionLookupError>;

/// Finds sessions in the local store or on peers, and serves peers' lookups.
pub struct SessionLookup {
    store: Store,
    peers: Arc<Peers>,
    local_node: LocalNodeHandle,
    /// Knows whether enough nodes are reachable to trust a miss.
    replicator: Arc<Replicator>,
    /// Lookups in flight, by session id.
    in_flight: Singleflight<Arc<str>, LookupResult>,
    /// Ids of sessions that no node had.
    negative_cache: SharedExpiringMap<Arc<str>, ()>,
}

impl SessionLookup {
    pub(super) fn new(
        store: Store,
        peers: Arc<Peers>,
        local_node: LocalNodeHandle,
        replicator: Arc<Replicator>,
    ) -> Self {
        Self {
            store,
            peers,
            local_node,
            replicator,
            in_flight: Singleflight::default(),
            negative_cache: SharedExpiringMap::disposable(NEGATIVE_CACHE_LIMITS),
        }
    }

    /// Returns whether other nodes may have sessions.
    pub fn is_clustered(&self) -> bool {
        self.peers.cluster().is_some()
    }

    /// Returns whether a session that no reachable node has can be taken not to exist.
    pub fn is_miss_conclusive(&self) -> bool {
        // A majority of `cluster.size` may consist of nodes that left the roster before the session began.
        let has_quorum = || {
            self.local_node
                .upgrade()
                .is_some_and(|it| it.recovery_service.event_log().has_quorum())
        };
        self.replicator.is_row_absence_conclusive() && (!self.is_clustered() || has_quorum())
    }

    /// Looks up a session locally, then on peers. Returns an expired session if no valid one is
    /// found, so the caller must check the expiry.
    pub async fn look_up(self: &Arc<Self>, id: &str) -> LookupResult {
        let own = self.store.get_session(id).await?;
        let is_valid = own.as_ref().is_some_and(|own| own.expires_ms > now_ms());
        if is_valid || !self.is_clustered() {
            return Ok(own);
        }
        match self.look_up_on_peers(id).await {
            Ok(None) => Ok(own),
            Err(_) if own.is_some() => Ok(own),
            Err(_) if self.store.is_session_revoked(id).await? => Ok(None),
            lookup => lookup,
        }
    }

    /// Like `look_up`, but instead of failing returns the nodes that may have the session.
    pub async fn look_up_on_reachable_nodes(
        self: &Arc<Self>,
        id: &str,
    ) -> (Option<Session>, Vec<Arc<str>>) {
        // First, because a node that returns during the lookup is not asked.
        let mut unreachable = match self.local_node.upgrade() {
            Some(local) => find_nodes_out_of_contact(&local).await,
            None => Vec::new(),
        };
        match self.look_up(id).await {
            Ok(found) => return (found, Vec::new()),
            Err(SessionLookupError::UnresponsivePeers(peers)) => unreachable.extend(peers),
            Err(_) => {}
        }
        (None, unreachable)
    }

    /// Returns the nodes that do not confirm that a session is valid. It may have ended at those.
    pub async fn find_nodes_without_session(&self, id: &str) -> Vec<Arc<str>> {
        let (Some(cluster), Some(local)) = (self.peers.cluster(), self.local_node.upgrade()) else {
            return Vec::new();
        };
        let request = encode_json(&PeerRequest::GetSession { id: id.to_owned() });
        let asked = cluster.live_peer_names();
        let outcome = cluster.request_peers(&asked, request, LOOKUP_TIMEOUT).await;
        let mut unconfirmed = asked.clone();
        for (peer, response) in outcome.responses {
            if let Ok(Some(_)) = serde_json::from_slice::<Option<Session>>(&response) {
                unconfirmed.retain(|it| *it != peer);
            }
        }
        find_unreachable_nodes(&local, asked, unconfirmed).await
    }

    /// Stores a peer's session, and returns whether the store accepted it.
    async fn store_peer_session(&self, session: Session) -> Result<bool, StoreError> {
        let Some(local) = self.local_node.upgrade() else {
            return Ok(false);
        };
        let is_accepted = self.store.merge_peer_session(session.clone()).await?;
        if is_accepted {
            let misses = &self.negative_cache;
            misses.lock().remove(session.id.as_str());
            // This also clears a recent end of a session with the same id.
            let hub = &local.hub;
            hub.renew_session(&session.user, &session.id, session.expires_ms)
                .await;
        }
        Ok(is_accepted)
    }

    /// Serves a peer's session lookup. The response is empty if the store fails.
    pub(super) async fn respond_with_session(&self, id: &str) -> bytes::Bytes {
        match self.store.get_session(id).await {
            Ok(session) => encode_json(&session.filter(|session| session.expires_ms > now_ms())),
            Err(_) => bytes::Bytes::new(),
        }
    }

    /// Looks up a session on peers, through the negative cache and any lookup in flight.
    async fn look_up_on_peers(self: &Arc<Self>, id: &str) -> LookupResult {
        let misses = &self.negative_cache;
        if misses.lock().get_mut(id, Instant::now()).is_some() {
            return Ok(None);
        }
        let (this, id) = (self.clone(), Arc::<str>::from(id));
        let role = self.in_flight.try_join(id.clone(), MAX_LOOKUPS_IN_FLIGHT);
        let role = role.ok_or(SessionLookupError::TooManyLookups)?;
        let lookup = role.spawn_if_leader(|leader| {
            tracing::debug!("looking up a session on peers");
            async move {
                let result = this.query_peers_for_session(&id).await;
                if result == Ok(None) {
                    let mut misses = this.negative_cache.lock();
                    misses.insert(id.clone(), (), id.len(), Instant::now());
                }
                leader.finish(result);
            }
        });
        // The lookup task always sends a result, unless it panicked.
        let result = lookup.wait().await;
        result.unwrap_or(Err(SessionLookupError::TooManyLookups))
    }

    /// Queries all live peers, and returns the first session that the local store accepts.
    async fn query_peers_for_session(&self, id: &str) -> LookupResult {
        let Some(cluster) = self.peers.cluster() else {
            return Ok(None);
        };
        let was_authoritative = self.is_miss_conclusive();
        let request = encode_json(&PeerRequest::GetSession { id: id.to_owned() });
        let mut requests = JoinSet::new();
        for peer in cluster.live_peer_names() {
            let (cluster, request) = (cluster.clone(), request.clone());
            requests.spawn(async move {
                let response = cluster.request_peer(&peer, request, LOOKUP_TIMEOUT).await;
                let response = response.ok();
                let found = response.map(|found| serde_json::from_slice::<Option<Session>>(&found));
                (peer, found)
            });
        }
        let mut unresponsive = Vec::new();
        while let Some(response) = requests.join_next().await {
            match response {
                Ok((_, Some(Ok(Some(session))))) if *session.id == *id => {
                    // The store rejects a session that was revoked here, even if the peer does not
                    // know that yet.
                    if self.store_peer_session(session.clone()).await? {
                        return Ok(Some(session));
                    }
                }
                Ok((_, Some(Ok(_)))) | Err(_) => {}
                Ok((peer, _)) => unresponsive.push(peer),
            }
        }
        unresponsive.sort();
        match unresponsive.is_empty() {
            true if was_authoritative && self.is_miss_conclusive() => Ok(None),
            true => Err(SessionLookupError::NodeIsolated),
            false => Err(SessionLookupError::UnresponsivePeers(unresponsive)),
        }
    }
}
