//! Learns what the release of each peer understands, and serves the peers of earlier releases.
//!
//! A node lists its capabilities in its summary. To add a request or frame that earlier releases lack,
//! add a [`Capability`], ask `PeerTable::support` before sending it, and put the fallback here.
//!
//! Releases from before that list reveal a capability only by their response to a request that needs
//! it. They respond to an unknown request with no bytes.
//!
//! | module | for peers without |
//! |---|---|
//! | `actions` | `Capability::OrderedActions` |
//! | `replication` | `Capability::Replication` |
//! | `user_pages` | `Capability::UserPages` |
//! | `hub/publish/compat.rs`, a layer below | `Capability::CopyIds` |

pub(super) mod actions;
mod replication;
pub(super) mod user_pages;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::peers::{
    Peers,
    capabilities::{Capability, Support},
};

/// The part of a node's summary that says what the node understands.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CapabilityReport {
    /// The only capability that releases without the list report and read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_ordered_actions: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    capabilities: Option<Vec<Capability>>,
}

/// The reason why a response cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseError {
    /// The peer lacks the capability, so the request had no effect.
    Unsupported,
    /// The response is malformed, or the peer is starting or stopping. The request may have taken
    /// effect.
    Invalid,
}

impl CapabilityReport {
    /// Returns the report of this release.
    pub(super) fn own() -> Self {
        Self {
            has_ordered_actions: true,
            capabilities: Some(Capability::OWN.into()),
        }
    }

    /// Records the capabilities of the peer that sent this report.
    pub(super) fn record(&self, peers: &Peers, peer: &str) {
        let mut table = peers.table_mut();
        for capability in Capability::OWN {
            table.record_support(peer, capability, self.support(capability));
        }
    }

    fn support(&self, capability: Capability) -> Support {
        match (&self.capabilities, capability) {
            (Some(listed), _) if listed.contains(&capability) => Support::Yes,
            (None, Capability::Replication | Capability::Summaries) => Support::Yes,
            (None, Capability::OrderedActions) if self.has_ordered_actions => Support::Yes,
            (
                None,
                Capability::ServerLists | Capability::Rebalance | Capability::HistoryDeletion,
            ) => Support::NotKnownYet,
            _ => Support::No,
        }
    }
}

/// Decodes a peer's response to a request that needs `capability`, and records whether the peer has it.
pub(super) fn decode_response<T: DeserializeOwned>(
    peers: &Peers,
    peer: &str,
    capability: Capability,
    response: &[u8],
) -> Result<T, ResponseError> {
    let known = peers.table().support(peer, capability);
    let shown = match response.is_empty() {
        true => Support::No,
        false => Support::Yes,
    };
    if shown > known {
        peers.table_mut().record_support(peer, capability, shown);
        if (capability, shown) == (Capability::Summaries, Support::No) {
            // No request reveals this one, and no list will.
            peers
                .table_mut()
                .record_support(peer, Capability::CopyIds, shown);
        }
    }
    match shown.max(known) {
        Support::Yes => serde_json::from_slice(response).or(Err(ResponseError::Invalid)),
        _ => Err(ResponseError::Unsupported),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidings_cluster::Peer;
    use tidings_storage::{Store, StoreConfig};

    use super::*;
    use crate::ingress::relay::{ClusterRelay, ClusterServices, node_summary::NodeSummary};

    fn peers_after_report(report: &str) -> Peers {
        let peers = Peers::default();
        peers.on_peer_up(Peer {
            name: "b".into(),
            generation: 1,
        });
        serde_json::from_str::<CapabilityReport>(report)
            .unwrap()
            .record(&peers, "b");
        peers
    }

    #[test]
    fn reports_of_earlier_and_later_releases_are_understood() {
        use Support::{No, NotKnownYet, Yes};
        let own = serde_json::to_string(&CapabilityReport::own()).unwrap();
        for (report, expected) in [
            ("{}", [No, NotKnownYet]),
            (r#"{"has_ordered_actions":true}"#, [Yes, NotKnownYet]),
            (&own, [Yes, Yes]),
            (r#"{"capabilities":["later","ordered_actions"]}"#, [Yes, No]),
        ] {
            let peers = peers_after_report(report);
            let asked = [Capability::OrderedActions, Capability::HistoryDeletion];
            assert_eq!(
                asked.map(|it| peers.table().support("b", it)),
                expected,
                "{report}"
            );
        }
    }

    #[tokio::test]
    async fn starting_node_is_not_taken_for_an_earlier_release() {
        let dir = tempfile::tempdir().unwrap();
        let (store, report) = Store::open(StoreConfig::new(dir.path().join("store"))).unwrap();
        let starting = ClusterRelay::new(ClusterServices::new(&store, &report, 2), None, None);
        let peer = |name: &str| Peer {
            name: name.into(),
            generation: 1,
        };
        let request = r#"{"ExchangeSummaries":{"clock_ns":1,"formerly_recoverable":[]}}"#;
        let response = starting.handle_rpc(&peer("a"), Bytes::from(request)).await;

        let peers = Peers::default();
        peers.on_peer_up(peer("b"));
        let summary = decode_response::<NodeSummary>(&peers, "b", Capability::Summaries, &response);
        assert_eq!(summary.err(), Some(ResponseError::Invalid));
        for capability in Capability::OWN {
            assert_ne!(peers.table().support("b", capability), Support::No);
        }
    }

    #[test]
    fn empty_response_means_unsupported_until_the_peer_shows_otherwise() {
        let (peers, capability) = (peers_after_report("{}"), Capability::HistoryDeletion);
        let decode = |response: &[u8]| decode_response::<u64>(&peers, "b", capability, response);
        assert_eq!(decode(b""), Err(ResponseError::Unsupported));
        assert_eq!(peers.table().peers_lacking(capability), ["b".into()]);
        assert_eq!(decode(b"7"), Ok(7));
        assert_eq!(decode(b""), Err(ResponseError::Invalid));
        assert!(peers.table().peers_lacking(capability).is_empty());
    }
}
