//! The watcher: a thread that looks at the pulse and, when the storage thread does not work, at the
//! disk. It rings, so that every call is answered within seconds, and says when only a restart
//! helps. It is a plain thread because a tokio timer would tie the store to one runtime, and would
//! fire at once where a test pauses the clock.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};

use tokio::sync::watch;

use super::{
    disk_probe::Disk,
    diagnosis::{DiskAnswer, Judge, Verdict},
};
use crate::health::{Pulse, Trouble, WATCH_EVERY};

/// Looks after which the log is told again what has not changed: a minute.
const REMIND_AFTER: u32 = 120;

/// What the watcher makes of the store.
#[derive(Clone, PartialEq, Eq)]
struct Finding {
    verdict: Verdict,
    /// The storage thread moves, so whoever does not wait for the disk is answered.
    answers: bool,
}

/// Tells it.
pub(crate) struct Alarm(watch::Receiver<Finding>);

impl Alarm {
    /// As of the last look.
    pub(crate) fn verdict(&self) -> Verdict {
        self.0.borrow().verdict.clone()
    }

    /// Returns when not all of the store works; never, if it always does. Cancel-safe.
    pub(crate) async fn ringing(&self) {
        self.until(|told| told.verdict != Verdict::Well).await;
    }

    /// Returns when nobody is answered. Cancel-safe.
    pub(crate) async fn mute(&self) {
        self.until(|told| !told.answers).await;
    }

    /// Returns when only a restart helps. Cancel-safe.
    pub(crate) async fn lost(&self) {
        self.until(|told| told.verdict == Verdict::Lost).await;
    }

    async fn until(&self, is_so: impl FnMut(&Finding) -> bool) {
        let mut told = self.0.clone();
        if told.wait_for(is_so).await.is_err() {
            std::future::pending().await
        }
    }
}

/// Held by the storage thread; its drop ends the watcher.
pub(crate) struct Ringer(#[expect(dead_code, reason = "held for its drop")] Sender<()>);

/// Starts the watcher.
pub(crate) fn start(pulse: Arc<Pulse>, disk: Disk) -> std::io::Result<(Alarm, Ringer)> {
    let (told, alarm) = watch::channel(Finding {
        verdict: Verdict::Well,
        answers: true,
    });
    let (ringer, gone) = channel::<()>();
    let mut watcher = Watcher {
        pulse,
        disk,
        judge: Judge::default(),
        told,
        unchanged: 0,
    };
    std::thread::Builder::new()
        .name("tidings-store-watch".to_owned())
        .spawn(move || {
            while gone.recv_timeout(WATCH_EVERY) == Err(RecvTimeoutError::Timeout) {
                watcher.look();
            }
            // It may have been stuck until it ended.
            watcher.look();
            // A store that failed may be without its thread, and still has to be told of.
            while watcher.pulse.failure().is_some() && !watcher.told.is_closed() {
                std::thread::sleep(WATCH_EVERY);
                watcher.look();
            }
        })?;
    Ok((Alarm(alarm), Ringer(ringer)))
}

struct Watcher {
    pulse: Arc<Pulse>,
    disk: Disk,
    judge: Judge,
    told: watch::Sender<Finding>,
    /// Looks since the log was told something.
    unchanged: u32,
}

impl Watcher {
    fn look(&mut self) {
        self.pulse.look();
        let trouble = self.pulse.trouble();
        let answers = matches!(trouble, None | Some(Trouble::Writer(_)));
        let disk = match trouble {
            Some(_) => self.disk.look(),
            None => {
                self.disk.forget();
                DiskAnswer::None
            }
        };
        let verdict = self.judge.look(trouble, disk);
        let has_changed = self.told.borrow().verdict != verdict;
        self.unchanged += 1;
        if has_changed || (self.unchanged >= REMIND_AFTER && verdict != Verdict::Well) {
            self.unchanged = 0;
            tell(&verdict, trouble, answers);
        }
        let now = Finding { verdict, answers };
        self.told.send_if_modified(|told| {
            let is_new = *told != now;
            *told = now;
            is_new
        });
    }
}

fn tell(verdict: &Verdict, trouble: Option<Trouble<'_>>, answers: bool) {
    match verdict {
        Verdict::Well => tracing::info!("storage moves again"),
        // The failure itself was told when it came.
        Verdict::Silent if matches!(trouble, Some(Trouble::Failed(_))) => {}
        Verdict::Silent if answers => tracing::error!(
            "storage cannot write; what must be kept is refused until it can, what is only read is answered"
        ),
        Verdict::Silent => tracing::error!("storage is stuck; calls are refused until it moves"),
        Verdict::Disk(why) => tracing::error!(
            "storage does not work and its disk {why}: a restart would not help, so the node stays"
        ),
        Verdict::Lost => {
            tracing::error!("storage does not work though its disk does: only a restart helps");
        }
    }
}
