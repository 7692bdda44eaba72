//! SIGTERM and SIGINT, which request a graceful stop, and force the exit if they are repeated.

use std::{
    io,
    time::{Duration, Instant},
};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Time after the first signal in which further ones belong to the same stop. A process gets two if
/// its whole group is signalled, and its parent also forwards the signal.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(1500);

/// Listeners for SIGTERM and SIGINT.
pub struct StopSignals {
    sigterm: Signal,
    sigint: Signal,
    received: ReceivedSignals,
}

/// PURE: the signals so far, which decide the meaning of the next one.
#[derive(Default)]
struct ReceivedSignals {
    first_at: Option<Instant>,
    has_sigint: bool,
}

impl StopSignals {
    /// Installs the handlers. From then on, neither signal ends the process by itself.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            sigterm: signal(SignalKind::terminate())?,
            sigint: signal(SignalKind::interrupt())?,
            received: ReceivedSignals::default(),
        })
    }

    /// Waits for a signal. Cancel-safe.
    pub async fn wait_for_stop(&mut self) {
        self.receive().await;
    }

    /// Waits for a second SIGINT, or for any signal well after the first. Cancel-safe.
    pub async fn wait_for_forced_exit(&mut self) {
        while !self.receive().await {}
    }

    /// Waits for a signal, and returns whether it forces the exit.
    async fn receive(&mut self) -> bool {
        // Both branches are cancel-safe.
        let kind = tokio::select! {
            _ = self.sigterm.recv() => SignalKind::terminate(),
            _ = self.sigint.recv() => SignalKind::interrupt(),
        };
        self.received.record(kind, Instant::now())
    }
}

impl ReceivedSignals {
    /// Records a signal, and returns whether it forces the exit.
    fn record(&mut self, kind: SignalKind, now: Instant) -> bool {
        let first_at = *self.first_at.get_or_insert(now);
        let is_sigint = kind == SignalKind::interrupt();
        let is_second_sigint = is_sigint && self.has_sigint;
        self.has_sigint |= is_sigint;
        is_second_sigint || now - first_at >= DUPLICATE_WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: SignalKind = SignalKind::terminate();
    const INT: SignalKind = SignalKind::interrupt();

    /// Returns the index of the signal that forces the exit. Times are in milliseconds.
    fn find_forcing(signals: &[(SignalKind, u64)]) -> Option<usize> {
        let (mut received, start) = (ReceivedSignals::default(), Instant::now());
        let mut signals = signals.iter();
        signals.position(|&(kind, ms)| received.record(kind, start + Duration::from_millis(ms)))
    }

    #[test]
    fn only_a_late_signal_is_a_second_stop() {
        for (first, second) in [(TERM, TERM), (TERM, INT), (INT, TERM)] {
            assert_eq!(find_forcing(&[(first, 9000), (second, 10_499)]), None);
            assert_eq!(find_forcing(&[(first, 9000), (second, 10_500)]), Some(1));
        }
    }

    #[test]
    fn duplicates_do_not_extend_the_window() {
        assert_eq!(
            find_forcing(&[(TERM, 0), (TERM, 1000), (TERM, 2000)]),
            Some(2)
        );
    }

    #[test]
    fn second_ctrl_c_forces_the_exit_at_once() {
        assert_eq!(find_forcing(&[(INT, 0), (INT, 200)]), Some(1));
        assert_eq!(find_forcing(&[(INT, 0), (TERM, 1), (INT, 200)]), Some(2));
    }
}
