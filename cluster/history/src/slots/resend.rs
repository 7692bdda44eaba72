//! Rules *resend* and *progress*: when an unanswered message is sent again, and when a peer has
//! taken too long. Time in a link's queue counts for neither, or a backlog would feed itself.

use std::collections::BTreeMap;

use tidings_cluster::extension::Priority;

use super::NodeId;
use super::context::NodeContext;
use super::rules::Rule;

/// Time without a response after which the peer is pinged, to find out whether a message was lost.
const LOSS_CHECK_DELAY_MS: u64 = 250;
/// Number of resends after which the delays stop doubling.
const MAX_BACKOFF_DOUBLINGS: u32 = 2;
/// Time for which a live peer may send nothing, in addition to `SILENCE_ROUND_TRIPS`.
const SILENCE_TIMEOUT_MS: u64 = 3000;
const SILENCE_ROUND_TRIPS: u64 = 4;
/// Time after which a wait fails even though the peer is working through its backlog.
const MAX_LAG_MS: u64 = 15_000;
/// Time for which a response may wait for a slow disk. Its write can queue behind another.
const SLOW_DISK_TIMEOUT_MS: u64 = 15_000;

/// What the sender of a message waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Awaited {
    /// A response that needs at most a write at the peer.
    Response,
    /// A response that needs a round trip from the peer to its follower.
    Commit,
    /// A response on the bulk stream.
    BulkResponse,
}

/// Decides when one message is resent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResendTimer {
    sent_at_ms: u64,
    resend_count: u32,
}

impl ResendTimer {
    /// Returns the timer of a message that is being sent, or of an exchange that has made progress.
    pub(super) fn start(context: &NodeContext) -> Self {
        Self {
            sent_at_ms: context.now.monotonic_ms,
            resend_count: 0,
        }
    }

    /// Starts the wait over and keeps the backoff.
    pub(super) fn restart(&mut self, context: &NodeContext) {
        self.sent_at_ms = context.now.monotonic_ms;
    }

    pub(super) fn resend_count(self) -> u32 {
        self.resend_count
    }

    /// Returns whether to resend the message now: it may be lost, or the peer has left it
    /// unanswered. If so, the timer restarts with a longer delay.
    pub(super) fn poll(
        &mut self,
        peer: NodeId,
        awaited: Awaited,
        context: &mut NodeContext,
    ) -> bool {
        let now_ms = context.now.monotonic_ms;
        let after = |delay_ms: u64| {
            self.sent_at_ms + (delay_ms << self.resend_count.min(MAX_BACKOFF_DOUBLINGS))
        };
        if now_ms < after(LOSS_CHECK_DELAY_MS) {
            return false;
        }
        let (priority, response_time_ms) = match awaited {
            Awaited::Response => (Priority::Normal, 500),
            Awaited::Commit => (Priority::Normal, 1500),
            Awaited::BulkResponse => (Priority::Bulk, 1000),
        };
        let is_due = match context.tracked_link(peer) {
            Some(link) => {
                let stream = &mut link.streams[priority as usize];
                stream.needs_ping = true;
                self.sent_at_ms < stream.lost_before_ms
                    || stream.delivered_until_ms >= after(response_time_ms)
            }
            // Neither this node nor a peer that seems dead is pinged.
            None => now_ms >= after(response_time_ms / 2),
        };
        if is_due {
            (self.sent_at_ms, self.resend_count) = (now_ms, self.resend_count.saturating_add(1));
        }
        is_due
    }
}

/// The timers of a request that may go to several nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct ResendTimers(BTreeMap<NodeId, ResendTimer>);

impl ResendTimers {
    /// Lets the next request to `peer` leave at once.
    pub(super) fn on_answered(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    /// Returns whether to send the request to `peer` now, for the first time or again.
    pub(super) fn poll(&mut self, peer: NodeId, context: &mut NodeContext) -> bool {
        match self.0.get_mut(&peer) {
            Some(timer) => timer.poll(peer, Awaited::Response, context),
            None => self.0.insert(peer, ResendTimer::start(context)).is_none(),
        }
    }
}

impl NodeContext {
    /// Returns whether to stop waiting for what a peer was asked at `since_ms`: it has had the
    /// request for `timeout_ms`, or it is silent, or it keeps lagging.
    pub(super) fn has_timed_out(&mut self, peer: NodeId, since_ms: u64, timeout_ms: u64) -> bool {
        let now_ms = self.now.monotonic_ms;
        now_ms >= since_ms + timeout_ms
            && self.tracked_link(peer).is_none_or(|link| {
                let stream = &mut link.streams[Priority::Normal as usize];
                stream.needs_ping = true;
                let silence_ms = now_ms.saturating_sub(stream.progress_at_ms.max(since_ms));
                stream.delivered_until_ms >= since_ms + timeout_ms
                    || silence_ms >= SILENCE_TIMEOUT_MS + SILENCE_ROUND_TRIPS * link.round_trip_ms
                    || now_ms >= since_ms + MAX_LAG_MS
            })
    }

    /// Returns whether a node may still be syncing what it was asked to store at `since_ms`. A peer
    /// that answers pings is probably waiting for its disk, and a retry would only add a write.
    pub(super) fn may_await_disk(&mut self, node: NodeId, since_ms: u64) -> bool {
        let now_ms = self.now.monotonic_ms;
        let is_responsive = node == self.node_id
            || self.tracked_link(node).is_some_and(|link| {
                let stream = &mut link.streams[Priority::Normal as usize];
                stream.needs_ping = true;
                stream.delivered_until_ms > since_ms
                    && now_ms < stream.progress_at_ms + SILENCE_TIMEOUT_MS
            });
        is_responsive
            && now_ms < since_ms + SLOW_DISK_TIMEOUT_MS
            && self.enabled_rules.is_enabled(Rule::AwaitSlowDisks)
    }

    /// Returns whether `timeout_ms` has passed, and [has run out](Self::has_timed_out) for all of
    /// `peers`.
    pub(super) fn have_all_timed_out(
        &mut self,
        peers: &[NodeId],
        since_ms: u64,
        timeout_ms: u64,
    ) -> bool {
        self.now.monotonic_ms >= since_ms + timeout_ms
            && peers
                .iter()
                .all(|peer| self.has_timed_out(*peer, since_ms, timeout_ms))
    }
}
