//! Per-emitter ordering between recoverable and live events.
//!
//! A recoverable event reaches clients after its commit, and any other event immediately. A live
//! emit therefore waits for the same emitter's earlier recoverable events wherever a client could
//! receive both. Consecutive recoverable events do not wait, and share disk flushes.

use std::{
    collections::VecDeque,
    slice,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tidings_history::{AppendReceipt, HistoryError};
use tokio::time::{Instant, timeout};

use super::Hub;
use crate::{
    cursor::room,
    event::{EmitRequest, NamespaceId, room_names},
    peers::{Peers, frame::Dependency, recent_commits::DEPENDENCY_TTL},
    recovery::service::CommitFuture,
    shard::context::DataPlane,
};

/// Maximum time that an emit waits for earlier appends. An append takes milliseconds, unless its
/// slot has no owner or a disk hangs.
const APPEND_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces `APPEND_WAIT_TIMEOUT` while an overdue append is still in flight.
const DEGRADED_WAIT_TIMEOUT: Duration = Duration::from_millis(10);

/// Maximum appends tracked per emitter; more than any caller has in flight.
const MAX_TRACKED_APPENDS: usize = 4096;

/// An emitter's recent appends, which its next emit may have to wait for. Stays empty for an
/// emitter of only live events.
#[derive(Default)]
pub struct EmitOrder(VecDeque<TrackedAppend>);

/// An in-flight append to one recoverable room.
pub(super) struct PendingAppend {
    commit: CommitFuture,
    remote: Option<RemoteMembers>,
}

/// The peers that have members in a recoverable room.
struct RemoteMembers {
    /// The room's log key.
    room: Bytes,
    peer_mask: u64,
    peers: Arc<Peers>,
}

impl PendingAppend {
    pub(super) fn new(
        plane: &DataPlane,
        namespace: &str,
        name: &str,
        commit: CommitFuture,
    ) -> Self {
        let peer_mask = plane.peers.interested_in_room(namespace, name);
        let remote = (peer_mask != 0).then(|| RemoteMembers {
            room: room::key(namespace, name),
            peer_mask,
            peers: plane.peers.clone(),
        });
        Self { commit, remote }
    }

    /// Waits for the commit, and records it as a dependency of live emits forwarded afterwards.
    pub(super) async fn committed(self) -> Result<AppendReceipt, HistoryError> {
        let done = self.commit.await?;
        if let Some(RemoteMembers {
            room,
            peer_mask,
            peers,
        }) = self.remote
        {
            let seq = done.position.seq;
            peers.record_commit(Dependency { room, seq }, peer_mask);
        }
        Ok(done)
    }
}

/// One of an emitter's earlier appends.
struct TrackedAppend {
    append: CommitFuture,
    /// The room's log key; empty if no peer has members.
    room: Bytes,
    audience: Audience,
    started_at: Instant,
}

/// Bitmasks of the local shards and the peers that have members in a room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Audience {
    pub(super) shards: u64,
    pub(super) peers: u64,
}

/// Counts timed-out waits whose appends are still in flight.
#[derive(Debug, Default)]
pub(super) struct OverdueAppends(Arc<AtomicUsize>);

impl Hub {
    /// Waits, with a timeout, until the emitter's earlier events have reached this node's shards.
    pub async fn wait_for_delivery(&self, order: &mut EmitOrder) {
        let audience = Audience {
            shards: u64::MAX,
            peers: 0,
        };
        order.wait(&self.overdue_appends, audience).await;
    }

    /// Waits until `request` can be delivered without overtaking the emitter's earlier events.
    /// Returns the events that peers must deliver first.
    pub(crate) async fn wait_for_earlier(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrder,
        request: &EmitRequest,
    ) -> Vec<Dependency> {
        match self.room_index.namespaces.find(&request.namespace) {
            Some(number) if !order.is_empty() => {
                let rooms = room_names(&request.rooms);
                self.wait_for_earlier_in_rooms(plane, order, number, &rooms, request)
                    .await
            }
            _ => Vec::new(),
        }
    }

    /// Like `wait_for_earlier`, for only the given non-recoverable `rooms`.
    pub(super) async fn wait_for_earlier_in_rooms(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrder,
        namespace: NamespaceId,
        rooms: &[Arc<str>],
        request: &EmitRequest,
    ) -> Vec<Dependency> {
        let peers = match request.local {
            true => 0,
            false => plane.peers.interested_in_emit(request),
        };
        let shards = self.shard_mask(namespace, rooms);
        order
            .wait(&self.overdue_appends, Audience { shards, peers })
            .await
    }

    /// Adds an emit's appends, one per room, to the emitter's `order`.
    pub(super) fn track_appends(
        &self,
        order: &mut EmitOrder,
        namespace: NamespaceId,
        rooms: &[Arc<str>],
        appends: &[PendingAppend],
    ) {
        for (name, PendingAppend { commit, remote }) in rooms.iter().zip(appends) {
            let remote = remote.as_ref().map(|it| (it.room.clone(), it.peer_mask));
            let (room, peers) = remote.unwrap_or_default();
            let shards = self.shard_mask(namespace, slice::from_ref(name));
            let audience = Audience { shards, peers };
            order.add(TrackedAppend {
                append: commit.clone(),
                room,
                audience,
                started_at: Instant::now(),
            });
        }
    }

    /// Waits, with a timeout, until a forwarded emit's dependencies have reached this node's
    /// shards.
    pub(crate) async fn wait_for_dependencies(
        &self,
        plane: &DataPlane,
        dependencies: Vec<Dependency>,
    ) {
        for Dependency { room, seq } in dependencies {
            let named = room::parse(&room);
            let number =
                named.and_then(|(namespace, _)| self.room_index.namespaces.find(namespace));
            let Some((number, (_, name))) = number.zip(named) else {
                continue;
            };
            if self.room_index.registry.shards(number, name) != 0 {
                let slot = plane.recovery.history().slot_of(&room);
                self.watermarks.wait_for(slot, seq).await;
            }
        }
    }
}

impl Audience {
    fn overlaps(self, other: Self) -> bool {
        self.shards & other.shards != 0 || self.peers & other.peers != 0
    }
}

impl OverdueAppends {
    fn wait_timeout(&self) -> Duration {
        match self.0.load(Relaxed) {
            0 => APPEND_WAIT_TIMEOUT,
            _ => DEGRADED_WAIT_TIMEOUT,
        }
    }

    /// Counts `appends` as overdue until they complete, which takes seconds at most.
    fn track(&self, appends: Vec<CommitFuture>) {
        let count = self.0.clone();
        count.fetch_add(1, Relaxed);
        tokio::spawn(async move {
            join_all(appends).await;
            count.fetch_sub(1, Relaxed);
        });
    }
}

impl EmitOrder {
    /// Returns whether there is nothing to wait for.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Tracks an append, unless its room has no members anywhere.
    fn add(&mut self, tracked: TrackedAppend) {
        if tracked.audience == Audience::default() {
            return;
        }
        self.prune();
        if self.0.len() == MAX_TRACKED_APPENDS {
            self.0.pop_front();
        }
        self.0.push_back(tracked);
    }

    /// Waits, with a timeout, for earlier appends whose audience overlaps `audience`. Returns the
    /// events that the peers in `audience` must deliver first.
    pub(super) async fn wait(
        &mut self,
        overdue: &OverdueAppends,
        audience: Audience,
    ) -> Vec<Dependency> {
        self.prune();
        let is_in_flight = |it: &&TrackedAppend| it.append.peek().is_none();
        let before = self.0.iter().filter(|it| it.audience.overlaps(audience));
        let before = before.filter(is_in_flight).map(|it| it.append.clone());
        let before: Vec<CommitFuture> = before.collect();
        if !before.is_empty() {
            let all = join_all(before.iter().cloned());
            if timeout(overdue.wait_timeout(), all).await.is_err() {
                overdue.track(before);
            }
        }
        let mut dependencies = Vec::new();
        for it in &mut self.0 {
            let peers = it.audience.peers & audience.peers;
            let result = it.append.peek().and_then(|result| result.as_ref().ok());
            if let Some(done) = result.filter(|_| peers != 0) {
                let (room, seq) = (it.room.clone(), done.position.seq);
                dependencies.push(Dependency { room, seq });
            }
            // Delivery is ordered, so one wait per recipient is enough. An overdue append is not
            // awaited again.
            it.audience.peers &= !peers;
            it.audience.shards &= !audience.shards;
        }
        dependencies
    }

    fn prune(&mut self) {
        while let Some(first) = self.0.front() {
            let is_known = first.audience.peers == 0 || first.started_at.elapsed() > DEPENDENCY_TTL;
            let is_over = first.append.peek().is_some() && is_known;
            if !is_over && first.audience != Audience::default() {
                break;
            }
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::cursor::slot::Position;

    type CommitSender = oneshot::Sender<Result<AppendReceipt, HistoryError>>;

    fn audience(shards: u64, peers: u64) -> Audience {
        Audience { shards, peers }
    }

    /// Tracks an append for `audience`. It completes when a result is sent on the returned channel.
    fn add_append(order: &mut EmitOrder, audience: Audience) -> CommitSender {
        let (tx, rx) = oneshot::channel();
        let append = async { rx.await.unwrap_or(Err(HistoryError::Closed)) };
        order.add(TrackedAppend {
            append: append.boxed().shared(),
            room: Bytes::from_static(b"r"),
            audience,
            started_at: Instant::now(),
        });
        tx
    }

    fn done(seq: u64) -> Result<AppendReceipt, HistoryError> {
        let position = Position {
            seq,
            ..Position::default()
        };
        Ok(AppendReceipt {
            slot: 1,
            position,
            replica_count: 1,
            quorum_committed: true,
        })
    }

    #[tokio::test]
    async fn emit_waits_only_if_audiences_overlap() {
        let (mut order, overdue) = (EmitOrder::default(), OverdueAppends::default());
        let tx = add_append(&mut order, audience(0b01, 0));
        let no_overlap = order.wait(&overdue, audience(0b10, 1)).now_or_never();
        assert!(no_overlap.is_some(), "the audiences do not overlap");
        {
            let mut waiting = pin!(order.wait(&overdue, audience(0b11, 1)));
            assert!(waiting.as_mut().now_or_never().is_none());
            tx.send(done(1)).unwrap();
            assert!(waiting.await.is_empty());
        }
        let again = order.wait(&overdue, audience(0b11, 1)).now_or_never();
        assert!(again.is_some() && order.is_empty());
    }

    #[tokio::test]
    async fn dependency_is_sent_once_per_peer() {
        let (mut order, overdue) = (EmitOrder::default(), OverdueAppends::default());
        let tx = add_append(&mut order, audience(0, 0b011));
        tx.send(done(5)).unwrap();
        let failed = add_append(&mut order, audience(0, 0b011));
        failed.send(Err(HistoryError::Unavailable)).unwrap();
        let dependency = Dependency {
            room: Bytes::from_static(b"r"),
            seq: 5,
        };
        for (peers, expected) in [(0b101, true), (0b001, false), (0b010, true), (0b011, false)] {
            let dependencies = order.wait(&overdue, audience(0, peers)).await;
            let expected = expected.then(|| dependency.clone());
            assert_eq!(
                dependencies,
                expected.into_iter().collect::<Vec<_>>(),
                "{peers:b}"
            );
        }
        assert!(order.is_empty());
    }

    #[tokio::test]
    async fn overdue_append_shortens_the_timeout() {
        let (mut order, overdue) = (EmitOrder::default(), OverdueAppends::default());
        let all = audience(1, 0);
        let slow = add_append(&mut order, all);
        order.wait(&overdue, all).await;
        assert_eq!(overdue.wait_timeout(), DEGRADED_WAIT_TIMEOUT);
        let again = order.wait(&overdue, all).now_or_never();
        assert!(again.is_some(), "an overdue append is awaited only once");
        drop(slow);
        while overdue.wait_timeout() == DEGRADED_WAIT_TIMEOUT {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn memory_is_bounded() {
        let mut order = EmitOrder::default();
        let senders: Vec<CommitSender> = (0..=MAX_TRACKED_APPENDS)
            .map(|_| add_append(&mut order, audience(1, 0)))
            .collect();
        assert_eq!(order.0.len(), MAX_TRACKED_APPENDS);
        drop(senders);
    }
}
