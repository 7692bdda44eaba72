//! Rule *send-window*: limits the requests in flight to what their route has recently carried.
//!
//! By Little's law, a window of the bytes that were answered in the last `TARGET_LATENCY_MS` keeps
//! the latency near that target. Below it, the window doubles with each round trip.

use crate::slots::NodeId;

/// Twice the duration of a commit on the slowest supported network.
const TARGET_LATENCY_MS: u64 = 400;
/// Size of the window after a quiet period.
const MIN_WINDOW_BYTES: usize = 16 << 10;

/// Ratio of a read's limit to its estimate on a route without responses yet. Limited reads then
/// risk as many bytes as the four full chunks that such a route allows.
const INITIAL_READ_DIVISOR: usize = 256;
/// Time without a response from which a route is taken to have failed, rather than to be busy.
const STALL_THRESHOLD_MS: u64 = 700;

/// The nodes that a request needs. A failed node fills only the windows of its own routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub(super) owner: NodeId,
    /// `None` for a read.
    pub(super) follower: Option<NodeId>,
}

/// The requests in flight on one route.
#[derive(Clone, Debug, Default)]
pub(super) struct SendWindow {
    in_flight_bytes: usize,
    /// Exponentially decaying sum of the answered bytes.
    recent_bytes: usize,
    progress_at_ms: u64,
    /// Moving average of the size of a read's response.
    read_bytes: Option<usize>,
}

impl SendWindow {
    /// Returns whether one more request may be sent, if the window were `extra_bytes` larger.
    pub(super) fn has_room(&self, extra_bytes: usize) -> bool {
        self.in_flight_bytes < MIN_WINDOW_BYTES + self.recent_bytes + extra_bytes
    }

    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        self.in_flight_bytes > 0 && now_ms >= self.progress_at_ms + STALL_THRESHOLD_MS
    }

    pub(super) fn is_unused(&self) -> bool {
        self.in_flight_bytes == 0 && self.recent_bytes == 0
    }

    /// Estimates the response to a read that is limited to `max_bytes`, or else to a full chunk.
    pub(super) fn expected_read_bytes(&self, max_bytes: Option<u32>) -> usize {
        match (self.read_bytes, max_bytes) {
            (Some(mean), Some(max)) => mean.min(max as usize),
            (Some(mean), None) => mean,
            (None, Some(max)) => max as usize / INITIAL_READ_DIVISOR,
            (None, None) => MIN_WINDOW_BYTES / 4,
        }
    }

    pub(super) fn charge(&mut self, bytes: usize, now_ms: u64) {
        if self.in_flight_bytes == 0 {
            self.progress_at_ms = now_ms;
        }
        self.in_flight_bytes += bytes;
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.in_flight_bytes -= bytes;
    }

    /// Grows the window by an answered request, and by the entries that it has read.
    pub(super) fn on_answered(&mut self, bytes: usize, read_bytes: Option<usize>, now_ms: u64) {
        self.recent_bytes += bytes + read_bytes.unwrap_or(0);
        self.progress_at_ms = now_ms;
        if let Some(latest) = read_bytes {
            self.read_bytes = Some(
                self.read_bytes
                    .map_or(latest, |mean| (3 * mean + latest) / 4),
            );
        }
    }

    pub(super) fn decay(&mut self, elapsed_ms: u64) {
        let remaining_ms = TARGET_LATENCY_MS.saturating_sub(elapsed_ms);
        self.recent_bytes = (self.recent_bytes as u64 * remaining_ms / TARGET_LATENCY_MS) as usize;
    }
}
