//! Cluster settings of a node, and the generation number of each boot.

use std::time::Duration;

use tidings_cluster::{Config as ClusterConfig, address::advertised_address};
use tidings_history::slots::rows;
use tidings_storage::{Store, StoreError};

use super::StartError;
use crate::{clock::now_ms, config::Config};

/// Builds the cluster configuration. Returns `None` for a standalone node.
pub(super) async fn build_cluster_config(
    config: &Config,
    store: &Store,
    node_generation: u64,
) -> Result<Option<ClusterConfig>, StartError> {
    let settings = &config.cluster;
    let Some(key) = &settings.key else {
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
        node_name: config.node.name.as_str().into(),
        node_generation,
        program_version: env!("CARGO_PKG_VERSION").to_owned(),
        listen_address: settings.listen,
        advertised_address,
        cluster_key,
        seeds: settings.seeds.clone(),
        expected_node_count: settings.size,
        was_cluster_member: has_had_peers(store).await,
        empty_room_retention: EMPTY_ROOM_GRACE_PERIOD,
        max_peer_queue_bytes: settings.queue,
    }))
}

/// Returns whether the stored list of cluster members includes, or ever included, another node. An
/// unreadable list counts as `false`, so the node starts as a new one.
async fn has_had_peers(store: &Store) -> bool {
    let stored = store.get_node_roster().await.ok().flatten();
    let membership = stored.and_then(|bytes| rows::decode_membership(&bytes).ok());
    membership.is_some_and(|membership| membership.has_had_peers())
}

/// Time for which peers keep forwarding a room after its last local member leaves, so that a quick
/// reconnect costs them nothing.
const EMPTY_ROOM_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Store key that holds the generation number of the node's most recent start.
const BOOT_GENERATION_STORE_KEY: &str = "generation";

/// Persists and returns a generation number that identifies this start of the node. It is higher
/// than all earlier ones, even if the clock went backwards.
pub(super) async fn allocate_boot_generation(store: &Store) -> Result<u64, StoreError> {
    let last = store.get_metadata(BOOT_GENERATION_STORE_KEY).await?;
    let last = last.and_then(|bytes| bytes.try_into().ok());
    let generation = now_ms().max(last.map_or(0, u64::from_be_bytes) + 1);
    store
        .put_metadata(BOOT_GENERATION_STORE_KEY, generation.to_be_bytes().to_vec())
        .await?;
    Ok(generation)
}
