//! The queues of forwarded frames: one for each run of a peer, whatever happens to its links.
//!
//! A queue without a link *holds* its frames for the grace period, even if the peer is declared
//! dead. It then *expires*, and only records the topics that the peer misses.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    Peer,
    proto::{ForwardLog, LinkId, RoomKey},
};

/// Time for which a dead peer's expired queue is kept. If the peer returns later, it assumes that
/// it has missed frames of all topics.
const EXPIRED_QUEUE_TTL_MS: u64 = 600_000;
/// Age from which a peer that is met for the first time may have had clients without this node.
const MIN_AGE_FOR_CLIENTS: Duration = Duration::from_secs(10);
/// Minimum time between two warnings about one peer's dropped frames.
const DROP_WARNING_INTERVAL_MS: u64 = 10_000;

/// The queues of all peers. Frames are queued and taken through a shared reference.
#[derive(Default)]
pub(crate) struct ForwardQueues {
    max_queue_bytes: usize,
    grace_period_ms: u64,
    queues: Vec<PeerQueue>,
    last_log_id: u64,
    /// Whether any frame has had a topic, which a peer without a queue may have missed.
    has_had_topic: AtomicBool,
    /// Whether this node is stopping, and rejects new frames.
    is_closed: bool,
}

struct PeerQueue {
    peer: Peer,
    address: SocketAddr,
    /// The peer's bit in peer masks, or 0 once it is dead and the queue has expired.
    peer_bit: u64,
    is_peer_alive: bool,
    /// Tells a peer that has lost its link from a new one that still waits for its first.
    was_linked: bool,
    state: QueueState,
    log: Mutex<ForwardLog>,
    forwarded_count: AtomicU64,
    dropped_count: AtomicU64,
    /// The last time at which a frame may have been dropped or skipped.
    last_gap_at: Mutex<Instant>,
    /// The value of `dropped_count` at the last warning.
    logged_drop_count: u64,
    next_warning_at_ms: u64,
}

enum QueueState {
    Linked { link: LinkId, writer: Arc<Notify> },
    Holding { until_ms: u64 },
    Expired { since_ms: u64 },
}

/// Figures of one peer's queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QueueStats {
    pub(crate) forwarded_count: u64,
    pub(crate) dropped_count: u64,
    pub(crate) unsent_bytes: usize,
}

/// Changes of the peers and their links. A result is the number of frames dropped.
impl ForwardQueues {
    pub(super) fn new(max_queue_bytes: usize, grace_period: Duration) -> Self {
        let grace_period_ms = grace_period.as_millis().try_into().unwrap_or(u64::MAX);
        Self {
            max_queue_bytes,
            grace_period_ms,
            ..Self::default()
        }
    }

    pub(super) fn on_peer_up(
        &mut self,
        slot: u8,
        peer: &Peer,
        address: SocketAddr,
        now_ms: u64,
    ) -> u64 {
        let mut dropped_count = 0;
        for queue in self.queues.iter_mut().filter(|it| it.peer != *peer) {
            if queue.peer.name == peer.name || queue.peer_bit == 1 << slot {
                dropped_count += queue.expire(now_ms);
            }
        }
        self.queues
            .retain(|it| it.peer == *peer || it.peer.name != peer.name);
        let until_ms = now_ms.saturating_add(self.grace_period_ms);
        if let Some(queue) = self.queues.iter_mut().find(|it| it.peer == *peer) {
            (queue.peer_bit, queue.is_peer_alive) = (1 << slot, true);
            if queue.is_expired() {
                queue.state = QueueState::Holding { until_ms };
                *queue.last_gap_at.get_mut() = Instant::now();
            }
        } else {
            self.last_log_id += 1;
            let mut log = ForwardLog::new(self.last_log_id, self.max_queue_bytes);
            if *self.has_had_topic.get_mut() && may_have_clients(peer) {
                log.skip_all_topics();
            }
            self.queues.push(PeerQueue {
                peer: peer.clone(),
                address,
                peer_bit: 1 << slot,
                is_peer_alive: true,
                was_linked: false,
                state: QueueState::Holding { until_ms },
                log: Mutex::new(log),
                forwarded_count: AtomicU64::new(0),
                dropped_count: AtomicU64::new(0),
                last_gap_at: Mutex::new(Instant::now()),
                logged_drop_count: 0,
                next_warning_at_ms: 0,
            });
        }
        dropped_count
    }

    pub(super) fn on_peer_down(&mut self, slot: u8) {
        if let Some(queue) = self.queue_in_slot(slot) {
            queue.is_peer_alive = false;
            if queue.is_expired() {
                queue.peer_bit = 0;
            }
        }
    }

    /// Gives a peer's queue to a link. `writer` is notified when there is something to write.
    pub(super) fn on_peer_linked(&mut self, slot: u8, link: LinkId, writer: Arc<Notify>) {
        if let Some(queue) = self.queue_in_slot(slot) {
            queue.was_linked = true;
            writer.notify_one();
            queue.state = QueueState::Linked { link, writer };
        }
    }

    pub(super) fn on_peer_unlinked(&mut self, slot: u8, now_ms: u64) -> u64 {
        let until_ms = now_ms.saturating_add(self.grace_period_ms);
        let Some(queue) = self.queue_in_slot(slot).filter(|it| it.link().is_some()) else {
            return 0;
        };
        queue.state = QueueState::Holding { until_ms };
        let dropped_count = queue.log.get_mut().rewind();
        queue.count_drops(dropped_count)
    }

    /// Expires queues, and logs drops. A peer that has left has no clients that could miss frames,
    /// so its queue is just removed.
    pub(super) fn tick(&mut self, now_ms: u64, has_left: impl Fn(&Peer) -> bool) -> u64 {
        self.queues.retain(|queue| match queue.state {
            _ if queue.is_peer_alive => true,
            QueueState::Expired { since_ms } if now_ms >= since_ms + EXPIRED_QUEUE_TTL_MS => false,
            _ => !has_left(&queue.peer),
        });
        let mut dropped_count = 0;
        for queue in &mut self.queues {
            if matches!(queue.state, QueueState::Holding { until_ms } if now_ms >= until_ms) {
                dropped_count += queue.expire(now_ms);
            } else if now_ms >= queue.next_warning_at_ms {
                queue.log_drops(now_ms);
            }
        }
        dropped_count
    }

    pub(crate) fn expire_dead_peers(&mut self, now_ms: u64) -> u64 {
        let held = self
            .queues
            .iter_mut()
            .filter(|it| !it.is_peer_alive && !it.is_expired());
        held.map(|queue| queue.expire(now_ms)).sum()
    }

    /// Rejects further frames. Each link's writer ends once it has sent the queued ones.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        for queue in &self.queues {
            queue.wake_writer();
            let bytes = queue.log.lock().unsent_bytes();
            if queue.link().is_none() && bytes > 0 {
                tracing::warn!(peer = %queue.peer.name, bytes, "stopping with undelivered events for an unreachable peer");
            }
        }
    }

    fn queue_in_slot(&mut self, slot: u8) -> Option<&mut PeerQueue> {
        self.queues.iter_mut().find(|it| it.peer_bit == 1 << slot)
    }
}

impl ForwardQueues {
    /// Queues a frame for the peers in `mask`, and records its topic for those whose queue has
    /// expired. Returns the number of frames dropped.
    pub(crate) fn push(&self, mask: u64, frame: &Bytes, topic: Option<RoomKey>) -> u64 {
        if topic.is_some() && !self.has_had_topic.load(Relaxed) {
            self.has_had_topic.store(true, Relaxed);
        }
        let mut dropped_count = 0;
        for queue in &self.queues {
            if let Some(topic) = topic.filter(|_| queue.is_expired()) {
                queue.log.lock().skip(topic);
            }
            if queue.peer_bit & mask != 0 {
                queue.forwarded_count.fetch_add(1, Relaxed);
                dropped_count += queue.count_drops(match self.is_closed || queue.is_expired() {
                    true => 1,
                    false => queue.push(frame, topic),
                });
            }
        }
        dropped_count
    }

    /// Replaces a frame in every queue that still has it.
    pub(super) fn replace(&self, old: &Bytes, new: &Bytes) {
        for queue in &self.queues {
            queue.log.lock().replace(old, new);
        }
    }

    /// Returns the log that a link sends, unless the link is not or no longer its peer's.
    pub(super) fn log_of_link(&self, link: LinkId) -> Option<&Mutex<ForwardLog>> {
        Some(&self.queues.iter().find(|it| it.link() == Some(link))?.log)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the mask of the peers that are alive or whose frames are held.
    pub(crate) fn peer_mask(&self) -> u64 {
        self.queues.iter().fold(0, |mask, it| mask | it.peer_bit)
    }

    pub(crate) fn interrupted_peer_names(&self) -> Vec<Arc<str>> {
        let queues = self.queues.iter();
        queues
            .filter(|it| it.was_linked && matches!(it.state, QueueState::Holding { .. }))
            .map(|it| it.peer.name.clone())
            .collect()
    }

    pub(crate) fn mask_of_peer(&self, name: &str) -> u64 {
        self.queue_of_peer(name).map_or(0, |it| it.peer_bit)
    }

    pub(crate) fn time_without_gap(&self, name: &str) -> Option<Duration> {
        Some(
            self.queue_of_peer(name)
                .filter(|it| !it.is_expired())?
                .last_gap_at
                .lock()
                .elapsed(),
        )
    }

    pub(crate) fn stats_of_peer(&self, name: &str) -> QueueStats {
        let stats = self.queue_of_peer(name).map(|queue| QueueStats {
            forwarded_count: queue.forwarded_count.load(Relaxed),
            dropped_count: queue.dropped_count.load(Relaxed),
            unsent_bytes: queue.log.lock().unsent_bytes(),
        });
        stats.unwrap_or_default()
    }

    /// Returns the addresses of the peers whose frames are held.
    pub(super) fn held_addresses(&self) -> Vec<SocketAddr> {
        let held = self
            .queues
            .iter()
            .filter(|it| matches!(it.state, QueueState::Holding { .. }));
        held.map(|it| it.address).collect()
    }

    /// Returns the most bytes that wait for a link to one of `peers`. Held frames do not count, because
    /// slowing their senders down would not drain them.
    pub(crate) fn longest_backlog_bytes(&self, peers: u64) -> Option<usize> {
        let selected = self.queues.iter().filter(|it| it.peer_bit & peers != 0);
        let linked = selected.filter(|it| it.is_peer_alive && it.link().is_some());
        linked.map(|it| it.log.lock().unsent_bytes()).max()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.queues
            .iter()
            .map(|it| it.log.lock().memory_bytes())
            .sum()
    }

    fn queue_of_peer(&self, name: &str) -> Option<&PeerQueue> {
        self.queues.iter().find(|it| *it.peer.name == *name)
    }
}

impl PeerQueue {
    fn link(&self) -> Option<LinkId> {
        match self.state {
            QueueState::Linked { link, .. } => Some(link),
            _ => None,
        }
    }

    fn is_expired(&self) -> bool {
        matches!(self.state, QueueState::Expired { .. })
    }

    fn push(&self, frame: &Bytes, topic: Option<RoomKey>) -> u64 {
        let mut log = self.log.lock();
        let was_drained = log.unsent_bytes() == 0;
        if self.link().is_some() {
            log.make_room_for(frame.len());
        }
        let dropped_count = log.push(frame.clone(), topic);
        drop(log);
        if was_drained {
            self.wake_writer();
        }
        dropped_count
    }

    fn wake_writer(&self) {
        if let QueueState::Linked { writer, .. } = &self.state {
            writer.notify_one();
        }
    }

    fn expire(&mut self, now_ms: u64) -> u64 {
        self.state = QueueState::Expired { since_ms: now_ms };
        if !self.is_peer_alive {
            self.peer_bit = 0;
        }
        let dropped_count = self.log.get_mut().clear();
        self.count_drops(dropped_count);
        self.log_drops(now_ms);
        dropped_count
    }

    fn count_drops(&self, count: u64) -> u64 {
        if count > 0 {
            self.dropped_count.fetch_add(count, Relaxed);
            *self.last_gap_at.lock() = Instant::now();
        }
        count
    }

    fn log_drops(&mut self, now_ms: u64) {
        let count = *self.dropped_count.get_mut() - self.logged_drop_count;
        if count > 0 {
            self.logged_drop_count += count;
            self.next_warning_at_ms = now_ms + DROP_WARNING_INTERVAL_MS;
            let why = match self.is_expired() {
                true => "it restarted, or was unreachable for too long",
                false => "cluster.queue is full",
            };
            tracing::warn!(peer = %self.peer.name, count, why, "dropped live events and messages for a peer");
        }
    }
}

/// Returns whether a peer has run for a while. A generation is normally the Unix time of its start.
fn may_have_clients(peer: &Peer) -> bool {
    let started_at = SystemTime::UNIX_EPOCH + Duration::from_millis(peer.generation);
    started_at
        .elapsed()
        .is_ok_and(|it| it > MIN_AGE_FOR_CLIENTS)
}

#[cfg(test)]
mod tests;
