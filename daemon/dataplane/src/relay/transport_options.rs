//! Looks up the options of a connection that another node holds.

use std::{collections::HashMap, sync::Mutex};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, REQUEST_TIMEOUT, encode_json},
};
use crate::{connection_options::TransportOptions, ids::NodeBootHash, locks::lock};

/// Number of cached connections at which the cache is emptied.
const MAX_CACHED_CONNECTIONS: usize = 16 << 10;

/// Peers' responses by `sid`. They never go stale, because a connection keeps its options.
#[derive(Debug, Default)]
pub(super) struct TransportOptionsCache(Mutex<HashMap<Box<str>, Option<TransportOptions>>>);

impl TransportOptionsCache {
    fn get(&self, sid: &str) -> Option<Option<TransportOptions>> {
        lock(&self.0).get(sid).copied()
    }

    fn insert(&self, sid: &str, options: Option<TransportOptions>) {
        let mut cache = lock(&self.0);
        if cache.len() >= MAX_CACHED_CONNECTIONS {
            cache.clear();
        }
        cache.insert(sid.into(), options);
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
