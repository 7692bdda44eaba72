//! Looks up the options of a connection that another node holds.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::expiring_map::{MapLimits, SharedExpiringMap};

use super::rpc::{PeerRequest, REQUEST_TIMEOUT, encode_json};
use crate::{connection_options::TransportOptions, ids::NodeBootHash, peers::Peers};

/// The TTL only serves to forget closed connections.
const CACHE_LIMITS: MapLimits = MapLimits {
    ttl: Duration::from_secs(600),
    max_bytes: 8 << 20,
    max_entries: None,
};

/// Fetches and caches the options of connections on peers.
pub struct RemoteTransportOptions {
    peers: Arc<Peers>,
    /// Peers' responses by `sid`. They never go stale, because a connection keeps its options.
    cache: SharedExpiringMap<Arc<str>, Option<TransportOptions>>,
}

impl RemoteTransportOptions {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self {
            peers,
            cache: SharedExpiringMap::disposable(CACHE_LIMITS),
        }
    }

    /// Returns the options that a linked server has set for a connection on a peer. Returns `None`
    /// if there are none, or if the peer does not reply.
    pub async fn look_up(&self, boot: NodeBootHash, sid: &str) -> Option<TransportOptions> {
        if let Some(options) = self.cache.lock().get_mut(sid, Instant::now()) {
            return *options;
        }
        let (cluster, holder) = (self.peers.cluster()?, self.peers.peer_by_boot_hash(boot)?);
        let request = encode_json(&PeerRequest::GetTransportOptions { sid: sid.into() });
        let response = cluster.request_peer(&holder, request, REQUEST_TIMEOUT);
        let options = serde_json::from_slice(&response.await.ok()?).ok()?;
        let mut cache = self.cache.lock();
        cache.insert(sid.into(), options, sid.len(), Instant::now());
        options
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "transport-options").assert_round_trip::<TransportOptions>();
    }
}
