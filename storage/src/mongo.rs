//! MongoDB, where an application keeps sessions and data that this node shares.
//!
//! | module | holds |
//! |---|---|
//! | `asked` | PURE: what is asked, and what is answered |
//! | `error`, `driver_error` | why an operation was not done, and what that says of MongoDB |
//! | `health` | PURE: what works and what does not, since when |
//! | `figures` | counts for metrics |
//! | `changes`, `lease` | changes of a collection; who reads them, and how far it has come |
//! | `filter` | PURE: a filter's values, and whether a document matches them |
//! | `find` | an application's documents, for snapshots |
//! | `indexes` | indexes, and what was seen to |
//! | `rights` | what the server is, and what may be done there |
//! | `plain` | PURE: documents as JSON |
//! | [`session`] | PURE: a session's document, taken apart |
//! | `session_reader` | reads an application's sessions: one, many, what changes |
//! | `uri` | PURE: whether a connection string can be one |
//! | `uri_options` | PURE: which of its options are used, ignored or refused |
//!
//! `absent` takes the place of this file where the program is built without the driver.
//!
//! **Invariant:** opening waits for nothing, and every operation has a deadline, except a change
//! stream while the server is searching for it: a MongoDB that is
//! away, slow or refusing costs its callers that long and nobody else anything.

mod changes;
mod driver_error;
mod error;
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

use crate::BoxFuture;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mongodb::bson::{Document, Timestamp, doc};
use mongodb::error::ErrorKind;
use mongodb::options::{ClientOptions, ReadPreference, SelectionCriteria};
use mongodb::{Client, Database};
use tokio::sync::{OnceCell, Semaphore};

pub use changes::{ChangeReader, ChangedDocument};
pub use error::MongoError;
pub use health::MongoHealth;
pub use lease::ResumePoint;
pub use metrics::MongoMetrics;
pub use privileges::Privileges;
pub use session_reader::{MongoSessions, SessionStream};
pub use types::{
    ChangeEvent, ChangeStep, ChangeStreamError, FieldValue, FindError, FindQuery, Index,
    LEASES_COLLECTION, LeaseDocument, LeaseUpdate, MongoConfig, MongoSessionError,
    READ_CHANGES_OPERATION, ServerInfo, SessionChange, SessionWatchError, WatchSpec,
};
pub use uri::{UriError, parse_uri, tls_files, uri_warnings};

use health::HealthTracker;

/// Why no MongoDB can be used, in a program that is built without the driver.
pub const UNAVAILABLE_REASON: Option<UriError> = None;

/// What operations return.
type Reply<'a, T, E = MongoError> = BoxFuture<'a, Result<T, E>>;

/// The share of the connections that operations may take; further ones wait. The rest is for what
/// must not wait behind what many clients ask for.
const POOL_SHARE: (usize, usize) = (4, 5);

/// Taken for the number of connections where the connection string sets no bound.
const UNBOUNDED_POOL_SIZE: u32 = 512;

/// Operations that may wait; further ones are refused.
const MAX_QUEUED_OPERATIONS: usize = 16_384;

/// Operations under way at once that do not wait behind those: there are never more of them.
const MAX_PRIORITY_OPERATIONS: usize = 64;

/// Connections to one server unless the connection string says otherwise. The driver's default of
/// 10 would make sessions wait for snapshots.
const DEFAULT_POOL_SIZE: u32 = 50;

/// How often the driver looks at a server. After an error it may take so long until it uses the server
/// again; its default is 10 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// What MongoDB's log calls this program, unless the connection string names it.
const APP_NAME: &str = "tidings";

/// How often MongoDB is asked whether it is there: it is known to be away, or back, without anybody
/// needing it.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// How long most members of a replica set may lack a write and take in no other.
const MAX_MAJORITY_LAG: Duration = Duration::from_secs(3);

/// A cheap handle; clones share connections, health and counts.
#[derive(Clone)]
pub struct Mongo(Arc<Inner>);

struct Inner {
    config: MongoConfig,
    database: String,
    /// Made at the first use: `mongodb+srv` asks name servers, which may be away too.
    client: OnceCell<Client>,
    /// Has room once there is a client, which knows how much.
    permits: Semaphore,
    max_concurrent: OnceLock<usize>,
    queue_permits: Semaphore,
    priority_permits: Semaphore,
    health_tracker: Mutex<HealthTracker>,
    is_lagging: AtomicBool,
    /// Without those that are under way.
    metrics: Mutex<MongoMetrics>,
}

impl Mongo {
    /// A handle to the MongoDB of a connection string, which need not be there yet.
    pub fn open(mut config: MongoConfig) -> Result<Mongo, UriError> {
        let named = parse_uri(&config.uri)?;
        config.uri = uri_options::sanitize(&config.uri)?.uri;
        let database = config.database.clone().or(named);
        let database = database.ok_or(UriError::NoDatabase)?;
        Ok(Mongo(Arc::new(Inner {
            config,
            database,
            client: OnceCell::new(),
            permits: Semaphore::new(0),
            max_concurrent: OnceLock::new(),
            queue_permits: Semaphore::new(MAX_QUEUED_OPERATIONS),
            priority_permits: Semaphore::new(MAX_PRIORITY_OPERATIONS),
            health_tracker: Mutex::default(),
            is_lagging: AtomicBool::new(false),
            metrics: Mutex::default(),
        })))
    }

    /// Does something with the database, within the deadline. `what` names it in health, such as
    /// `"find a session"`; few different texts, as each is remembered.
    ///
    /// At the deadline the work is dropped where it is. The driver closes a connection that was
    /// waiting for an answer, so this leaves nothing behind; whether a write took place is unknown.
    pub async fn run<T, F>(
        &self,
        operation: &'static str,
        work: impl FnOnce(Database) -> F,
    ) -> Result<T, MongoError>
    where
        F: Future<Output = mongodb::error::Result<T>>,
    {
        let started = Instant::now();
        let Ok(queued) = self.0.queue_permits.try_acquire() else {
            return self.reject_busy();
        };
        let acquire = async {
            self.database().await?;
            self.0.permits.acquire().await.map_err(|_| MongoError::Busy)
        };
        let permit = tokio::time::timeout(self.timeout(), acquire).await;
        drop(queued);
        let _permit = match permit {
            Ok(Ok(permit)) => permit,
            Ok(Err(error)) => {
                self.record_outcome(operation, Err(&error));
                return Err(error);
            }
            Err(_) => return self.reject_busy(),
        };
        let remaining = self.timeout().saturating_sub(started.elapsed());
        self.run_with_timeout(remaining, operation, work).await
    }

    /// As [`Mongo::run`], but does not wait behind what many clients ask for.
    pub(super) async fn run_priority<T, F>(
        &self,
        operation: &'static str,
        work: impl FnOnce(Database) -> F,
    ) -> Result<T, MongoError>
    where
        F: Future<Output = mongodb::error::Result<T>>,
    {
        let Ok(_permit) = self.0.priority_permits.try_acquire() else {
            return self.reject_busy();
        };
        self.run_with_timeout(self.timeout(), operation, work).await
    }

    async fn run_with_timeout<T, F>(
        &self,
        time: Duration,
        operation: &'static str,
        work: impl FnOnce(Database) -> F,
    ) -> Result<T, MongoError>
    where
        F: Future<Output = mongodb::error::Result<T>>,
    {
        let task = async { Ok(work(self.database().await?).await?) };
        let done = tokio::time::timeout(time, task).await;
        let outcome = done.unwrap_or(Err(MongoError::Timeout(self.timeout())));
        self.record_outcome(operation, outcome.as_ref().map(|_| ()));
        outcome
    }

    /// Too much is under way. That says nothing of MongoDB: what is under way does.
    fn reject_busy<T>(&self) -> Result<T, MongoError> {
        self.count(Err(&MongoError::Busy));
        Err(MongoError::Busy)
    }

    /// The database, for work that has no end, such as reading a change stream: whoever does it
    /// sees to deadlines, and tells [`Mongo::note`] how it went.
    pub fn database(&self) -> Reply<'_, Database> {
        Box::pin(async move {
            let inner = &self.0;
            let client = inner.client.get_or_try_init(|| async {
                let (client, pool) = connect(&inner.config).await?;
                let max_concurrent = inner
                    .max_concurrent
                    .get_or_init(|| (pool * POOL_SHARE.0 / POOL_SHARE.1).max(1));
                inner.permits.add_permits(*max_concurrent);
                Ok::<_, MongoError>(client)
            });
            Ok(client.await?.database(&inner.database))
        })
    }

    /// Notes how something went, for health and metrics; [`Mongo::run`] does it by itself.
    pub fn record_outcome(&self, operation: &'static str, outcome: Result<(), &MongoError>) {
        self.count(outcome);
        match outcome {
            Err(error) if error.is_unhealthy() => {
                self.record_failure(operation, &error.to_string())
            }
            _ => self.record_success(operation),
        }
    }

    /// Notes that something does not work, for health alone.
    pub fn record_failure(&self, operation: &'static str, reason: &str) {
        let changed = self
            .health_tracker()
            .record_failure(operation, reason, now_ms());
        self.log_health_if(changed);
    }

    /// Notes that it works, for health alone.
    pub fn record_success(&self, operation: &'static str) {
        let changed = self.health_tracker().record_success(operation);
        self.log_health_if(changed);
    }

    fn log_health_if(&self, changed: bool) {
        if changed {
            match self.health() {
                MongoHealth::Degraded { reason, .. } => {
                    tracing::warn!(reason, "MongoDB is in trouble")
                }
                MongoHealth::Unknown | MongoHealth::Up => tracing::info!("MongoDB is there"),
            }
        }
    }

    /// What is known of MongoDB, without asking it.
    pub fn health(&self) -> MongoHealth {
        self.health_tracker().health()
    }

    /// What was done, for metrics.
    pub fn metrics(&self) -> MongoMetrics {
        let free = self.0.permits.available_permits() + self.0.priority_permits.available_permits();
        let in_flight = self.0.max_concurrent.get().unwrap_or(&0) + MAX_PRIORITY_OPERATIONS;
        // The two are not read in one step.
        let in_flight = in_flight.saturating_sub(free);
        let metrics = *locked(&self.0.metrics);
        MongoMetrics {
            in_flight,
            ..metrics
        }
    }

    fn count(&self, outcome: Result<(), &MongoError>) {
        locked(&self.0.metrics).count(outcome);
    }

    /// The database's name.
    pub fn database_name(&self) -> &str {
        &self.0.database
    }

    /// The longest time that an operation may take.
    pub fn timeout(&self) -> Duration {
        self.0.config.timeout
    }

    /// Ends what the driver has at the server, for a program that ends. The driver would do so by itself, and
    /// panics if the runtime goes meanwhile.
    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            /// A server that is away forgets it all in half an hour.
            const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
            if let Some(client) = self.0.client.get() {
                let shutdown = client.clone().shutdown().immediate(true);
                let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, shutdown).await;
            }
            // Nor does it begin when the last handle goes.
            std::mem::forget(self);
        })
    }

    /// Asks MongoDB again and again whether it is there; has no end.
    pub fn watch_health(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut lag = LagTracker::default();
            loop {
                let ping = self.run_priority("ping", |database| async move {
                    /// Servers before 4.4.2 know no `hello`.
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
                    self.record_lag(lag.observe(&response, Instant::now()));
                }
                tokio::time::sleep(PING_INTERVAL).await;
            }
        })
    }

    /// Whether most members of the replica set lag behind its primary. Change streams tell what most
    /// of them have, and so are silent then.
    pub fn is_lagging(&self) -> bool {
        self.0.is_lagging.load(Relaxed)
    }

    fn record_lag(&self, lag: Duration) {
        let is_lagging = lag >= MAX_MAJORITY_LAG;
        self.0.is_lagging.store(is_lagging, Relaxed);
        if is_lagging {
            let seconds = lag.as_secs();
            let reason =
                format!("most members are {seconds} s behind: changes are told late or not at all");
            self.record_failure("replica set", &reason);
        } else {
            self.record_success("replica set");
        }
    }

    fn health_tracker(&self) -> MutexGuard<'_, HealthTracker> {
        locked(&self.0.health_tracker)
    }
}

/// What is behind these locks is whole between any two of its calls.
fn locked<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How long most members of a replica set have been behind its primary, by what that says of itself.
#[derive(Default)]
struct LagTracker {
    /// If they were behind at the last look, the last write that most of them had, and since when.
    stalled_at: Option<(Timestamp, Instant)>,
}

impl LagTracker {
    /// Nothing while they get on: an idle set writes every ten seconds, and is behind for a moment then.
    fn observe(&mut self, hello: &Document, now: Instant) -> Duration {
        let at = |name| {
            let last = hello.get_document("lastWrite").ok()?;
            last.get_document(name).ok()?.get_timestamp("ts").ok()
        };
        let known = at("opTime").zip(at("majorityOpTime"));
        let behind = known.filter(|(written, majority)| written > majority);
        let before = self.stalled_at.take();
        self.stalled_at = behind.map(|(_, majority)| match before {
            Some((previous, since)) if previous == majority => (previous, since),
            _ => (majority, now),
        });
        self.stalled_at
            .map_or(Duration::ZERO, |(_, since)| now.duration_since(since))
    }
}

/// Reads the connection string, asking name servers if it says so; connects to nothing. Says how many
/// connections there may be, too.
async fn connect(config: &MongoConfig) -> Result<(Client, usize), MongoError> {
    let mut options = ClientOptions::parse(&config.uri).await?;
    // A bit less than the deadline: then the driver can still say which server it did not reach.
    let timeout = config.timeout * 3 / 4;
    options.server_selection_timeout.get_or_insert(timeout);
    options.connect_timeout.get_or_insert(timeout);
    options.heartbeat_freq.get_or_insert(HEARTBEAT_INTERVAL);
    let pool = match options.max_pool_size.unwrap_or(DEFAULT_POOL_SIZE) {
        // It stands for no bound, which the driver refuses.
        0 => UNBOUNDED_POOL_SIZE,
        pool => pool,
    };
    options.max_pool_size = Some(pool);
    options.min_pool_size = options.min_pool_size.map(|min| min.min(pool));
    options.app_name.get_or_insert_with(|| APP_NAME.to_owned());
    Ok((Client::with_options(options)?, pool as usize))
}

/// What comes of some work within this time.
async fn with_timeout<T>(
    time: Duration,
    work: impl Future<Output = Result<T, MongoError>>,
) -> Result<T, MongoError> {
    let done = tokio::time::timeout(time, work).await;
    done.unwrap_or(Err(MongoError::Timeout(time)))
}

/// Who is asked, whatever the connection string says: others may not have what was written last.
fn primary() -> SelectionCriteria {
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
    fn lag_is_reported_only_without_progress() {
        let (mut lag, start) = (LagTracker::default(), Instant::now());
        // Two writes of one second are told apart.
        let mut observe = |seconds, written, majority| {
            let at = |increment| doc! { "ts": Timestamp { time: 7, increment }, "t": 1_i64 };
            let last = doc! { "opTime": at(written), "majorityOpTime": at(majority) };
            let now = start + Duration::from_secs(seconds);
            lag.observe(&doc! { "lastWrite": last }, now).as_secs()
        };
        // A write every ten seconds, of which most members know a moment later.
        assert_eq!(
            [observe(0, 1, 1), observe(2, 2, 1), observe(4, 2, 2)],
            [0; 3]
        );
        // They are behind, but get on.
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
            LagTracker::default().observe(&silent, start),
            Duration::ZERO
        );
    }
}
