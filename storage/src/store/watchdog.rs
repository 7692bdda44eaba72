//! The watchdog thread, which samples the heartbeats and probes the disk during a fault.
//!
//! The watchdog fails waiting calls within seconds of a stall, and signals when only a restart
//! helps. It is a plain thread because a tokio timer would tie the store to one runtime, and would
//! fire immediately in tests that pause the clock.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};

use tokio::sync::watch;

use super::{
    diagnosis::{Diagnosis, ProbeResult, StallDiagnoser},
    disk_probe::DiskProbe,
};
use crate::health::{StorageFault, StorageHealth, WATCHDOG_INTERVAL};

/// Number of watchdog checks (one minute) after which an unchanged fault is logged again.
const CHECKS_BETWEEN_REPEATED_LOGS: u32 = 120;

/// The status that the watchdog publishes.
#[derive(Clone, PartialEq, Eq)]
struct WatchdogStatus {
    diagnosis: Diagnosis,
    /// Whether the storage thread is running, so that calls that do not wait for the disk complete.
    can_serve_reads: bool,
}

/// Receives the watchdog's status.
pub(crate) struct WatchdogHandle(watch::Receiver<WatchdogStatus>);

impl WatchdogHandle {
    /// Returns the diagnosis of the last check.
    pub(crate) fn diagnosis(&self) -> Diagnosis {
        self.0.borrow().diagnosis.clone()
    }

    /// Waits until any part of the store stops working. Cancel-safe.
    pub(crate) async fn wait_until_unhealthy(&self) {
        self.wait_until(|status| status.diagnosis != Diagnosis::Healthy)
            .await;
    }

    /// Waits until the store completes no calls at all. Cancel-safe.
    pub(crate) async fn wait_until_unresponsive(&self) {
        self.wait_until(|status| !status.can_serve_reads).await;
    }

    /// Waits until only a restart helps. Cancel-safe.
    pub(crate) async fn wait_until_restart_needed(&self) {
        self.wait_until(|status| status.diagnosis == Diagnosis::NeedsRestart)
            .await;
    }

    async fn wait_until(&self, predicate: impl FnMut(&WatchdogStatus) -> bool) {
        let mut status = self.0.clone();
        if status.wait_for(predicate).await.is_err() {
            std::future::pending().await
        }
    }
}

/// Guard that the storage thread holds. Dropping it stops the watchdog.
pub(crate) struct WatchdogGuard(#[expect(dead_code, reason = "held for its drop")] Sender<()>);

/// Spawns the watchdog thread.
pub(crate) fn start(
    health: Arc<StorageHealth>,
    disk_probe: DiskProbe,
) -> std::io::Result<(WatchdogHandle, WatchdogGuard)> {
    let (status_tx, status_rx) = watch::channel(WatchdogStatus {
        diagnosis: Diagnosis::Healthy,
        can_serve_reads: true,
    });
    let (guard, gone) = channel::<()>();
    let mut watchdog = Watchdog {
        health,
        disk_probe,
        diagnoser: StallDiagnoser::default(),
        status_tx,
        checks_since_last_log: 0,
    };
    std::thread::Builder::new()
        .name("tidings-store-watch".to_owned())
        .spawn(move || {
            while gone.recv_timeout(WATCHDOG_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                watchdog.check_health();
            }
            // The storage thread may have been stalled until it exited.
            watchdog.check_health();
            // A failed store may have lost its thread, but its status must still be published.
            while watchdog.health.failure_reason().is_some() && !watchdog.status_tx.is_closed() {
                std::thread::sleep(WATCHDOG_INTERVAL);
                watchdog.check_health();
            }
        })?;
    Ok((WatchdogHandle(status_rx), WatchdogGuard(guard)))
}

struct Watchdog {
    health: Arc<StorageHealth>,
    disk_probe: DiskProbe,
    diagnoser: StallDiagnoser,
    status_tx: watch::Sender<WatchdogStatus>,
    checks_since_last_log: u32,
}

impl Watchdog {
    fn check_health(&mut self) {
        self.health.sample_heartbeats();
        let fault = self.health.current_fault();
        let can_serve_reads = matches!(fault, None | Some(StorageFault::WriterStalled(_)));
        let disk = match fault {
            Some(_) => self.disk_probe.poll(),
            None => {
                self.disk_probe.cancel();
                ProbeResult::Pending
            }
        };
        let diagnosis = self.diagnoser.diagnose(fault, disk);
        let has_changed = self.status_tx.borrow().diagnosis != diagnosis;
        self.checks_since_last_log += 1;
        if has_changed
            || (self.checks_since_last_log >= CHECKS_BETWEEN_REPEATED_LOGS
                && diagnosis != Diagnosis::Healthy)
        {
            self.checks_since_last_log = 0;
            log_diagnosis(&diagnosis, fault, can_serve_reads);
        }
        let now = WatchdogStatus {
            diagnosis,
            can_serve_reads,
        };
        self.status_tx.send_if_modified(|status| {
            let is_new = *status != now;
            *status = now;
            is_new
        });
    }
}

fn log_diagnosis(diagnosis: &Diagnosis, fault: Option<StorageFault<'_>>, serves_reads: bool) {
    match diagnosis {
        Diagnosis::Healthy => tracing::info!("storage has recovered"),
        // The failure was already logged when it happened.
        Diagnosis::Undetermined if matches!(fault, Some(StorageFault::Failed(_))) => {}
        Diagnosis::Undetermined if serves_reads => tracing::error!(
            "storage cannot write; durable writes are rejected until it can, and reads are still \
             served"
        ),
        Diagnosis::Undetermined => {
            tracing::error!("storage is stuck; calls are rejected until it recovers")
        }
        Diagnosis::DiskFault(why) => tracing::error!(
            "storage is not working and its disk {why}; a restart would not help, so the node \
             keeps running"
        ),
        Diagnosis::NeedsRestart => {
            tracing::error!("storage is not working although its disk is; only a restart helps");
        }
    }
}
