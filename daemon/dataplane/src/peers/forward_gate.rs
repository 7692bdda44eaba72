//! Makes senders wait for room in the queues to reachable peers, which would otherwise drop frames.
//!
//! Senders pass while a queue is at most a quarter full, and in turn while it is half full. The rest is
//! for their own frames, and for those that must not wait, such as removals.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tidings_cluster::Cluster;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout_at},
};

/// Time for which a sender that can retry waits.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Time after which a peer that takes nothing from its queue is no longer waited for.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Size up to which a frame takes room without a check that it goes to any peer.
const MAX_SMALL_FRAME_BYTES: usize = 64 << 10;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a sender waits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Patience<'a> {
    /// As long as the queue moves, because nobody could repeat the frame. It is never refused.
    Unlimited,
    /// For `MAX_WAIT`.
    Limited,
    /// Until the deadline of a batch. Once one of its emits is refused, so are the later ones.
    Batch {
        deadline: Option<Instant>,
        is_refused: &'a AtomicBool,
    },
}

/// A peer's queue had no room in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueFull;

/// The peers' queues, as the gate sees them.
pub(super) trait Queues {
    fn capacity_bytes(&self) -> usize;
    /// Returns the longest backlog among `peers`, or `None` if none of them is reachable.
    fn backlog_bytes(&self, peers: u64) -> Option<usize>;
}

#[derive(Debug)]
pub(super) struct ForwardGate {
    /// Size of the frames whose senders have passed, and have not queued them yet.
    reserved_bytes: AtomicUsize,
    /// Each peer's line, which keeps a small sender from being starved by large ones.
    lines: [Mutex<()>; u64::BITS as usize],
    /// The peers whose queues have not moved for `STALL_TIMEOUT`, until they have room again.
    stalled_peers: AtomicU64,
}

/// Room in the queues. Drop it once the frame is queued.
#[derive(Debug, Default)]
pub(crate) struct Reservation<'a>(Option<(&'a AtomicUsize, usize)>);

impl Default for ForwardGate {
    fn default() -> Self {
        Self {
            reserved_bytes: AtomicUsize::new(0),
            lines: std::array::from_fn(|_| Mutex::new(())),
            stalled_peers: AtomicU64::new(0),
        }
    }
}

impl ForwardGate {
    /// Waits until `bytes` can be forwarded to `peers`, which is computed only under load, or
    /// for a large frame.
    pub(super) async fn reserve(
        &self,
        queues: &impl Queues,
        bytes: usize,
        peers: impl FnOnce() -> u64,
        patience: Patience<'_>,
    ) -> Result<Reservation<'_>, QueueFull> {
        if matches!(patience, Patience::Batch { is_refused, .. } if is_refused.load(Relaxed)) {
            return Err(QueueFull);
        }
        let is_free = |peers| self.is_within(queues, peers, queues.capacity_bytes() / 4);
        if bytes <= MAX_SMALL_FRAME_BYTES && is_free(u64::MAX) {
            self.mark_as_moving(u64::MAX);
            return Ok(self.take(bytes));
        }
        let peers = peers();
        if is_free(peers) {
            self.mark_as_moving(peers);
            return Ok(self.take(if peers == 0 { 0 } else { bytes }));
        }
        // Boxed, so that the futures of all senders stay small.
        let waiting = Box::pin(self.wait_in_line(queues, bytes, peers));
        let deadline = match patience {
            Patience::Unlimited => return Ok(waiting.await.unwrap_or_default()),
            Patience::Limited => None,
            Patience::Batch { deadline, .. } => deadline,
        };
        let deadline = deadline.unwrap_or_else(|| Instant::now() + MAX_WAIT);
        let reserved = timeout_at(deadline, waiting).await;
        reserved.unwrap_or(Err(QueueFull)).inspect_err(|_| {
            if let Patience::Batch { is_refused, .. } = patience {
                is_refused.store(true, Relaxed);
            }
        })
    }

    async fn wait_in_line(
        &self,
        queues: &impl Queues,
        bytes: usize,
        peers: u64,
    ) -> Result<Reservation<'_>, QueueFull> {
        let fullest = || {
            each_peer(peers)
                .max_by_key(|it| queues.backlog_bytes(*it))
                .unwrap_or(1)
        };
        let _turn = self.lines[fullest().trailing_zeros() as usize].lock().await;
        let (mut last_backlog, mut moved_at) = (queues.backlog_bytes(peers), Instant::now());
        while !self.is_within(queues, peers, queues.capacity_bytes() / 2) {
            if self.stalled_peers.load(Relaxed) & fullest() != 0 {
                return Err(QueueFull);
            }
            sleep(POLL_INTERVAL).await;
            let backlog = queues.backlog_bytes(peers);
            if backlog < std::mem::replace(&mut last_backlog, backlog) {
                moved_at = Instant::now();
            } else if moved_at.elapsed() >= STALL_TIMEOUT {
                self.stalled_peers.fetch_or(fullest(), Relaxed);
                tracing::warn!(
                    "a node takes no events; those that cannot be refused may exceed cluster.queue"
                );
            }
        }
        self.mark_as_moving(peers);
        Ok(self.take(bytes))
    }

    fn is_within(&self, queues: &impl Queues, peers: u64, limit_bytes: usize) -> bool {
        let backlog = queues.backlog_bytes(peers);
        backlog.is_none_or(|it| it + self.reserved_bytes.load(Relaxed) <= limit_bytes)
    }

    fn mark_as_moving(&self, peers: u64) {
        if self.stalled_peers.load(Relaxed) != 0 {
            self.stalled_peers.fetch_and(!peers, Relaxed);
        }
    }

    fn take(&self, bytes: usize) -> Reservation<'_> {
        self.reserved_bytes.fetch_add(bytes, Relaxed);
        Reservation(Some((&self.reserved_bytes, bytes)))
    }
}

/// Removes from `peers` those whose queue has no room for a frame that may be dropped.
pub(super) fn without_full_queues(queues: &impl Queues, peers: u64) -> u64 {
    let has_room = |peers| queues.backlog_bytes(peers) <= Some(queues.capacity_bytes() / 4 * 3);
    match has_room(peers) {
        true => peers,
        false => each_peer(peers).filter(|it| has_room(*it)).sum(),
    }
}

fn each_peer(peers: u64) -> impl Iterator<Item = u64> {
    (0..u64::BITS)
        .map(|bit| 1 << bit)
        .filter(move |it| peers & it != 0)
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if let Some((reserved_bytes, bytes)) = self.0 {
            reserved_bytes.fetch_sub(bytes, Relaxed);
        }
    }
}

impl Queues for Cluster {
    fn capacity_bytes(&self) -> usize {
        self.max_forward_queue_bytes()
    }

    fn backlog_bytes(&self, peers: u64) -> Option<usize> {
        self.forward_backlog_bytes(peers)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::{Patience::*, *};

    /// Queues of 100 bytes: one to the peer 1 with this backlog, and an empty one to the peer 2.
    struct TwoPeers(Cell<Option<usize>>);

    impl Queues for TwoPeers {
        fn capacity_bytes(&self) -> usize {
            100
        }

        fn backlog_bytes(&self, peers: u64) -> Option<usize> {
            let first = self.0.get().filter(|_| peers & 1 != 0);
            first.max((peers & 2 != 0).then_some(0))
        }
    }

    fn with_backlog(bytes: usize) -> (ForwardGate, TwoPeers) {
        (ForwardGate::default(), TwoPeers(Cell::new(Some(bytes))))
    }

    #[tokio::test(start_paused = true)]
    async fn only_senders_to_a_full_and_reachable_peer_wait() {
        let (gate, queues) = with_backlog(51);
        let passes = |peers| gate.reserve(&queues, 1, || peers, Limited).now_or_never();
        assert!(passes(0).is_some() && passes(2).is_some());
        assert!(passes(1).is_none() && passes(3).is_none());
        queues.0.set(None);
        assert!(passes(1).is_some());
    }

    #[test]
    fn droppable_frame_skips_only_full_queues() {
        assert_eq!(without_full_queues(&with_backlog(75).1, 3), 3);
        assert_eq!(without_full_queues(&with_backlog(76).1, 3), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn frames_that_are_not_queued_yet_take_room() {
        let (gate, queues) = with_backlog(0);
        let reserve = || gate.reserve(&queues, 60, || 1, Limited).now_or_never();
        let first = reserve();
        assert!(first.is_some() && reserve().is_none());
        drop(first);
        assert!(reserve().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn rest_of_a_batch_is_refused_after_its_first_refusal() {
        let ((gate, queues), started_at) = (with_backlog(51), Instant::now());
        let batch = Batch {
            deadline: None,
            is_refused: &AtomicBool::new(false),
        };
        assert!(gate.reserve(&queues, 1, || 1, batch).await.is_err());
        assert_eq!(started_at.elapsed(), MAX_WAIT);
        queues.0.set(Some(0));
        assert!(gate.reserve(&queues, 1, || 1, batch).await.is_err());
        assert!(gate.reserve(&queues, 1, || 1, Limited).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn sender_that_cannot_retry_waits_while_the_queue_moves() {
        let ((gate, queues), started_at) = (with_backlog(60), Instant::now());
        let drain = async {
            for backlog in (50..60).rev() {
                sleep(STALL_TIMEOUT / 2).await;
                queues.0.set(Some(backlog));
            }
        };
        let wait = gate.reserve(&queues, 1, || 1, Unlimited);
        let (waited, ()) = tokio::join!(wait.map(|_| started_at.elapsed()), drain);
        assert!(waited >= STALL_TIMEOUT * 5);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_peer_delays_senders_once() {
        let (gate, queues) = with_backlog(51);
        let try_now = |patience| gate.reserve(&queues, 1, || 1, patience).now_or_never();
        assert!(gate.reserve(&queues, 1, || 1, Unlimited).await.is_ok());
        assert!(matches!(try_now(Unlimited), Some(Ok(_))));
        assert!(matches!(try_now(Limited), Some(Err(QueueFull))));
        queues.0.set(Some(0));
        assert!(matches!(try_now(Limited), Some(Ok(_))));
        queues.0.set(Some(51));
        assert!(try_now(Unlimited).is_none());
    }
}
