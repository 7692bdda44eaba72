//! Stores which cluster a node belongs to, and tells the links and the history.

use std::time::Duration;

use tidings_cluster::{
    AccountSource, Cluster,
    founding::{ClusterId, Decision, Origin, Standing, StoreSummary, StoredRoster},
};
use tidings_config::Config;
use tidings_dataplane::recovery::store_adapter::{FORMER_ORIGIN_KEY, ORIGIN_KEY, StoredHistory};
use tidings_history::{History, StartMode, slots};
use tidings_storage::{ReplicatedTable, Store, StoreError};
use tokio::time::sleep;

/// Interval at which a node without a roster looks for one.
const ROSTER_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Intervals at which the standing is renewed, in a cluster of one and in any other.
const NEW_STANDING_INTERVAL: Duration = Duration::from_secs(1);
const STANDING_INTERVAL: Duration = Duration::from_secs(10);
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How a node with a cluster key starts.
pub(super) struct ClusterStart {
    /// `None` for a blank node.
    origin: Option<Origin>,
    node_name: String,
    is_restored: bool,
    accounts: AccountSource,
    /// Whether the stored roster has had another voter.
    pub(super) has_had_peers: bool,
}

impl ClusterStart {
    /// Decides on the node's origin, and stores it. Returns `None` for a standalone node.
    pub(super) async fn load(
        config: &Config,
        store: &Store,
        history: &StoredHistory,
    ) -> Result<Option<Self>, StoreError> {
        let stored = load_origin(store, ORIGIN_KEY).await?;
        if config.cluster.key.is_none() {
            // From here on, its data diverges from that of its former cluster or its clones.
            if stored.is_some() {
                store.put_metadata(ORIGIN_KEY, Vec::new()).await?;
            }
            return Ok(None);
        }
        let membership = &history.cluster_membership;
        let roster = membership.stored_roster(history.node_id);
        let has_accounts = roster == StoredRoster::Alone && has_accounts(store).await?;
        let summary = StoreSummary {
            roster,
            origin: stored.clone(),
            has_history: slots::has_history(membership, &history.slots),
            has_accounts,
            is_restored: history.has_lost_history,
        };
        let origin = summary.origin_at_start(&config.node.name, random_cluster_id());
        // A key that is created at a blank node must not make it a cluster of its own.
        let to_store = origin.clone().unwrap_or(Origin::Joined(None));
        if Some(&to_store) != stored.as_ref() {
            store_origin(store, &to_store).await?;
        }
        let accounts = match has_accounts && history.has_lost_history {
            true => AccountSource::Restored(match load_origin(store, FORMER_ORIGIN_KEY).await? {
                Some(Origin::Founded { id, .. } | Origin::Joined(Some(id))) => Some(id),
                Some(Origin::Joined(None)) | None => None,
            }),
            false => AccountSource::None,
        };
        Ok(Some(Self {
            origin,
            node_name: config.node.name.clone(),
            is_restored: history.has_lost_history,
            accounts,
            has_had_peers: roster != StoredRoster::Alone,
        }))
    }

    pub(super) fn is_blank(&self) -> bool {
        self.origin.is_none()
    }

    pub(super) fn standing(&self) -> Standing {
        match &self.origin {
            Some(origin) if self.has_had_peers => origin.standing(),
            // It may meet another cluster at once, and must then know what it holds.
            Some(_) => Standing::Undecided,
            None => Standing::Blank {
                is_restored: self.is_restored,
                is_seed: false,
            },
        }
    }

    pub(super) fn history_mode(&self) -> StartMode {
        match self.origin {
            Some(Origin::Founded {
                id,
                has_lost_history,
                ..
            }) => StartMode::Founder {
                id,
                has_lost_history,
            },
            _ => StartMode::Member,
        }
    }

    /// Finds a blank node's cluster, and then keeps its standing up to date until the future is dropped.
    pub(super) async fn run(self, cluster: Cluster, history: History, store: Store) {
        let origin = match self.origin {
            Some(origin) => origin,
            None => {
                let decision = cluster.decide_on_cluster(self.accounts).await;
                apply_decision(decision, self.node_name, &history, &store).await
            }
        };
        loop {
            let roster = history.roster_status().await;
            let standing = roster.standing.unwrap_or(origin.standing());
            let holdings = describe_holdings(roster.voters.len(), &history, &store).await;
            cluster.set_standing(standing, &holdings);
            if roster.voters.is_empty() {
                while history.roster_status().await.voters.is_empty() {
                    sleep(ROSTER_POLL_INTERVAL).await;
                }
                continue;
            }
            cluster.confirm_roster();
            sleep(match standing {
                Standing::Member { is_new: false, .. } => STANDING_INTERVAL,
                _ => NEW_STANDING_INTERVAL,
            })
            .await;
        }
    }
}

/// Stores the origin of a node that was blank, and then founds its cluster if it is to.
async fn apply_decision(
    decision: Decision,
    node_name: String,
    history: &History,
    store: &Store,
) -> Origin {
    let origin = match decision {
        Decision::Join(id) => Origin::Joined(id),
        Decision::Found { has_lost_history } => Origin::Founded {
            id: random_cluster_id(),
            node_name,
            has_lost_history,
        },
    };
    // The store logs its own faults.
    while store_origin(store, &origin).await.is_err() {
        sleep(WRITE_RETRY_DELAY).await;
    }
    if let Origin::Founded {
        id,
        has_lost_history,
        ..
    } = origin
    {
        history.found_cluster(id, has_lost_history);
    }
    origin
}

async fn load_origin(store: &Store, key: &str) -> Result<Option<Origin>, StoreError> {
    let row = store.get_metadata(key).await?.unwrap_or_default();
    Ok(serde_json::from_slice(&row).ok())
}

async fn store_origin(store: &Store, origin: &Origin) -> Result<(), StoreError> {
    let row = serde_json::to_vec(origin).expect("strings and numbers serialize");
    store.put_metadata(ORIGIN_KEY, row).await?;
    store.sync_to_disk().await?;
    match origin {
        Origin::Founded { id, .. } => tracing::info!(%id, "this node has founded a cluster"),
        Origin::Joined(Some(id)) => tracing::info!(%id, "this node belongs to a cluster"),
        Origin::Joined(None) => {}
    }
    Ok(())
}

/// Every store generates a cookie secret, so that is no sign of use.
async fn has_accounts(store: &Store) -> Result<bool, StoreError> {
    let digests = store.table_digests().await?;
    let tables = [ReplicatedTable::Sessions, ReplicatedTable::Revocations];
    Ok(tables.iter().any(|it| digests[*it as usize].row_count > 0)
        || !store.list_api_keys().await?.is_empty()
        || !store.list_admins().await?.is_empty()
        || !store.list_users().await?.is_empty())
}

async fn describe_holdings(voter_count: usize, history: &History, store: &Store) -> String {
    let digests = store.table_digests().await.unwrap_or_default();
    let count = |table: ReplicatedTable| digests[table as usize].row_count;
    format!(
        "nodes: {voter_count}; history: {} bytes; sessions: {}; users, keys and secrets: {}",
        history.stats().history_bytes,
        count(ReplicatedTable::Sessions),
        count(ReplicatedTable::Accounts)
    )
}

fn random_cluster_id() -> ClusterId {
    ClusterId::from_random(super::random_u64())
}
