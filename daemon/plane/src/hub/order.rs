//! The order of one emitter. What has a history reaches clients once that is on the disk, all else
//! at once. So what an emitter says after an event with a history waits for that, wherever somebody
//! may hear both. Events that all have histories wait for nothing, and share flushes to the disk.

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

/// How long an emit waits for those before it. An append takes some milliseconds, unless its owner
/// is looked for or a disk hangs: then others go on.
const APPEND_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The same while somebody has waited in vain for an append that is still under way.
const DEGRADED_WAIT_TIMEOUT: Duration = Duration::from_millis(10);

/// Appends that are remembered at most: more than callers have under way.
const MAX_TRACKED_APPENDS: usize = 4096;

/// What one emitter has said before, as far as what it says next may have to wait for it. An
/// emitter that sends only live events keeps this empty.
#[derive(Default)]
pub struct EmitOrder(VecDeque<TrackedAppend>);

/// An event on its way into the history of one room.
pub(super) struct PendingAppend {
    commit: CommitFuture,
    remote: Option<RemoteMembers>,
}

/// A recoverable room that has members at other nodes.
struct RemoteMembers {
    /// Its key in the history.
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

    /// What the history says of it. Live emits that are forwarded from then on come after it.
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

/// An append of the emitter.
struct TrackedAppend {
    append: CommitFuture,
    /// The room's key in the history, if peers listen.
    room: Bytes,
    audience: Audience,
    started_at: Instant,
}

/// The shards of this node, and the peers, that have members of a room; one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Audience {
    pub(super) shards: u64,
    pub(super) peers: u64,
}

/// Appends that others have given up waiting for and that are still under way, counted.
#[derive(Debug, Default)]
pub(super) struct OverdueAppends(Arc<AtomicUsize>);

impl Hub {
    /// Waits until this node's clients have what an emitter has said so far; bounded.
    pub async fn wait_for_delivery(&self, order: &mut EmitOrder) {
        let audience = Audience {
            shards: u64::MAX,
            peers: 0,
        };
        order.wait(&self.overdue_appends, audience).await;
    }

    /// Waits until an emit can be given to clients without passing what its emitter has said
    /// before. Returns what peers must have before it.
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

    /// The same for those of an emit's rooms that have no history.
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

    /// Notes the appends of an emit, one for each of these rooms.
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

    /// Waits until this node's clients have what a peer's emitter has said before; bounded.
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

    /// They have an outcome within seconds.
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
    /// Whether nothing is to be waited for.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The emitter has said something that has a history.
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

    /// Waits until this node's shards have what was said before, as far as some of these listeners
    /// hear it, too. Returns what the peers among them must have before what follows. Bounded.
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
            // They are told in order: once is enough. What came too late is not waited for again.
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

    /// Adds an event for a room with these listeners; it is kept when it is answered.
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
        assert!(no_overlap.is_some(), "nobody hears both");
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
        assert!(again.is_some(), "it is waited for once");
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
