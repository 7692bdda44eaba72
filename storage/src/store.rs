//! The handle to an open store, and how a call reaches the storage thread and comes back.

mod calls;
mod diagnosis;
mod disk_probe;
pub(crate) mod replication;
mod session_cache;
mod session_calls;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod thread;
mod watchdog;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};

use tokio::sync::{Semaphore, oneshot};

use crate::{
    BoxFuture,
    embedded::{
        mongo_sessions::CachedMongoSession,
        sessions::{self, Session},
    },
    error::{OpenError, StoreError, catch_panic},
    health::{StorageFault, StorageHealth},
    open::{self, OpenReport, StoreConfig},
};
use diagnosis::Diagnosis;
use disk_probe::DiskProbe;
use session_cache::SessionCache;
use thread::{CallContext, CallKind, Job};
use watchdog::WatchdogHandle;

/// Most calls under way at once, and as many that wait for the disk. A further call waits for one of its kind to
/// be answered.
const MAX_IN_FLIGHT_CALLS: usize = 1024;

/// Why nothing works after the storage thread panicked outside of a call.
const THREAD_PANICKED: &str = "the storage thread panicked";

/// What calls return.
type Reply<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// A cheap handle to the open store; clones share it.
///
/// Dropping the returned future of a call does not undo it: once queued, a write is applied.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

struct Shared {
    /// Bounded by the rooms: each job carries a permit until it is answered.
    jobs: Sender<Job>,
    permits: Arc<Semaphore>,
    /// Of calls that wait until something is kept, so that others get by if the disk is slow.
    durable_permits: Arc<Semaphore>,
    health: Arc<StorageHealth>,
    /// Sessions that need no call.
    session_cache: Arc<SessionCache<Session>>,
    /// The same of MongoDB's.
    mongo_session_cache: Arc<SessionCache<CachedMongoSession>>,
    /// Rings when the thread does not work, so that nobody waits for it without end.
    watchdog: WatchdogHandle,
    /// Joined by whoever closes the store.
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// Whether the store does its work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// It does.
    Ok,
    /// It answers, but not everything works; says why.
    Degraded(String),
    /// Its thread has not moved for seconds, and every call is refused until it does, or only a restart helps;
    /// says what is known of the reason.
    Stalled(String),
    /// It does not, and will not until the process is started again; says why.
    Failed(String),
}

/// What the store has done and has before it, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreStats {
    /// Calls that reached the storage thread.
    pub calls: u64,
    /// Flushes; calls that must last share them.
    pub flushes: u64,
    /// Calls under way now.
    pub in_flight: usize,
    /// Bytes free on the store's disk when last looked, about once a second.
    pub free_bytes: u64,
}

impl Store {
    /// Opens the store in `config.path`, making it if there is none, and starts its thread.
    ///
    /// Blocks: once for each of open and check up to its deadline, twice if a damaged store is
    /// rebuilt, and for as long as the copy that is kept then makes progress.
    pub fn open(config: StoreConfig) -> Result<(Store, OpenReport), OpenError> {
        let path = config.path.clone();
        let (opened, report) = open::open(config)?;
        let store = Store::start(opened).map_err(|source| OpenError::Io {
            operation: "start a thread for",
            path,
            source,
        })?;
        Ok((store, report))
    }

    fn start(opened: open::OpenedStore) -> std::io::Result<Store> {
        let health = opened.trees.health.clone();
        let session_cache = Arc::new(SessionCache::preloaded(sessions::latest_expiring_first(
            &opened.trees,
        )));
        let (jobs, queue) = channel();
        let disk = DiskProbe::new(opened.files.root.clone(), health.disk_space().1);
        let (watchdog, watchdog_guard) = watchdog::start(health.clone(), disk)?;
        let thread = Builder::new()
            .name("tidings-store".to_owned())
            .spawn(move || {
                let _watchdog_guard = watchdog_guard;
                let health = opened.trees.health.clone();
                if catch_unwind(AssertUnwindSafe(|| thread::run(opened, &queue))).is_err() {
                    health.fail(THREAD_PANICKED);
                }
            })?;
        let permits = || Arc::new(Semaphore::new(MAX_IN_FLIGHT_CALLS));
        let thread = Mutex::new(Some(thread));
        Ok(Store {
            shared: Arc::new(Shared {
                jobs,
                permits: permits(),
                durable_permits: permits(),
                health,
                session_cache,
                mongo_session_cache: Arc::default(),
                watchdog,
                thread,
            }),
        })
    }

    /// How the store does, from what is known without asking it.
    pub fn health(&self) -> Health {
        let health = &self.shared.health;
        let verdict = self.shared.watchdog.diagnosis();
        let needs_restart = verdict == Diagnosis::NeedsRestart;
        let cause = match verdict {
            Diagnosis::Healthy | Diagnosis::Undetermined => String::new(),
            Diagnosis::DiskFault(reason) => {
                format!("; its disk {reason}, so a restart would not help")
            }
            Diagnosis::NeedsRestart => "; its disk works, so only a restart helps".to_owned(),
        };
        match health.fault() {
            None => {}
            Some(StorageFault::Failed(reason)) => {
                return Health::Failed(format!("storage failed: {reason}{cause}"));
            }
            Some(StorageFault::WriterStalled(stalled)) if !needs_restart => {
                let stalled = stalled.as_secs();
                let reason = format!(
                    "storage has not written for {stalled} s: what must be kept is refused"
                );
                return Health::Degraded(reason + &cause);
            }
            Some(StorageFault::ThreadStalled(stalled) | StorageFault::WriterStalled(stalled)) => {
                let stalled = stalled.as_secs();
                return Health::Stalled(format!("storage has not moved for {stalled} s{cause}"));
            }
        }
        let (free, needed) = health.disk_space();
        if free < needed {
            return Health::Degraded(format!(
                "disk nearly full: {free} bytes free, writes are refused below {needed}"
            ));
        }
        Health::Ok
    }

    /// Returns when the store does not work: it failed, or has not moved for seconds. Calls that must last are
    /// refused then, and most often all. Cancel-safe.
    pub async fn wait_until_unavailable(&self) {
        self.shared.watchdog.wait_until_unhealthy().await;
    }

    /// Returns when the store does not work though its disk does, so that only a restart of the
    /// process helps. Cancel-safe.
    pub async fn wait_until_restart_needed(&self) {
        self.shared.watchdog.wait_until_restart_needed().await;
    }

    /// What the store has done, from what is known without asking it.
    pub fn stats(&self) -> StoreStats {
        let (calls, flushes) = self.shared.health.counts();
        let semaphores = [&self.shared.permits, &self.shared.durable_permits];
        let in_flight = semaphores.map(|permits| MAX_IN_FLIGHT_CALLS - permits.available_permits());
        StoreStats {
            calls,
            flushes,
            in_flight: in_flight.iter().sum(),
            free_bytes: self.shared.health.disk_space().0,
        }
    }

    /// Flushes, marks the stop as clean, ends the thread and frees the lock. Calls made after it,
    /// on any clone, get [`StoreError::Closed`]; so does a second close. One that does not work is
    /// not waited for.
    pub async fn close(&self) -> Result<(), StoreError> {
        self.call(CallKind::Close, |_| Ok(())).await?;
        let thread = self
            .shared
            .thread
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(thread) = thread {
            // The answer was the thread's last act, so this does not wait; its panics are caught.
            let _ = thread.join();
        }
        Ok(())
    }

    /// Takes a call to the storage thread and waits for the answer.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        effect: CallKind,
        work: impl FnOnce(CallContext<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = &self.shared;
        // Who waits for the disk is told when it does not go on; nobody else is bothered.
        let unavailable = async || match effect.waits_for_sled() {
            true => shared.watchdog.wait_until_unhealthy().await,
            false => shared.watchdog.wait_until_unresponsive().await,
        };
        let permit = match effect.waits_for_sled() {
            true => &shared.durable_permits,
            false => &shared.permits,
        };
        let admitted = permit.clone().acquire_owned();
        let permit = match effect {
            // What ends a session counts from now on, also while that cannot be kept.
            CallKind::Remove { .. } => tokio::select! {
                biased;
                permit = admitted => permit,
                () = unavailable() => return Err(self.unavailable_error()),
            },
            _ => tokio::select! {
                biased;
                () = unavailable() => return Err(self.unavailable_error()),
                permit = admitted => permit,
            },
        };
        let permit = permit.map_err(|_| StoreError::Closed)?;
        if effect == CallKind::Close {
            shared.permits.close();
            shared.durable_permits.close();
        }
        let (reply, reply_rx) = oneshot::channel();
        let job = Job {
            effect,
            work: Box::new(move |ctx| {
                let outcome = ctx.and_then(|ctx| catch_panic(|| work(ctx)));
                let error = outcome.as_ref().err().cloned();
                let reply = Box::new(move |flushed: Result<(), StoreError>| {
                    // Whoever asked may have stopped waiting.
                    let _ = reply.send(outcome.and_then(|value| flushed.map(|()| value)));
                    drop(permit);
                });
                (error, reply)
            }),
        };
        shared
            .jobs
            .send(job)
            .map_err(|_| self.thread_gone_error(effect))?;
        tokio::select! {
            biased;
            outcome = reply_rx => outcome.unwrap_or_else(|_| Err(self.thread_gone_error(effect))),
            () = unavailable() => Err(self.unavailable_error()),
        }
    }

    /// The same for those who only read, outside of this crate.
    fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(CallContext<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Reply<'_, T> {
        Box::pin(self.call(CallKind::Read, work))
    }

    /// The same for those who change something, unless that is refused before it is queued.
    fn write<T: Send + 'static>(
        &self,
        checked: Result<(), StoreError>,
        effect: CallKind,
        work: impl FnOnce(CallContext<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Reply<'_, T> {
        Box::pin(async move {
            checked?;
            self.call(effect, work).await
        })
    }

    /// Why nobody waits for the thread.
    fn unavailable_error(&self) -> StoreError {
        let failed = self.shared.health.check().err();
        failed.unwrap_or(StoreError::Stalled)
    }

    /// Why there is no thread to answer.
    fn thread_gone_error(&self, effect: CallKind) -> StoreError {
        let closed = self.shared.permits.is_closed() && effect != CallKind::Close;
        let failed = self.shared.health.check().err();
        failed.unwrap_or_else(|| match closed {
            true => StoreError::Closed,
            false => StoreError::failed(THREAD_PANICKED),
        })
    }
}
