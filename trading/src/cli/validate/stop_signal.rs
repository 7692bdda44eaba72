//! Ctrl-C and SIGTERM during a validation: what was begun is taken back first.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tokio::signal::unix::{SignalKind, signal};

/// Who ends at once, by a second signal, does so as if it had been the first.
const EXIT_INTERRUPTED: i32 = 130;

/// Whether somebody wants the work to stop.
#[derive(Clone, Debug, Default)]
pub(super) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// Takes in signals from now on.
    pub(super) fn install() -> Result<Self, String> {
        let failed = |error: std::io::Error| error.to_string();
        let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
        let stop = Self::default();
        let flag = stop.clone();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if flag.0.swap(true, Relaxed) {
                    std::process::exit(EXIT_INTERRUPTED);
                }
                outln!("stopping: what was begun is taken back; once more leaves it as it is");
            }
        });
        Ok(stop)
    }

    pub(super) fn is_requested(&self) -> bool {
        self.0.load(Relaxed)
    }
}
