//! Handles Ctrl-C and SIGTERM during validation, so that trial orders are cleaned up before exit.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tokio::signal::unix::{SignalKind, signal};

/// Exit code after a second signal: the conventional one for SIGINT.
const INTERRUPTED_EXIT_CODE: i32 = 130;

/// Flag that is set when a stop signal arrives.
#[derive(Clone, Debug, Default)]
pub(super) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// Installs the signal handlers.
    pub(super) fn install_handlers() -> std::io::Result<Self> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let stop = Self::default();
        let flag = stop.clone();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if flag.0.swap(true, Relaxed) {
                    std::process::exit(INTERRUPTED_EXIT_CODE);
                }
                outln!(
                    "stopping: cleaning up trial orders; interrupt again to exit without cleanup"
                );
            }
        });
        Ok(stop)
    }

    pub(super) fn is_stop_requested(&self) -> bool {
        self.0.load(Relaxed)
    }
}
