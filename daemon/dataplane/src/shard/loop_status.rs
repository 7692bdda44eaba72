//! The status of a shard's event loop, for code that runs outside a turn and may have to wake it.

use std::{sync::Arc, time::Instant};

use tokio::sync::Notify;

/// Tracks what the event loop is doing, and wakes it.
pub(crate) struct LoopStatus {
    wake: Arc<Notify>,
    /// Whether `ShardState::step` is running, which flushes its own output.
    in_step: bool,
    /// Whether the loop has dequeued commands that it has not run yet.
    holds_commands: bool,
    /// Whether the shard's thread is parked, so that another thread may be using its state.
    is_parked: bool,
    /// The time at which the loop wakes by itself.
    sleeps_until: Instant,
}

impl LoopStatus {
    pub(crate) fn new(wake: Arc<Notify>) -> Self {
        Self {
            wake,
            in_step: false,
            holds_commands: false,
            is_parked: false,
            sleeps_until: Instant::now(),
        }
    }

    /// Wakes the loop.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Wakes the loop, unless a step is running, which checks for remaining work when it ends.
    pub(crate) fn wake_unless_in_step(&self) {
        if !self.in_step {
            self.wake();
        }
    }

    pub(crate) fn set_in_step(&mut self, in_step: bool) {
        self.in_step = in_step;
    }

    /// Records that the loop is about to sleep until `deadline`.
    pub(crate) fn begin_sleep(&mut self, deadline: Instant) {
        self.sleeps_until = deadline;
        // A task that panicked inside a step may have left this set.
        self.in_step = false;
    }

    /// Returns whether the loop would sleep through `deadline`.
    pub(crate) fn sleeps_past(&self, deadline: Instant) -> bool {
        deadline < self.sleeps_until
    }

    /// Returns whether the loop has dequeued commands that it has not run yet.
    pub(crate) fn holds_commands(&self) -> bool {
        self.holds_commands
    }

    pub(crate) fn set_holds_commands(&mut self, holds_commands: bool) {
        self.holds_commands = holds_commands;
    }

    /// Returns whether the shard's thread is parked.
    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked
    }

    pub(crate) fn set_parked(&mut self, is_parked: bool) {
        self.is_parked = is_parked;
    }
}
