//! Tracks how far this node's messages have got on the way to each peer.
//!
//! Links are reliable and ordered, so a `Ping` follows all earlier messages, and its `Pong` follows
//! their immediate responses. Once the `Pong` is back, none of them is still on its way. Both sides
//! count their messages, which shows whether any was lost with a link or dropped from a queue.

use tidings_cluster::extension::Priority;

use super::context::NodeContext;
use super::rules::Rule;
use super::{NodeId, SlotMessage};

/// Time without a pong from which a link counts as backlogged.
const BACKLOG_DELAY_MS: u64 = 2000;

/// A ping's content, which the peer sends back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ping {
    /// The sender's monotonic time.
    pub sent_at_ms: u64,
    /// Number of normal messages that the sender has sent to the peer.
    pub sent_count: u64,
    /// Whether the pong must follow the peer's bulk messages.
    pub is_bulk: bool,
}

impl Ping {
    pub(super) fn pong_priority(self) -> Priority {
        if self.is_bulk {
            Priority::Bulk
        } else {
            Priority::Normal
        }
    }
}

/// The state of the links to and from one peer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerLink {
    /// Indexed by [`Priority`].
    pub(super) streams: [StreamProgress; 2],
    /// Time that the last normal ping took, including all queues.
    pub(super) round_trip_ms: u64,
    /// Bytes of feed backlogs that were sent since the last wait for a pong.
    feed_backlog_bytes: usize,
    /// Send time of the ping whose pong further feed backlogs wait for.
    feed_backlog_blocked_at_ms: Option<u64>,
}

/// The progress of the messages of one priority.
#[derive(Clone, Debug, Default)]
pub(super) struct StreamProgress {
    /// Send time of the latest answered ping.
    pub(super) delivered_until_ms: u64,
    /// Time just after the latest ping that revealed a loss.
    pub(super) lost_before_ms: u64,
    /// Time at which anything but a heartbeat or a ping last arrived.
    pub(super) progress_at_ms: u64,
    /// Whether a timer waits for a pong.
    pub(super) needs_ping: bool,
    sent_count: u64,
    received_count: u64,
    /// Numbers of lost outbound and inbound messages. Only changes matter, as a peer may restart.
    lost_counts: (u64, u64),
    /// Whether messages were sent or received since the last ping.
    has_new_traffic: bool,
    pinged_at_ms: u64,
    /// Time since which pings are unanswered.
    unanswered_since_ms: Option<u64>,
}

impl NodeContext {
    /// Returns the link to a peer that is expected to answer pings.
    pub(super) fn tracked_link(&mut self, peer: NodeId) -> Option<&mut PeerLink> {
        let is_tracked = peer != self.node_id
            && self.is_node_alive(peer)
            && self.enabled_rules.is_enabled(Rule::TimersAwaitDelivery);
        is_tracked.then(|| self.peer_links.entry(peer).or_default())
    }

    fn stream_progress(&mut self, peer: NodeId, priority: Priority) -> &mut StreamProgress {
        &mut self.peer_links.entry(peer).or_default().streams[priority as usize]
    }

    pub(super) fn count_sent_message(&mut self, to: NodeId, message: &SlotMessage) {
        if is_counted(message) {
            let stream = self.stream_progress(to, message.priority());
            stream.sent_count += 1;
            stream.has_new_traffic = true;
        }
    }

    pub(super) fn count_received_message(&mut self, from: NodeId, message: &SlotMessage) {
        if is_counted(message) {
            let now_ms = self.now.monotonic_ms;
            let stream = self.stream_progress(from, message.priority());
            stream.received_count += 1;
            (stream.has_new_traffic, stream.progress_at_ms) = (true, now_ms);
        }
    }

    /// Pings the peers for which a timer waits. With `is_heartbeat_due`, also pings those with
    /// recent traffic, so that an old loss is not blamed on a later message.
    pub(super) fn send_pings(&mut self, is_heartbeat_due: bool) {
        let running = &self.cluster_view.boot_number_by_node;
        self.peer_links.retain(|peer, _| running.contains_key(peer));
        for peer in self.peer_links.keys().copied().collect::<Vec<_>>() {
            for priority in Priority::ALL {
                let Some(link) = self.tracked_link(peer) else {
                    continue;
                };
                let stream = &link.streams[priority as usize];
                let is_active = stream.has_new_traffic || stream.unanswered_since_ms.is_some();
                if stream.needs_ping || (is_heartbeat_due && is_active) {
                    self.send_ping(peer, priority);
                }
            }
        }
    }

    fn send_ping(&mut self, peer: NodeId, priority: Priority) {
        let ping = Ping {
            sent_at_ms: self.now.monotonic_ms,
            sent_count: self.stream_progress(peer, Priority::Normal).sent_count,
            is_bulk: priority == Priority::Bulk,
        };
        let stream = self.stream_progress(peer, priority);
        (stream.needs_ping, stream.has_new_traffic) = (false, false);
        stream.pinged_at_ms = ping.sent_at_ms;
        stream.unanswered_since_ms.get_or_insert(ping.sent_at_ms);
        self.send_message(peer, 0, SlotMessage::Ping { ping });
    }

    pub(super) fn on_ping(&mut self, from: NodeId, ping: Ping) {
        let pong = SlotMessage::Pong {
            ping,
            received_count: self.stream_progress(from, Priority::Normal).received_count,
            sent_count: self.stream_progress(from, ping.pong_priority()).sent_count,
        };
        self.send_message(from, 0, pong);
    }

    pub(super) fn on_pong(
        &mut self,
        from: NodeId,
        ping: Ping,
        received_count: u64,
        sent_count: u64,
    ) {
        let (now_ms, sent_at_ms) = (self.now.monotonic_ms, ping.sent_at_ms);
        let link = self.peer_links.entry(from).or_default();
        let stream = &mut link.streams[ping.pong_priority() as usize];
        if !(stream.delivered_until_ms..=stream.pinged_at_ms).contains(&sent_at_ms) {
            // A late pong, possibly for an earlier boot.
            return;
        }
        (stream.delivered_until_ms, stream.progress_at_ms) = (sent_at_ms, now_ms);
        stream.unanswered_since_ms = (sent_at_ms < stream.pinged_at_ms).then_some(sent_at_ms);
        let lost_counts = (
            ping.sent_count.wrapping_sub(received_count),
            sent_count.wrapping_sub(stream.received_count),
        );
        if std::mem::replace(&mut stream.lost_counts, lost_counts) != lost_counts {
            stream.lost_before_ms = sent_at_ms + 1;
        }
        if !ping.is_bulk {
            link.round_trip_ms = now_ms.saturating_sub(sent_at_ms);
            if link
                .feed_backlog_blocked_at_ms
                .take_if(|at_ms| *at_ms <= sent_at_ms)
                .is_some()
            {
                link.feed_backlog_bytes = 0;
            }
        }
    }

    /// Returns whether messages to a peer wait so long that its feeds should wait in the log.
    pub(super) fn is_link_backlogged(&mut self, peer: NodeId) -> bool {
        let now_ms = self.now.monotonic_ms;
        let since_ms = self
            .tracked_link(peer)
            .and_then(|link| link.streams[Priority::Normal as usize].unanswered_since_ms);
        since_ms.is_some_and(|since_ms| {
            now_ms >= since_ms + BACKLOG_DELAY_MS && !self.was_paused_since(since_ms)
        })
    }

    /// Returns whether less than a chunk of feed backlogs, over all slots, is on its way to a peer.
    pub(super) fn may_send_feed_backlog(&mut self, peer: NodeId) -> bool {
        self.tracked_link(peer)
            .is_none_or(|link| link.feed_backlog_blocked_at_ms.is_none())
    }

    pub(super) fn count_feed_backlog(&mut self, peer: NodeId, bytes: usize) {
        let (now_ms, max_bytes) = (self.now.monotonic_ms, self.settings.max_chunk_bytes);
        if let Some(link) = self.tracked_link(peer) {
            link.feed_backlog_bytes += bytes;
            if link.feed_backlog_bytes >= max_bytes {
                link.feed_backlog_blocked_at_ms = Some(now_ms);
                self.send_ping(peer, Priority::Normal);
            }
        }
    }
}

/// Returns whether a message is work, as opposed to the periodic traffic that watches over it.
fn is_counted(message: &SlotMessage) -> bool {
    !matches!(
        message,
        SlotMessage::Ping { .. }
            | SlotMessage::Pong { .. }
            | SlotMessage::OwnerHeartbeat { .. }
            | SlotMessage::FeedHeartbeat { .. }
            // A node that skips it would take it for lost.
            | SlotMessage::EmitIdConflict { .. }
    )
}
