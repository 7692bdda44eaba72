//! The implementation on top of the official driver.
//!
//! | module | purpose |
//! |---|---|
//! | `types` | PURE: request and result types |
//! | `error`, `driver_error` | errors, and classification of the driver's errors |
//! | `error_text` | PURE: shortens the driver's messages |
//! | `health` | PURE: which operations are failing, and since when |
//! | `metrics` | operation counters |
//! | `changes`, `lease` | change streams, and the leases of their readers |
//! | `change_cursor` | reads a change stream's batches, and resumes after transient errors |
//! | `filter` | PURE: filter values, and local matching of documents |
//! | `find` | queries for snapshots |
//! | `indexes` | index management and the schema version |
//! | `privileges` | server information and the user's privileges |
//! | `to_json` | PURE: converts BSON to plain JSON |
//! | [`session`] | PURE: parses session documents |
//! | `session_reader` | reads and watches an application's sessions |
//! | `uri` | PURE: validates a connection string |
//! | `uri_options` | PURE: which URI options are used, ignored or rejected |
//!
//! `stub` replaces this module in builds without the driver.
//!
//! **Invariant:** opening never waits, and every operation has a deadline, except for a change stream
//! while the server is scanning for it. An unreachable, slow or failing MongoDB delays only its
//! callers, and only until that deadline.

mod change_cursor;
mod changes;
mod driver_error;
mod error;
mod error_text;
mod filter;
mod find;
mod health;
mod indexes;
mod lease;
mod metrics;
mod privileges;
pub mod session;
mod session_reader;
mod to_json;
mod types;
mod uri;
mod uri_options;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use mongodb::{
    Client, Database,
    bson::{Document, Timestamp, doc},
    error::ErrorKind,
    options::{ClientOptions, ReadPreference, SelectionCriteria},
};
use parking_lot::{Mutex, MutexGuard};
use tidings_storage::BoxFuture;
use tidings_util::backoff::RequestQueue;
use tokio::sync::{OnceCell, Semaphore};

pub use changes::{ChangeReader, ChangedDocument};
pub use error::MongoError;
pub use health::MongoHealth;
pub use lease::ResumePoint;
pub use metrics::MongoMetrics;
pub use privileges::Privileges;
pub use session_reader::{MongoSessions, SessionStream};
pub use types::{
    ChangeEvent, ChangeReadOutcome, ChangeStreamError, FieldValue, FindError, FindQuery, Index,
    LEASES_COLLECTION, LeaseDocument, LeaseUpdate, MongoConfig, MongoSessionError,
    READ_CHANGES_OPERATION_NAME, ServerInfo, SessionChange, SessionWatchError, WatchSpec,
};
pub use uri::{UriError, parse_uri, tls_file_paths, uri_warnings};

use error::ErrorDetail;
use health::HealthTracker;

/// Reason why MongoDB is unavailable in a build without the driver; `None` in this build.
pub const UNAVAILABLE_REASON: Option<UriError> = None;

/// The target by which `log.level` selects this crate's messages.
const LOG_TARGET: &str = "tidings_storage::mongo";

/// Return type of MongoDB operations.
type MongoFuture<'a, T, E = MongoError> = BoxFuture<'a, Result<T, E>>;

/// Percentage of the connection pool available to ordinary operations. The rest is reserved for
/// priority operations, which must not queue behind client load.
const NON_PRIORITY_POOL_PERCENT: usize = 80;

/// Pool size used when the connection string asks for an unbounded pool.
const POOL_SIZE_IF_UNLIMITED: u32 = 512;

/// Maximum operations waiting for a connection. Further ones fail with `Busy`.
const MAX_QUEUED_OPERATIONS: usize = 16_384;

/// Maximum time in the queue while other operations succeed, in multiples of the timeout.
const QUEUE_TIMEOUT_MULTIPLIER: u32 = 5;

/// Maximum concurrent priority operations, which bypass the queue.
const MAX_PRIORITY_OPERATIONS: usize = 64;

/// Connections per server unless the connection string says otherwise. The driver's default of 10
/// would make session reads wait for snapshots.
const DEFAULT_POOL_SIZE: u32 = 50;

/// Interval of the driver's server checks. After an error, a server may stay unused for this long;
/// the driver's default is 10 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Application name in MongoDB's log, unless the connection string sets one.
const APP_NAME: &str = "tidings";

/// Interval of health pings, which detect outages and recovery even without other operations.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// Time for which the majority of a replica set may be behind without progress before it counts as
/// lagging.
const MAX_MAJORITY_LAG: Duration = Duration::from_secs(3);

/// Handle to a MongoDB deployment. Clones share connections, health and metrics.
#[derive(Clone)]
pub struct Mongo(Arc<Inner>);

struct Inner {
    config: MongoConfig,
    database_name: String,
    /// Created on first use: `mongodb+srv` needs DNS, which may be unavailable too.
    client: OnceCell<PacedClient>,
    queue_permits: Semaphore,
    priority_permits: Semaphore,
    health_tracker: Mutex<HealthTracker>,
    is_majority_lagging: AtomicBool,
    /// Counters of completed operations.
    metrics: Mutex<MongoMetrics>,
}

struct PacedClient {
    driver: Client,
    /// Admits ordinary operations. Its concurrency depends on the driver's pool size.
    queue: RequestQueue,
}

impl Mongo {
    /// Creates a handle from a connection string, without connecting.
    pub fn open(mut config: MongoConfig) -> Result<Mongo, UriError> {
        let named = parse_uri(&config.uri)?;
        config.uri = uri_options::sanitize_uri(&config.uri)?.uri;
        let database = config.database.clone().or(named);
        let database_name = database.ok_or(UriError::NoDatabase)?;
        Ok(Mongo(Arc::new(Inner {
            config,
            database_name,
            client: OnceCell::new(),
            queue_permits: Semaphore::new(MAX_QUEUED_OPERATIONS),
            priority_permits: Semaphore::new(MAX_PRIORITY_OPERATIONS),
            health_tracker: Mutex::default(),
            is_majority_lagging: AtomicBool::new(false),
            metrics: Mutex::default(),
        })))
    }

    /// Runs `work` against the database with the configured timeout, which starts after the wait in
    /// the queue.
    ///
    /// `operation` names it in health reports, such as `"find a session"`. Use few distinct names,
    /// as each is remembered.
    ///
    /// On timeout the future is dropped. The driver closes a connection that was awaiting a
    /// response, so nothing leaks, but a write may or may not have been applied.
    pub async fn run_operation<T, F>(
        &self,
        operation: &'static str,
        work: impl FnOnce(Database) -> F,
    ) -> Result<T, MongoError>
    where
        F: Future<Output = mongodb::error::Result<T>>,
    {
        let Ok(queued) = self.0.queue_permits.try_acquire() else {
            return self.reject_as_busy();
        };
        let timeout = self.timeout();
        let client = tokio::time::timeout(timeout, self.client()).await;
        let queue = match client.unwrap_or_else(|_| Err(self.timeout_error())) {
            Ok(client) => &client.queue,
            Err(error) => {
                self.record_outcome(operation, Err(&error));
                return Err(error);
            }
        };
        let Some(permit) = queue
            .acquire_unless_stalled(timeout, timeout * QUEUE_TIMEOUT_MULTIPLIER)
            .await
        else {
            return self.reject_as_busy();
        };
        drop(queued);
        let outcome = self.run_with_timeout(operation, work).await;
        match &outcome {
            Err(MongoError::Timeout(_)) => permit.record_slow_request(),
            // The driver paces its own attempts to connect.
            Err(MongoError::Unreachable(_)) => {}
            _ => permit.record_success(),
        }
        outcome
    }

    /// Runs `work` like [`Mongo::run_operation`], but bypasses the queue of ordinary operations.
    pub(super) async fn run_priority_operation<T, F>(
        &self,
        operation: &'static str,
        work: impl FnOnce(Database) -> F,
    ) -> Result<T, MongoError>
    where
        F: Future<Output = mongodb::error::Result<T>>,
    {
        let Ok(_permit) = self.0.priority_permits.try_acquire() else {
            return self.reject_as_busy();
        };
        self.run_with_timeout(operation, work).await
    }

    async fn run_with_timeout<T, F>(
        &self,
        operation: &'static str,
        work: impl FnOnce(Database) -> F,
    ) -> Result<T, MongoError>
    where
        F: Future<Output = mongodb::error::Result<T>>,
    {
        let task = async { Ok(work(self.database().await?).await?) };
        let done = tokio::time::timeout(self.timeout(), task).await;
        let outcome = done.unwrap_or_else(|_| Err(self.timeout_error()));
        self.record_outcome(operation, outcome.as_ref().map(|_| ()));
        outcome
    }

    fn timeout_error(&self) -> MongoError {
        let timeout = self.timeout();
        if self.0.client.initialized() || !self.0.config.uri.starts_with("mongodb+srv:") {
            return MongoError::Timeout(timeout);
        }
        MongoError::Unreachable(ErrorDetail {
            message: format!("DNS resolution took longer than {timeout:?}"),
            code: None,
        })
    }

    /// Rejects an operation because of overload. Health is unaffected: the operations in flight
    /// determine it.
    fn reject_as_busy<T>(&self) -> Result<T, MongoError> {
        self.record_outcome_metrics(Err(&MongoError::Busy));
        Err(MongoError::Busy)
    }

    /// Returns the database for long-running work, such as a change stream. The caller must apply
    /// its own timeouts and call [`Mongo::record_outcome`].
    pub fn database(&self) -> MongoFuture<'_, Database> {
        Box::pin(async move { Ok(self.client().await?.driver.database(&self.0.database_name)) })
    }

    fn client(&self) -> MongoFuture<'_, &PacedClient> {
        Box::pin(self.0.client.get_or_try_init(|| async {
            let (driver, pool) = create_client(&self.0.config).await?;
            let concurrency = (pool * NON_PRIORITY_POOL_PERCENT / 100).max(1);
            let queue = RequestQueue::new(concurrency, PING_INTERVAL.min(self.timeout()));
            Ok(PacedClient { driver, queue })
        }))
    }

    /// Records an operation's outcome in health and metrics. [`Mongo::run_operation`] does this
    /// automatically.
    pub fn record_outcome(&self, operation: &'static str, outcome: Result<(), &MongoError>) {
        self.record_outcome_metrics(outcome);
        match outcome {
            Err(error) if error.indicates_unhealthy_server() => {
                self.record_failure(operation, &error.to_string())
            }
            _ => self.record_success(operation),
        }
    }

    /// Marks an operation as failing in health, without updating metrics.
    pub fn record_failure(&self, operation: &'static str, reason: &str) {
        let changed = self
            .health_tracker()
            .record_failure(operation, reason, now_ms());
        self.log_health_if_changed(changed);
    }

    /// Marks an operation as working in health, without updating metrics.
    pub fn record_success(&self, operation: &'static str) {
        let changed = self.health_tracker().record_success(operation);
        self.log_health_if_changed(changed);
    }

    fn log_health_if_changed(&self, changed: bool) {
        if changed {
            match self.health() {
                MongoHealth::Degraded { reason, .. } => {
                    tracing::warn!(target: LOG_TARGET, why = reason, "MongoDB is degraded")
                }
                MongoHealth::Unknown | MongoHealth::Up => {
                    tracing::info!(target: LOG_TARGET, "MongoDB is available")
                }
            }
        }
    }

    /// Returns the last known health, without contacting MongoDB.
    pub fn health(&self) -> MongoHealth {
        self.health_tracker().health()
    }

    /// Returns a snapshot of the operation metrics.
    pub fn metrics(&self) -> MongoMetrics {
        let ordinary = self.0.client.get().map_or(0, |it| it.queue.in_flight());
        let in_flight_count =
            ordinary + MAX_PRIORITY_OPERATIONS - self.0.priority_permits.available_permits();
        let metrics = *self.0.metrics.lock();
        MongoMetrics {
            in_flight_count,
            ..metrics
        }
    }

    fn record_outcome_metrics(&self, outcome: Result<(), &MongoError>) {
        self.0.metrics.lock().record_outcome(outcome);
    }

    /// Returns the database's name.
    pub fn database_name(&self) -> &str {
        &self.0.database_name
    }

    /// Returns the timeout of one operation.
    pub fn timeout(&self) -> Duration {
        self.0.config.timeout
    }

    /// Returns the longest time that an operation takes, including its wait in the queue.
    pub fn timeout_with_queue(&self) -> Duration {
        self.timeout() * (QUEUE_TIMEOUT_MULTIPLIER + 1)
    }

    /// Shuts the driver down before the program exits. Otherwise the driver would clean up in the
    /// background, and panic if the runtime is dropped meanwhile.
    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            /// Kept short: an unreachable server expires its sessions after 30 minutes anyway.
            const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
            if let Some(client) = self.0.client.get() {
                let shutdown = client.driver.clone().shutdown().immediate(true);
                let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, shutdown).await;
            }
            // Keep the driver from starting its cleanup when the last handle is dropped.
            std::mem::forget(self);
        })
    }

    /// Pings MongoDB periodically to keep its health current. Never returns.
    pub fn run_health_pings(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut lag = MajorityLagTracker::default();
            loop {
                let ping = self.run_priority_operation("ping", |database| async move {
                    /// Error code of servers before 4.4.2, which lack `hello`.
                    const COMMAND_NOT_FOUND: i32 = 59;
                    let response = database.run_command(doc! { "hello": 1 }).await;
                    match response.as_ref().map_err(|error| &*error.kind) {
                        Err(ErrorKind::Command(error)) if error.code == COMMAND_NOT_FOUND => {
                            database.run_command(doc! { "ping": 1 }).await
                        }
                        _ => response,
                    }
                });
                if let Ok(response) = ping.await {
                    self.health_tracker().expire_stale_failures(now_ms());
                    self.record_majority_lag(lag.observe_hello_response(&response, Instant::now()));
                }
                tokio::time::sleep(PING_INTERVAL).await;
            }
        })
    }

    /// Returns whether the majority of the replica set lags behind the primary. Change streams
    /// report only majority-committed writes, so they are silent then.
    pub fn is_majority_lagging(&self) -> bool {
        self.0.is_majority_lagging.load(Relaxed)
    }

    fn record_majority_lag(&self, lag: Duration) {
        let is_lagging = lag >= MAX_MAJORITY_LAG;
        self.0.is_majority_lagging.store(is_lagging, Relaxed);
        if is_lagging {
            let seconds = lag.as_secs();
            let reason = format!(
                "the majority of members is {seconds} s behind; change streams are delayed or \
                     silent"
            );
            self.record_failure("replica set", &reason);
        } else {
            self.record_success("replica set");
        }
    }

    fn health_tracker(&self) -> MutexGuard<'_, HealthTracker> {
        self.0.health_tracker.lock()
    }
}

/// Measures how long a replica set's majority has been stalled, from the primary's `hello`
/// responses.
#[derive(Default)]
struct MajorityLagTracker {
    /// The last majority-committed write and the time since which it has not advanced, if the
    /// majority was behind at the last check.
    stalled_optime_and_since: Option<(Timestamp, Instant)>,
}

impl MajorityLagTracker {
    /// Records a `hello` response, and returns how long the replica set's majority has been behind
    /// without progress. Progress resets the time, because an idle set writes every ten seconds and
    /// is then briefly behind.
    fn observe_hello_response(&mut self, hello: &Document, now: Instant) -> Duration {
        let at = |name| {
            let last = hello.get_document("lastWrite").ok()?;
            last.get_document(name).ok()?.get_timestamp("ts").ok()
        };
        let known = at("opTime").zip(at("majorityOpTime"));
        let behind = known.filter(|(written, majority)| written > majority);
        let before = self.stalled_optime_and_since.take();
        self.stalled_optime_and_since = behind.map(|(_, majority)| match before {
            Some((previous, since)) if previous == majority => (previous, since),
            _ => (majority, now),
        });
        self.stalled_optime_and_since
            .map_or(Duration::ZERO, |(_, since)| now.duration_since(since))
    }
}

/// Creates a client from the connection string, resolving DNS records if needed but without
/// connecting. Returns it with its pool size.
async fn create_client(config: &MongoConfig) -> Result<(Client, usize), MongoError> {
    let mut options = ClientOptions::parse(&config.uri).await?;
    // Slightly below our own timeout, so that the driver can still report which server it could not
    // reach.
    let timeout = config.timeout * 3 / 4;
    let selection_timeout = options.server_selection_timeout.unwrap_or(timeout);
    options.server_selection_timeout = Some(selection_timeout.min(timeout));
    options.connect_timeout.get_or_insert(timeout);
    options.heartbeat_freq.get_or_insert(HEARTBEAT_INTERVAL);
    let pool = match options.max_pool_size.unwrap_or(DEFAULT_POOL_SIZE) {
        // 0 means unbounded, which the driver rejects.
        0 => POOL_SIZE_IF_UNLIMITED,
        pool => pool,
    };
    options.max_pool_size = Some(pool);
    options.min_pool_size = options.min_pool_size.map(|min| min.min(pool));
    options.app_name.get_or_insert_with(|| APP_NAME.to_owned());
    Ok((Client::with_options(options)?, pool as usize))
}

async fn with_timeout<T>(
    time: Duration,
    work: impl Future<Output = Result<T, MongoError>>,
) -> Result<T, MongoError> {
    let done = tokio::time::timeout(time, work).await;
    done.unwrap_or(Err(MongoError::Timeout(time)))
}

/// Returns the read preference for the primary, which is used regardless of the connection string:
/// secondaries may lack the latest writes.
fn primary_read_preference() -> SelectionCriteria {
    SelectionCriteria::ReadPreference(ReadPreference::Primary)
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_lag_is_reported_only_while_replication_stalls() {
        let (mut lag, start) = (MajorityLagTracker::default(), Instant::now());
        // Timestamps within one second differ by their increment.
        let mut observe = |seconds, written, majority| {
            let at = |increment| doc! { "ts": Timestamp { time: 7, increment }, "t": 1_i64 };
            let last = doc! { "opTime": at(written), "majorityOpTime": at(majority) };
            let now = start + Duration::from_secs(seconds);
            lag.observe_hello_response(&doc! { "lastWrite": last }, now)
                .as_secs()
        };
        // A write every ten seconds, which the majority commits shortly after.
        assert_eq!(
            [observe(0, 1, 1), observe(2, 2, 1), observe(4, 2, 2)],
            [0; 3]
        );
        // The majority is behind, but makes progress.
        assert_eq!(
            [observe(10, 5, 2), observe(12, 7, 4), observe(14, 7, 5)],
            [0; 3]
        );
        assert_eq!(
            [observe(16, 7, 5), observe(18, 9, 5), observe(20, 9, 9)],
            [2, 4, 0]
        );
        let silent = doc! { "ok": 1 };
        assert_eq!(
            MajorityLagTracker::default().observe_hello_response(&silent, start),
            Duration::ZERO
        );
    }
}
