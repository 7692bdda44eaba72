//! Handles Ctrl-C and SIGTERM during validation, so that trial orders are cleaned up before exit.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tidings_common::stop_signals::StopSignals;

/// Exit code of a forced exit: the conventional one for SIGINT.
const INTERRUPTED_EXIT_CODE: i32 = 130;

/// Flag that is set when a stop signal arrives.
#[derive(Clone, Debug, Default)]
pub(super) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// Installs the signal handlers.
    pub(super) fn install_handlers() -> std::io::Result<Self> {
        let mut signals = StopSignals::new()?;
        let stop = Self::default();
        let flag = stop.clone();
        tokio::spawn(async move {
            signals.wait_for_stop().await;
            flag.0.store(true, Relaxed);
            outln!("stopping: cleaning up trial orders; interrupt again to exit without cleanup");
            signals.wait_for_forced_exit().await;
            std::process::exit(INTERRUPTED_EXIT_CODE);
        });
        Ok(stop)
    }

    pub(super) fn is_stop_requested(&self) -> bool {
        self.0.load(Relaxed)
    }
}
