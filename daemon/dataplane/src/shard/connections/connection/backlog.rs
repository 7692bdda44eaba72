//! A backlog: output beyond `limits.outbox`, which a client may have as long as it keeps reading.

use std::time::{Duration, Instant};

use tidings_common::rejection_log::{Cause, log_rejection};

use super::Connection;
use crate::{
    connection_options::ConnectionOptions,
    shard::{
        connections::{ConnectionTable, pace::ReadPace},
        keys::ConnectionKey,
        metrics::LocalCounters,
    },
    transport::ping_spacing::MAX_PING_GAP,
};

/// Time without progress after which a client with a backlog is a slow reader. Longer than the gap
/// between a healthy client's polls.
const SLOW_READER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without progress after which further progress is due to the client, and not to buffers
/// that are still filling.
const MIN_STEP_GAP: Duration = Duration::from_secs(2);

/// Limits on the bytes queued for one client.
#[derive(Clone, Copy)]
pub(crate) struct OutboxLimits {
    /// Bytes that may stay queued indefinitely; 0 for no limit.
    pub(super) soft_bytes: usize,
    /// Bytes that may be queued as long as the client keeps reading.
    pub(super) hard_bytes: usize,
}

/// The reason why output could not be queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueError {
    /// The transport is broken.
    StreamFailed,
    /// The client is beyond the hard limit.
    BacklogExceeded,
}

impl OutboxLimits {
    pub(crate) fn new(soft_bytes: usize, hard_bytes: usize) -> Self {
        Self {
            soft_bytes,
            hard_bytes,
        }
    }

    /// Returns the limits for a connection, whose options may allow a larger backlog.
    pub(crate) fn raised_for(self, options: &ConnectionOptions) -> Self {
        Self {
            hard_bytes: self.hard_bytes.max(options.min_backlog_bytes),
            ..self
        }
    }

    /// Returns whether `bytes` of output may be held back for a socket's CONNECT or snapshot.
    pub(crate) fn allows_held_bytes(self, bytes: usize) -> bool {
        bytes <= self.hard_bytes
    }
}

impl Connection {
    /// Returns whether the client has to keep reading in order to stay connected.
    pub(crate) fn has_backlog(&self) -> bool {
        self.slow_reader_deadline.is_some()
    }

    /// Returns whether the client has had a backlog for too long without progress.
    pub(crate) fn is_slow_reader(&self, now: Instant) -> bool {
        let grace = match self.pace.reads_in_steps {
            true => MAX_PING_GAP,
            false => Duration::ZERO,
        };
        let download = self.transport.download_deadline();
        self.slow_reader_deadline
            .is_some_and(|at| at + grace <= now)
            && download.is_none_or(|at| at + SLOW_READER_TIMEOUT <= now)
    }

    /// Starts the slow-reader timer if a backlog has just begun.
    pub(super) fn watch_backlog(&mut self, soft_limit: usize) {
        if !self.has_backlog() && self.outbox.exceeds(soft_limit) {
            self.slow_reader_deadline = Some(Instant::now() + SLOW_READER_TIMEOUT);
        }
    }

    /// Restarts or clears the slow-reader timer after the client has read something.
    /// `poll_response_bytes` is the size of the response that it is about to download, if any.
    pub(super) fn record_read_progress(&mut self, soft_limit: usize, poll_response_bytes: usize) {
        let Some(previous) = self.slow_reader_deadline else {
            return;
        };
        let deadline = Instant::now() + SLOW_READER_TIMEOUT;
        self.pace.reads_in_steps |= deadline >= previous + MIN_STEP_GAP;
        let remains = self.outbox.exceeds(soft_limit) || poll_response_bytes > soft_limit;
        self.slow_reader_deadline = remains.then_some(deadline);
    }

    /// Writes to a stream outside a flush, even if it is not reported as writable. The kernel
    /// reports that only when a third of its buffer is free, which hides a slow client's progress.
    pub(crate) fn write_outbox_now(&mut self, soft_limit: usize) -> Result<(), QueueError> {
        let sent = self.outbox.sent_bytes();
        let is_alive = self.transport.write_now(&mut self.outbox);
        if self.outbox.sent_bytes() > sent {
            self.record_read_progress(soft_limit, 0);
        }
        is_alive.then_some(()).ok_or(QueueError::StreamFailed)
    }

    pub(crate) fn pace(&self) -> ReadPace {
        self.pace
    }

    /// Returns whether the client's progress must be checked periodically.
    pub(crate) fn needs_sweep(&self) -> bool {
        self.pace.is_behind() || self.has_backlog()
    }

    /// Records a sweep, and updates the shard's count of lagging clients.
    pub(crate) fn on_sweep(&mut self, lagging_count: &mut usize) {
        self.pace.on_sweep(lagging_count);
    }

    /// Counts and logs a client that is closed for exceeding `limits.outbox`.
    pub(crate) fn record_slow_reader(&self, counters: &mut LocalCounters) {
        counters.slow_readers_closed += 1;
        log_rejection(Cause::SlowReader, || self.handshake.ip.to_string());
    }

    /// Makes closing free the output of a client that does not read, in the kernel too.
    pub(crate) fn reset_on_close_if_blocked(&mut self) {
        self.transport.reset_on_close_if_blocked();
    }
}

impl ConnectionTable {
    /// Counts a pong as progress, if it answers a ping within the output.
    pub(crate) fn record_pong(&mut self, key: ConnectionKey) {
        let soft_limit = self.outbox_limits.soft_bytes;
        if let Some(connection) = self.get_mut(key)
            && let Some(spacing) = connection.transport.ping_spacing_mut()
            && spacing.on_pong(Instant::now())
        {
            connection.pace.reads_in_steps = true;
            connection.record_read_progress(soft_limit, 0);
        }
    }
}
