//! Remembers the addresses of peers across restarts, so that a node finds them without its seeds.
//!
//! Absence is measured in uptime. Neither a long outage nor a wrong clock expires an address.

use std::{net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};
use tidings_cluster::{Cluster, Config, address::HostPort};
use tidings_storage::{Store, StoreError};
use tokio::time::{Instant, timeout};

/// Metadata key of the addresses.
pub(crate) const KNOWN_PEERS_KEY: &str = "known_peers";

/// Maximum number of absent peers, unless `cluster.size` is larger. The longest absent go first.
const MAX_ABSENT_PEERS: usize = 8;
/// Time for which an absent peer is remembered while the cluster has its configured size.
const ABSENT_PEER_TTL: Duration = Duration::from_secs(600);
/// Time for which an absent peer is remembered while nodes are missing.
const MISSING_PEER_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval at which addresses expire and a failed write is retried.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The stored addresses, with the settings under which they were learned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredPeers {
    cluster: String,
    own_address: SocketAddr,
    seeds: Vec<String>,
    peers: Vec<SocketAddr>,
}

/// The current and former peers of this node.
pub(super) struct KnownPeers {
    /// This node's settings, and the addresses that it has stored in this run.
    stored: StoredPeers,
    cluster_size: usize,
    /// Each address with the uptime at which it was last seen, latest first.
    last_seen: Vec<(SocketAddr, Duration)>,
}

impl StoredPeers {
    /// Returns whether a node with the `current` settings may dial these peers. A copy of the data
    /// on another machine, such as for staging, must not join a cluster that its seeds do not lead
    /// to. A seed name may resolve differently there.
    fn applies_to(&self, current: &Self) -> bool {
        let is_ip = |seed: &String| HostPort::parse_seed(seed).is_some_and(|it| it.ip().is_some());
        let shares_seed = self
            .seeds
            .iter()
            .any(|seed| is_ip(seed) && current.seeds.contains(seed));
        self.cluster == current.cluster && (self.own_address == current.own_address || shares_seed)
    }
}

/// Returns the addresses of the peers that a node knew in its last run.
pub(crate) async fn list_stored_peers(store: &Store) -> Result<Vec<SocketAddr>, StoreError> {
    let row = store
        .get_metadata(KNOWN_PEERS_KEY)
        .await?
        .unwrap_or_default();
    let stored = serde_json::from_slice::<StoredPeers>(&row);
    Ok(stored.map(|it| it.peers).unwrap_or_default())
}

impl KnownPeers {
    /// Loads the addresses that the last run stored.
    pub(super) async fn load(store: &Store, config: &Config) -> Result<Self, StoreError> {
        let current = StoredPeers {
            cluster: config.cluster_name.clone(),
            own_address: config.advertised_address,
            seeds: config.seeds.clone(),
            peers: Vec::new(),
        };
        let row = store
            .get_metadata(KNOWN_PEERS_KEY)
            .await?
            .unwrap_or_default();
        Ok(Self::from_row(&row, current, config.expected_node_count()))
    }

    fn from_row(row: &[u8], current: StoredPeers, cluster_size: usize) -> Self {
        let earlier = serde_json::from_slice::<StoredPeers>(row).into_iter();
        let peers = earlier
            .filter(|it| it.applies_to(&current))
            .flat_map(|it| it.peers);
        Self {
            last_seen: peers.map(|address| (address, Duration::ZERO)).collect(),
            stored: current,
            cluster_size,
        }
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.last_seen.iter().map(|(address, _)| *address).collect()
    }

    /// Follows the cluster's peers and stores their addresses, until the future is dropped.
    pub(super) async fn track(mut self, cluster: Cluster, store: Store) {
        let (started_at, mut gossip) = (Instant::now(), cluster.watch_peer_gossip());
        loop {
            self.update(&cluster.live_peer_addresses(), started_at.elapsed());
            let peers = self.addresses();
            if peers != self.stored.peers {
                cluster.set_remembered_addresses(peers.clone());
                let changed = StoredPeers {
                    peers,
                    ..self.stored.clone()
                };
                let row = serde_json::to_vec(&changed).expect("strings and addresses serialize");
                match store.put_metadata(KNOWN_PEERS_KEY, row).await {
                    Ok(()) => self.stored = changed,
                    // The store logs its own faults.
                    Err(error) => tracing::debug!(%error, "failed to store the peers' addresses"),
                }
            }
            // The sender lives as long as `cluster`.
            let _ = timeout(REFRESH_INTERVAL, gossip.changed()).await;
        }
    }

    fn update(&mut self, live: &[SocketAddr], uptime: Duration) {
        let ttl = match 1 + live.len() < self.cluster_size.max(2) {
            true => MISSING_PEER_TTL,
            false => ABSENT_PEER_TTL,
        };
        let known = &mut self.last_seen;
        known.retain(|(address, seen_at)| !live.contains(address) && uptime < *seen_at + ttl);
        known.truncate(self.cluster_size.max(MAX_ABSENT_PEERS));
        known.splice(..0, live.iter().map(|address| (*address, uptime)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pins the stored format.
    const ROW: &[u8] = br#"{"cluster": "main", "own_address": "10.0.0.2:7946",
        "seeds": ["10.0.0.1", "gateway"], "peers": ["10.0.0.1:7946", "10.0.0.3:7946"]}"#;

    fn host(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 7946).into()
    }

    fn restart(cluster: &str, own_host: u8, seed: &str) -> KnownPeers {
        let current = StoredPeers {
            cluster: cluster.to_owned(),
            own_address: host(own_host),
            seeds: vec![seed.to_owned()],
            peers: Vec::new(),
        };
        KnownPeers::from_row(ROW, current, 3)
    }

    #[test]
    fn copy_on_another_machine_does_not_dial_the_original_cluster() {
        assert_eq!(restart("main", 2, "other").addresses(), [1, 3].map(host));
        assert_eq!(restart("main", 9, "10.0.0.1").addresses(), [1, 3].map(host));
        assert_eq!(restart("main", 9, "10.0.0.8").addresses(), []);
        assert_eq!(restart("main", 9, "gateway").addresses(), []);
        assert_eq!(restart("staging", 2, "10.0.0.1").addresses(), []);
    }

    #[test]
    fn absent_peer_expires_sooner_once_it_is_replaced() {
        let mut known = restart("main", 2, "gateway");
        known.update(&[host(3)], ABSENT_PEER_TTL);
        assert_eq!(known.addresses(), [3, 1].map(host));
        known.update(&[3, 4].map(host), ABSENT_PEER_TTL);
        assert_eq!(known.addresses(), [3, 4].map(host));
        known.update(&[], ABSENT_PEER_TTL + MISSING_PEER_TTL);
        assert_eq!(known.addresses(), []);
    }

    #[test]
    fn only_the_latest_absent_peers_are_remembered() {
        let mut known = restart("main", 2, "gateway");
        for number in 10..=50 {
            known.update(&[host(number)], Duration::ZERO);
        }
        assert_eq!(known.addresses(), Vec::from_iter((42..=50).rev().map(host)));
    }
}
