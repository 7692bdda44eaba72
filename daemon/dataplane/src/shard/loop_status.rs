//! The status of a shard's event loop, for code that runs outside a turn and may have to wake it.

use std::{sync::Arc, time::Instant};

use tokio::sync::Notify;

/// Tracks what the event loop is doing, and wakes it.
pub(crate) struct EventLoopStatus {
    wake: Arc<Notify>,
    /// Whether `ShardState::run_step_and_flush` is running, which flushes its own output.
    is_running_step: bool,
    /// Whether the loop has dequeued commands that it has not run yet.
    has_dequeued_commands: bool,
    /// The time at which the loop wakes by itself.
    sleeps_until: Instant,
}

impl EventLoopStatus {
    pub(crate) fn new(wake: Arc<Notify>) -> Self {
        Self {
            wake,
            is_running_step: false,
            has_dequeued_commands: false,
            sleeps_until: Instant::now(),
        }
    }

    /// Wakes the loop.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Wakes the loop, unless a step is running, which checks for remaining work when it ends.
    pub(crate) fn wake_unless_running_step(&self) {
        if !self.is_running_step {
            self.wake();
        }
    }

    pub(crate) fn set_running_step(&mut self, in_step: bool) {
        self.is_running_step = in_step;
    }

    /// Records that the loop is about to sleep until `deadline`.
    pub(crate) fn record_sleep_until(&mut self, deadline: Instant) {
        self.sleeps_until = deadline;
        // A task that panicked inside a step may have left this set.
        self.is_running_step = false;
    }

    /// Returns whether the loop would sleep through `deadline`.
    pub(crate) fn would_sleep_past(&self, deadline: Instant) -> bool {
        deadline < self.sleeps_until
    }

    /// Returns whether the loop has dequeued commands that it has not run yet.
    pub(crate) fn has_dequeued_commands(&self) -> bool {
        self.has_dequeued_commands
    }

    pub(crate) fn set_has_dequeued_commands(&mut self, holds_commands: bool) {
        self.has_dequeued_commands = holds_commands;
    }
}
