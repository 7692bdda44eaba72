//! Starts a node's cluster membership, and allocates the generation number of each boot.

mod known_peers;

use std::{sync::Arc, time::Duration};

use known_peers::KnownPeers;
pub(crate) use known_peers::{KNOWN_PEERS_KEY, list_stored_peers};
use tidings_cluster::{
    Cluster, Config as ClusterConfig, address::advertised_address,
    proto::MIN_VOTERS_TO_AWAIT_QUORUM,
};
use tidings_common::{
    clock::now_ms,
    version::{self, VERSION},
};
use tidings_config::Config;
use tidings_dataplane::ingress::relay::ClusterRelay;
use tidings_history::{History, slots::Membership};
use tidings_storage::{Store, StoreError};

use super::{StartError, origin::ClusterStart};
use crate::channels::summary::summarize_channels;

/// Starts to join the cluster. Also returns the task that keeps the peers' addresses stored, which
/// the caller must run. Returns `None` for a standalone node.
pub(super) async fn start(
    config: &Config,
    store: &Store,
    generation: u64,
    membership: &Membership,
    start: Option<&ClusterStart>,
    relay: Arc<ClusterRelay>,
) -> Result<Option<(Cluster, impl Future<Output = ()> + use<>)>, StartError> {
    let Some(settings) = build_cluster_config(config, start, generation).await? else {
        return Ok(None);
    };
    let known_peers = KnownPeers::load(store, &settings).await?;
    let cluster = Cluster::start(settings, relay).await?;
    cluster.set_awaits_quorum(membership.voter_count() >= MIN_VOTERS_TO_AWAIT_QUORUM);
    // Dialed together with the seeds, so that those that are down do not delay readiness.
    cluster.set_remembered_addresses(known_peers.addresses());
    cluster.set_settings_summary(summarize_channels(&config.channels));
    let tracking = known_peers.track(cluster.clone(), store.clone());
    Ok(Some((cluster, tracking)))
}

/// Waits until the node has joined. Ends a restarted member's wait for a quorum once it sees one.
pub(super) async fn wait_until_ready(cluster: &Cluster, history: &History) {
    while tokio::time::timeout(QUORUM_POLL_INTERVAL, cluster.wait_until_ready())
        .await
        .is_err()
    {
        // The roster shrinks if the operator forgets the missing nodes.
        if history.has_quorum()
            || history.roster_status().await.voters.len() < MIN_VOTERS_TO_AWAIT_QUORUM
        {
            cluster.set_awaits_quorum(false);
        }
    }
}

pub(super) const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Builds the cluster configuration. Returns `None` for a standalone node.
async fn build_cluster_config(
    config: &Config,
    start: Option<&ClusterStart>,
    node_generation: u64,
) -> Result<Option<ClusterConfig>, StartError> {
    let settings = &config.cluster;
    let Some((key, start)) = settings.key.as_ref().zip(start) else {
        return Ok(None);
    };
    let unusable = |reason| StartError::ApplicationSetup(format!("cluster.key = {key}: {reason}"));
    let cluster_key = key.load_key().map_err(unusable)?;
    let advertised_address = advertised_address(
        settings.advertised_host().as_ref(),
        settings.listen,
        &settings.seeds,
    )
    .await
    .map_err(|error| StartError::ApplicationSetup(error.to_string()))?;
    Ok(Some(ClusterConfig {
        cluster_name: settings.name.clone(),
        cluster_label: settings.label.clone(),
        node_name: config.node.name.as_str().into(),
        node_generation,
        program_version: version::join_commit(VERSION, version::commit()),
        listen_address: settings.listen,
        advertised_address,
        cluster_key,
        seeds: settings.seeds.clone(),
        cluster_size: settings.size,
        standing: start.standing(),
        was_cluster_member: start.has_had_peers,
        empty_room_retention: EMPTY_ROOM_GRACE_PERIOD,
        max_peer_queue_bytes: settings.queue,
        grace_period: settings.grace_period,
    }))
}

/// Time for which peers keep forwarding a room after its last local member leaves, so that a quick
/// reconnect costs them nothing.
const EMPTY_ROOM_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Store key that holds the generation number of the node's most recent start.
const BOOT_GENERATION_STORE_KEY: &str = "generation";

/// Distance to the last generation if the clock is behind it. The history derives a boot's request
/// ids from its generation, about a million for each unit, and must not repeat the last boot's.
const GENERATION_STEP_WITHOUT_CLOCK: u64 = 10_000;

/// Returns whether a node has started with this store, or with the one that it was restored from.
pub(super) async fn has_run_before(store: &Store) -> Result<bool, StoreError> {
    Ok(store
        .get_metadata(BOOT_GENERATION_STORE_KEY)
        .await?
        .is_some())
}

/// Persists and returns a generation number that identifies this start of the node. It is higher
/// than all earlier ones, even if the clock went backwards.
pub(super) async fn allocate_boot_generation(store: &Store) -> Result<u64, StoreError> {
    let last = store.get_metadata(BOOT_GENERATION_STORE_KEY).await?;
    let last = last.and_then(|bytes| bytes.try_into().ok());
    let generation = next_generation(last.map_or(0, u64::from_be_bytes), now_ms());
    store
        .put_metadata(BOOT_GENERATION_STORE_KEY, generation.to_be_bytes().to_vec())
        .await?;
    Ok(generation)
}

fn next_generation(last: u64, now_ms: u64) -> u64 {
    match now_ms > last {
        true => now_ms,
        false => last + GENERATION_STEP_WITHOUT_CLOCK,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_leaves_room_after_a_boot_in_the_future() {
        assert_eq!(next_generation(500, 700), 700);
        assert_eq!(next_generation(700, 700), 10_700);
        assert_eq!(next_generation(7_200_000, 700), 7_210_000);
    }
}
