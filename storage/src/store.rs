//! The handle to an open store, and how a call reaches the storage thread and comes back.

mod calls;
mod disk_probe;
mod session_calls;
mod session_cache;
pub(crate) mod replication;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod thread;
mod diagnosis;
mod watchdog;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};

use tokio::sync::{Semaphore, oneshot};

use crate::{
    BoxFuture,
    embedded::{
        sessions::{self, Session},
        mongo_sessions::SharedSession,
    },
    error::{OpenError, StoreError, guarded},
    open::{self, OpenReport, StoreConfig},
    health::{Pulse, Trouble},
};
use disk_probe::Disk;
use session_cache::Recent;
use thread::{Effect, Job, OpenFiles};
use diagnosis::Verdict;
use watchdog::Alarm;

/// Most calls under way at once, and as many that wait for the disk. A further call waits for one of its kind to
/// be answered.
const QUEUE: usize = 1024;

/// Why nothing works after the storage thread panicked outside of a call.
const ENDED: &str = "the storage thread panicked";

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
    room: Arc<Semaphore>,
    /// Of calls that wait until something is kept, so that others get by if the disk is slow.
    room_to_wait: Arc<Semaphore>,
    pulse: Arc<Pulse>,
    /// Sessions that need no call.
    recent: Arc<Recent<Session>>,
    /// The same of MongoDB's.
    recent_shared: Arc<Recent<SharedSession>>,
    /// Rings when the thread does not work, so that nobody waits for it without end.
    alarm: Alarm,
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
    Stuck(String),
    /// It does not, and will not until the process is started again; says why.
    Failed(String),
}

/// What the store has done and has before it, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Calls that reached the storage thread.
    pub calls: u64,
    /// Flushes; calls that must last share them.
    pub flushes: u64,
    /// Calls under way now.
    pub under_way: usize,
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
            what: "start a thread for",
            path,
            source,
        })?;
        Ok((store, report))
    }

    fn start(opened: open::Opened) -> std::io::Result<Store> {
        let pulse = opened.trees.pulse.clone();
        let recent = Arc::new(Recent::of(sessions::lasting(&opened.trees)));
        let (jobs, queue) = channel();
        let disk = Disk::new(opened.files.root.clone(), pulse.space().1);
        let (alarm, ringer) = watchdog::start(pulse.clone(), disk)?;
        let thread = Builder::new()
            .name("tidings-store".to_owned())
            .spawn(move || {
                let _ringer = ringer;
                let pulse = opened.trees.pulse.clone();
                if catch_unwind(AssertUnwindSafe(|| thread::run(opened, &queue))).is_err() {
                    pulse.fail(ENDED);
                }
            })?;
        let room = || Arc::new(Semaphore::new(QUEUE));
        let thread = Mutex::new(Some(thread));
        Ok(Store {
            shared: Arc::new(Shared {
                jobs,
                room: room(),
                room_to_wait: room(),
                pulse,
                recent,
                recent_shared: Arc::default(),
                alarm,
                thread,
            }),
        })
    }

    /// How the store does, from what is known without asking it.
    pub fn health(&self) -> Health {
        let pulse = &self.shared.pulse;
        let verdict = self.shared.alarm.verdict();
        let is_lost = verdict == Verdict::Lost;
        let cause = match verdict {
            Verdict::Well | Verdict::Silent => String::new(),
            Verdict::Disk(why) => format!("; its disk {why}, so a restart would not help"),
            Verdict::Lost => "; its disk works, so only a restart helps".to_owned(),
        };
        match pulse.trouble() {
            None => {}
            Some(Trouble::Failed(reason)) => {
                return Health::Failed(format!("storage failed: {reason}{cause}"));
            }
            Some(Trouble::Writer(still)) if !is_lost => {
                let still = still.as_secs();
                let why =
                    format!("storage has not written for {still} s: what must be kept is refused");
                return Health::Degraded(why + &cause);
            }
            Some(Trouble::Thread(still) | Trouble::Writer(still)) => {
                let still = still.as_secs();
                return Health::Stuck(format!("storage has not moved for {still} s{cause}"));
            }
        }
        let (free, needed) = pulse.space();
        if free < needed {
            return Health::Degraded(format!(
                "disk nearly full: {free} bytes free, writes are refused below {needed}"
            ));
        }
        Health::Ok
    }

    /// Returns when the store does not work: it failed, or has not moved for seconds. Calls that must last are
    /// refused then, and most often all. Cancel-safe.
    pub async fn silent(&self) {
        self.shared.alarm.ringing().await;
    }

    /// Returns when the store does not work though its disk does, so that only a restart of the
    /// process helps. Cancel-safe.
    pub async fn lost(&self) {
        self.shared.alarm.lost().await;
    }

    /// What the store has done, from what is known without asking it.
    pub fn stats(&self) -> Stats {
        let (calls, flushes) = self.shared.pulse.counts();
        let rooms = [&self.shared.room, &self.shared.room_to_wait];
        let under_way = rooms.map(|room| QUEUE - room.available_permits());
        Stats {
            calls,
            flushes,
            under_way: under_way.iter().sum(),
            free_bytes: self.shared.pulse.space().0,
        }
    }

    /// Flushes, marks the stop as clean, ends the thread and frees the lock. Calls made after it,
    /// on any clone, get [`StoreError::Closed`]; so does a second close. One that does not work is
    /// not waited for.
    pub async fn close(&self) -> Result<(), StoreError> {
        self.call(Effect::Close, |_| Ok(())).await?;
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
        effect: Effect,
        work: impl FnOnce(OpenFiles<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = &self.shared;
        // Who waits for the disk is told when it does not go on; nobody else is bothered.
        let silence = async || match effect.waits() {
            true => shared.alarm.ringing().await,
            false => shared.alarm.mute().await,
        };
        let room = match effect.waits() {
            true => &shared.room_to_wait,
            false => &shared.room,
        };
        let admitted = room.clone().acquire_owned();
        let room = match effect {
            // What ends a session counts from now on, also while that cannot be kept.
            Effect::Remove { .. } => tokio::select! {
                biased;
                room = admitted => room,
                () = silence() => return Err(self.silence()),
            },
            _ => tokio::select! {
                biased;
                () = silence() => return Err(self.silence()),
                room = admitted => room,
            },
        };
        let room = room.map_err(|_| StoreError::Closed)?;
        if effect == Effect::Close {
            shared.room.close();
            shared.room_to_wait.close();
        }
        let (answer, answered) = oneshot::channel();
        let job = Job {
            effect,
            work: Box::new(move |ground| {
                let outcome = ground.and_then(|ground| guarded(|| work(ground)));
                let error = outcome.as_ref().err().cloned();
                let answer = Box::new(move |flushed: Result<(), StoreError>| {
                    // Whoever asked may have stopped waiting.
                    let _ = answer.send(outcome.and_then(|value| flushed.map(|()| value)));
                    drop(room);
                });
                (error, answer)
            }),
        };
        shared.jobs.send(job).map_err(|_| self.gone(effect))?;
        tokio::select! {
            biased;
            outcome = answered => outcome.unwrap_or_else(|_| Err(self.gone(effect))),
            () = silence() => Err(self.silence()),
        }
    }

    /// The same for those who only read, outside of this crate.
    fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(OpenFiles<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Reply<'_, T> {
        Box::pin(self.call(Effect::Read, work))
    }

    /// The same for those who change something, unless that is refused before it is queued.
    fn change<T: Send + 'static>(
        &self,
        checked: Result<(), StoreError>,
        effect: Effect,
        work: impl FnOnce(OpenFiles<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Reply<'_, T> {
        Box::pin(async move {
            checked?;
            self.call(effect, work).await
        })
    }

    /// Why nobody waits for the thread.
    fn silence(&self) -> StoreError {
        let failed = self.shared.pulse.check().err();
        failed.unwrap_or(StoreError::Stuck)
    }

    /// Why there is no thread to answer.
    fn gone(&self, effect: Effect) -> StoreError {
        let closed = self.shared.room.is_closed() && effect != Effect::Close;
        let failed = self.shared.pulse.check().err();
        failed.unwrap_or_else(|| match closed {
            true => StoreError::Closed,
            false => StoreError::failed(ENDED),
        })
    }
}
