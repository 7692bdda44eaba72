//! `tidings migrate`: creates the indexes that Tidings needs in the application's MongoDB.

use std::{
    fmt::Write,
    time::{Duration, Instant},
};

use tidings_config::{Config, FilterCondition};
use tidings_mongo::{Index, LeaseDocument, LeaseUpdate, Mongo, MongoError};

use super::output;
use crate::gateway;

/// Migration version of this program. A database with a later version is left untouched.
const SCHEMA_VERSION: i64 = 1;

/// Name of the lease that serializes concurrent migrations.
const LEASE_NAME: &str = "migrate";

/// Interval at which the holder renews the lease and others poll it.
const LEASE_RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a renewal after which the lease may be taken over.
const LEASE_DURATION: Duration = Duration::from_secs(6);

/// Maximum time to wait for another migration.
const LEASE_WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout of an operation, in multiples of `mongodb.timeout`. That setting suits a client's reads,
/// whereas a migration creates collections, waits for a majority and should outlast an election.
const TIMEOUT_MULTIPLIER: u32 = 15;

/// Error from `tidings migrate`.
#[derive(Debug, thiserror::Error)]
pub(super) enum MigrateError {
    /// The MongoDB settings are invalid.
    #[error("{0}")]
    InvalidSettings(String),
    /// A MongoDB operation failed. Indexes that were already created remain.
    #[error("MongoDB: {0}")]
    Mongo(#[from] MongoError),
    /// A later version has already migrated the database.
    #[error(
        "the database is at migration version {0}, but this program supports only version \
         {SCHEMA_VERSION}"
    )]
    SchemaTooNew(i64),
    /// Another migration holds the lease.
    #[error(
        "another migration has been running for {LEASE_WAIT_TIMEOUT:?}; try again when it has \
         finished"
    )]
    AlreadyRunning,
    /// Another migration took over the lease. Indexes that were already created remain.
    #[error("lost the migration lease to another migration; try again when it has finished")]
    LeaseLost,
    /// Starting the async runtime failed.
    #[error("cannot start the async runtime: {0}")]
    StartRuntime(#[from] std::io::Error),
}

impl MigrateError {
    pub(super) fn is_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Mongo(MongoError::Timeout(_) | MongoError::Unreachable(_))
                | Self::AlreadyRunning
                | Self::LeaseLost
        )
    }
}

/// An index that a snapshot or stored list query needs.
struct RequiredIndex {
    collection: String,
    index: Index,
    /// Number of leading fields that the query compares for equality.
    equality_prefix_len: usize,
    purpose: String,
}

/// Creates the missing indexes, or only lists them if `dry_run` is set.
pub(super) fn run(config: &Config, dry_run: bool) -> Result<String, MigrateError> {
    let mut patient = config.clone();
    patient.mongodb.timeout = config.mongodb.timeout.saturating_mul(TIMEOUT_MULTIPLIER);
    let opened = gateway::open_mongo(&patient);
    let opened = opened.map_err(|error| MigrateError::InvalidSettings(error.to_string()))?;
    let Some(mongo) = opened else {
        // Not an error: deploy scripts run this command regardless of the configuration.
        return Ok("no MongoDB is configured: there is nothing to migrate\n".to_owned());
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let result = migrate_while_holding_lease(config, &mongo, dry_run).await;
        mongo.close().await;
        result
    })
}

/// Migrates while holding the lease.
async fn migrate_while_holding_lease(
    config: &Config,
    mongo: &Mongo,
    dry_run: bool,
) -> Result<String, MigrateError> {
    let before = mongo.schema_version().await?;
    if before > SCHEMA_VERSION {
        return Err(MigrateError::SchemaTooNew(before));
    }
    if dry_run {
        return ensure_indexes(config, mongo, true).await;
    }
    let lease = MigrationLease::acquire(mongo, &config.node.name).await?;
    // Renew the lease until the migration finishes.
    let result = tokio::select! {
        result = migrate(config, mongo) => result,
        error = lease.renew_until_lost(mongo) => Err(error),
    };
    lease.release(mongo).await;
    result
}

async fn migrate(config: &Config, mongo: &Mongo) -> Result<String, MigrateError> {
    let report = ensure_indexes(config, mongo, false).await?;
    mongo
        .set_schema_version(SCHEMA_VERSION, &config.node.name)
        .await?;
    Ok(report)
}

/// Creates each missing index and returns a table with the state of all required ones.
async fn ensure_indexes(
    config: &Config,
    mongo: &Mongo,
    dry_run: bool,
) -> Result<String, MigrateError> {
    let mut rows = Vec::new();
    for required in required_indexes(config) {
        let existing = mongo.list_indexes(&required.collection).await?;
        let found = existing
            .iter()
            .find(|it| it.satisfies_required_index(&required.index, required.equality_prefix_len));
        let state = match found {
            Some(found) => format!("exists: {}", found.name),
            None if dry_run => "would be created".to_owned(),
            None => {
                mongo
                    .create_index(&required.collection, &required.index)
                    .await?;
                "created".to_owned()
            }
        };
        let fields = format_index(&required.index);
        rows.push([required.collection, fields, required.purpose, state]);
    }
    let mut report = match rows.is_empty() {
        true => "no channel needs an index\n".to_owned(),
        false => output::format_table(["COLLECTION", "INDEX", "FOR", "STATE"], &rows),
    };
    if let Some(warning) = check_session_ttl_index(config, mongo).await? {
        let _ = writeln!(report, "{warning}");
    }
    Ok(report)
}

/// Returns a warning if the sessions collection lacks a TTL index. Creating one is up to the
/// application.
async fn check_session_ttl_index(
    config: &Config,
    mongo: &Mongo,
) -> Result<Option<String>, MigrateError> {
    let sessions = &config.mongodb.sessions;
    if sessions.is_empty() {
        return Ok(None);
    }
    let existing = match mongo.list_indexes(sessions).await {
        // Not fatal: only this check needs the privilege.
        Err(error @ MongoError::AccessDenied(_)) => {
            return Ok(Some(format!(
                "cannot check whether {sessions} has a TTL index: {error}"
            )));
        }
        existing => existing?,
    };
    let is_ttl_index = |index: &Index| {
        let mut fields = index.keys.iter();
        index.is_ttl_index && fields.next().is_some_and(|(field, _)| field == "expires")
    };
    Ok((!existing.iter().any(is_ttl_index)).then(|| {
        format!(
            "WARNING: {sessions} has no TTL index, so expired sessions are never deleted. The \
             application should create one: connect-mongo does so automatically (autoRemove: \
             \"native\"), or run db.{sessions}.createIndex({{expires: 1}}, {{expireAfterSeconds: \
             0}})"
        )
    }))
}

fn required_indexes(config: &Config) -> Vec<RequiredIndex> {
    let compared = |filter: &[FilterCondition]| -> Vec<(String, bool)> {
        let fields = filter.iter().map(|condition| condition.field.clone());
        fields.map(|field| (field, false)).collect()
    };
    let channels = config.channels.iter();
    let lists = channels.clone().filter_map(|(name, channel)| {
        let stored = channel.stored.as_ref()?;
        let keys = compared(&stored.filter);
        Some(RequiredIndex {
            collection: stored.collection.clone(),
            equality_prefix_len: keys.len(),
            index: Index::required_on_keys(keys),
            purpose: format!("channels.{name}.stored"),
        })
    });
    let snapshots = channels.filter_map(|(name, channel)| {
        let snapshot = channel.snapshot.as_ref()?;
        let mut keys = compared(&snapshot.filter);
        let equality_prefix_len = keys.len();
        for order in &snapshot.sort {
            if !keys.iter().any(|(field, _)| *field == order.field) {
                keys.push((order.field.clone(), order.is_descending));
            }
        }
        Some(RequiredIndex {
            collection: snapshot.collection.clone(),
            index: Index::required_on_keys(keys),
            equality_prefix_len,
            purpose: format!("channels.{name}.snapshot"),
        })
    });
    snapshots
        .chain(lists)
        .filter(|required| required.equality_prefix_len > 0)
        .collect()
}

fn format_index(index: &Index) -> String {
    let field = |(field, descends): &(String, bool)| match descends {
        true => format!("-{field}"),
        false => field.clone(),
    };
    index.keys.iter().map(field).collect::<Vec<_>>().join(", ")
}

/// Lease that grants exclusive permission to migrate.
struct MigrationLease {
    fencing_token: i64,
}

impl MigrationLease {
    /// Waits until the lease is released or has expired, and then takes it.
    async fn acquire(mongo: &Mongo, node: &str) -> Result<Self, MigrateError> {
        let started_at = Instant::now();
        let holder = format!("{node}/{}", std::process::id());
        let mut last_seen: Option<(LeaseDocument, Instant)> = None;
        while started_at.elapsed() < LEASE_WAIT_TIMEOUT {
            let row = mongo.read_lease(LEASE_NAME).await?;
            let version = (row.fencing_token, row.renewal_count);
            let since = match &last_seen {
                Some((before, since))
                    if (before.fencing_token, before.renewal_count) == version =>
                {
                    *since
                }
                _ => Instant::now(),
            };
            let is_free = row.is_released || since.elapsed() >= LEASE_DURATION;
            last_seen = Some((row, since));
            if is_free && let Some(taken) = mongo.claim_lease(LEASE_NAME, version, &holder).await? {
                return Ok(Self {
                    fencing_token: taken.fencing_token,
                });
            }
            tokio::time::sleep(LEASE_RENEW_INTERVAL).await;
        }
        Err(MigrateError::AlreadyRunning)
    }

    /// Renews the lease periodically. Returns only if it is lost.
    async fn renew_until_lost(&self, mongo: &Mongo) -> MigrateError {
        loop {
            tokio::time::sleep(LEASE_RENEW_INTERVAL).await;
            match mongo
                .renew_lease(LEASE_NAME, self.build_lease_update(false))
                .await
            {
                Ok(true) => {}
                Ok(false) => return MigrateError::LeaseLost,
                // The next renewal may succeed.
                Err(error) => tracing::debug!(%error, "failed to renew the migration lease"),
            }
        }
    }

    async fn release(&self, mongo: &Mongo) {
        // If this fails, others wait for the lease to expire.
        let _ = mongo
            .renew_lease(LEASE_NAME, self.build_lease_update(true))
            .await;
    }

    fn build_lease_update(&self, release: bool) -> LeaseUpdate {
        LeaseUpdate {
            fencing_token: self.fencing_token,
            processed_change_count: 0,
            new_history_loss_count: 0,
            should_release: release,
            resume_point: None,
        }
    }
}
