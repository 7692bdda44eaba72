//! Cluster settings of a node, and the generation number of each boot.

use std::time::Duration;

use tidings_cluster::{Config as ClusterConfig, address::advertised_address};
use tidings_history::slots::rows;
use tidings_storage::{Store, StoreError};

use super::StartError;
use crate::{clock::now_ms, config::Config};

/// Builds the cluster configuration. Returns `None` for a standalone node.
pub(super) async fn settings(
    config: &Config,
    store: &Store,
    generation: u64,
) -> Result<Option<ClusterConfig>, StartError> {
    let settings = &config.cluster;
    let Some(key) = &settings.key else {
        return Ok(None);
    };
    let unusable = |reason| StartError::Application(format!("cluster.key = {key}: {reason}"));
    let key = key.read().map_err(unusable)?;
    let advertise = advertised_address(
        settings.advertised().as_ref(),
        settings.listen,
        &settings.seeds,
    )
    .await
    .map_err(|error| StartError::Application(error.to_string()))?;
    Ok(Some(ClusterConfig {
        cluster: settings.name.clone(),
        node: config.node.name.as_str().into(),
        generation,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        listen: settings.listen,
        advertise,
        key,
        seeds: settings.seeds.clone(),
        size: settings.size,
        has_had_peers: has_had_peers(store).await,
        room_linger: INTEREST_LINGER,
        queue_bytes: settings.queue,
    }))
}

/// Returns whether the stored roster lists, or ever listed, another node. An unreadable roster
/// counts as `false`, so the node starts as a new one.
async fn has_had_peers(store: &Store) -> bool {
    let stored = store.roster().await.ok().flatten();
    let membership = stored.and_then(|bytes| rows::decode_membership(&bytes).ok());
    membership.is_some_and(|membership| membership.has_had_peers())
}

/// Time for which peers keep forwarding a room after its last local member leaves, so that a quick
/// reconnect costs them nothing.
const INTEREST_LINGER: Duration = Duration::from_secs(10);

/// Store key of the last boot's generation.
const GENERATION_KEY: &str = "generation";

/// Persists and returns a generation for this boot. It is higher than all earlier ones, even if the
/// clock went backwards.
pub(super) async fn next_generation(store: &Store) -> Result<u64, StoreError> {
    let last = store.meta(GENERATION_KEY).await?;
    let last = last.and_then(|bytes| bytes.try_into().ok());
    let generation = now_ms().max(last.map_or(0, u64::from_be_bytes) + 1);
    store
        .put_meta(GENERATION_KEY, generation.to_be_bytes().to_vec())
        .await?;
    Ok(generation)
}
