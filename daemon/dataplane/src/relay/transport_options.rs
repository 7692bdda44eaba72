//! Looks up the options of a connection that another node holds.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::expiring_map::{MapLimits, SharedExpiringMap};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, REQUEST_TIMEOUT, encode_json},
};
use crate::{connection_options::TransportOptions, ids::NodeBootHash};

/// The TTL only serves to forget closed connections.
const CACHE_LIMITS: MapLimits = MapLimits {
    ttl: Duration::from_secs(600),
    max_bytes: 8 << 20,
    max_entries: None,
};

/// Peers' responses by `sid`. They never go stale, because a connection keeps its options.
#[derive(Debug)]
pub(super) struct TransportOptionsCache(SharedExpiringMap<Arc<str>, Option<TransportOptions>>);

impl Default for TransportOptionsCache {
    fn default() -> Self {
        Self(SharedExpiringMap::disposable(CACHE_LIMITS))
    }
}

impl TransportOptionsCache {
    fn get(&self, sid: &str) -> Option<Option<TransportOptions>> {
        self.0.lock().get_mut(sid, Instant::now()).copied()
    }

    fn insert(&self, sid: &str, options: Option<TransportOptions>) {
        let mut cache = self.0.lock();
        cache.insert(sid.into(), options, sid.len(), Instant::now());
    }
}

impl ClusterRelay {
    /// Returns the options that a linked server has set for a connection on a peer. Returns `None`
    /// if there are none, or if the peer does not reply.
    pub async fn remote_transport_options(
        &self,
        boot: NodeBootHash,
        sid: &str,
    ) -> Option<TransportOptions> {
        if let Some(options) = self.transport_options_cache.get(sid) {
            return options;
        }
        let (cluster, holder) = (self.cluster()?, self.peers.peer_by_boot_hash(boot)?);
        let request = encode_json(&PeerRequest::GetTransportOptions { sid: sid.into() });
        let response = cluster.request_peer(&holder, request, REQUEST_TIMEOUT);
        // A peer of an older release sends an empty response.
        let options = serde_json::from_slice(&response.await.ok()?).unwrap_or(None);
        self.transport_options_cache.insert(sid, options);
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
