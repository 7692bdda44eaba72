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
use tidings_history::{Done, Refused};
use tokio::time::{Instant, timeout};

use super::Hub;
use crate::{
    cursor::room,
    event::{EmitRequest, NamespaceId, room_names},
    peers::{Peers, frame::Place, recent_commits::FRESH},
    recovery::service::Keeping,
    shard::context::Plane,
};

/// How long an emit waits for those before it. An append takes some milliseconds, unless its owner
/// is looked for or a disk hangs: then others go on.
const PATIENCE: Duration = Duration::from_secs(1);

/// The same while somebody has waited in vain for an append that is still under way.
const HASTE: Duration = Duration::from_millis(10);

/// Appends that are remembered at most: more than callers have under way.
const MOST: usize = 4096;

/// What one emitter has said before, as far as what it says next may have to wait for it. An
/// emitter that sends only live events keeps this empty.
#[derive(Default)]
pub struct Order(VecDeque<Earlier>);

/// An event on its way into the history of one room.
pub(super) struct Append {
    keeping: Keeping,
    elsewhere: Option<Elsewhere>,
}

/// A recoverable room that has members at other nodes.
struct Elsewhere {
    /// Its key in the history.
    room: Bytes,
    at: u64,
    peers: Arc<Peers>,
}

impl Append {
    pub(super) fn new(plane: &Plane, namespace: &str, name: &str, keeping: Keeping) -> Self {
        let at = plane.peers.listening_to(namespace, name);
        let elsewhere = (at != 0).then(|| Elsewhere {
            room: room::key(namespace, name),
            at,
            peers: plane.peers.clone(),
        });
        Self { keeping, elsewhere }
    }

    /// What the history says of it. Live emits that are forwarded from then on come after it.
    pub(super) async fn done(self) -> Result<Done, Refused> {
        let done = self.keeping.await?;
        if let Some(Elsewhere { room, at, peers }) = self.elsewhere {
            let seq = done.position.seq;
            peers.note_kept(Place { room, seq }, at);
        }
        Ok(done)
    }
}

/// An append of the emitter.
struct Earlier {
    append: Keeping,
    /// The room's key in the history, if peers listen.
    room: Bytes,
    listeners: Listeners,
    since: Instant,
}

/// The shards of this node, and the peers, that have members of a room; one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Listeners {
    pub(super) shards: u64,
    pub(super) peers: u64,
}

/// Appends that others have given up waiting for and that are still under way, counted.
#[derive(Debug, Default)]
pub(super) struct Late(Arc<AtomicUsize>);

impl Hub {
    /// Waits until this node's clients have what an emitter has said so far; bounded.
    pub async fn settle(&self, order: &mut Order) {
        let listeners = Listeners {
            shards: u64::MAX,
            peers: 0,
        };
        order.wait(&self.late, listeners).await;
    }

    /// Waits until an emit can be given to clients without passing what its emitter has said
    /// before. Returns what peers must have before it.
    pub(crate) async fn take_turn(
        &self,
        plane: &Plane,
        order: &mut Order,
        request: &EmitRequest,
    ) -> Vec<Place> {
        match self.board.namespaces.find(&request.namespace) {
            Some(number) if !order.is_empty() => {
                let rooms = room_names(&request.rooms);
                self.wait_in(plane, order, number, &rooms, request).await
            }
            _ => Vec::new(),
        }
    }

    /// The same for those of an emit's rooms that have no history.
    pub(super) async fn wait_in(
        &self,
        plane: &Plane,
        order: &mut Order,
        namespace: NamespaceId,
        rooms: &[Arc<str>],
        request: &EmitRequest,
    ) -> Vec<Place> {
        let peers = match request.local {
            true => 0,
            false => plane.peers.listening(request),
        };
        let shards = self.mask(namespace, rooms);
        order.wait(&self.late, Listeners { shards, peers }).await
    }

    /// Notes the appends of an emit, one for each of these rooms.
    pub(super) fn say_in(
        &self,
        order: &mut Order,
        namespace: NamespaceId,
        rooms: &[Arc<str>],
        appends: &[Append],
    ) {
        for (name, Append { keeping, elsewhere }) in rooms.iter().zip(appends) {
            let elsewhere = elsewhere.as_ref().map(|it| (it.room.clone(), it.at));
            let (room, peers) = elsewhere.unwrap_or_default();
            let shards = self.mask(namespace, slice::from_ref(name));
            let listeners = Listeners { shards, peers };
            order.add(Earlier {
                append: keeping.clone(),
                room,
                listeners,
                since: Instant::now(),
            });
        }
    }

    /// Waits until this node's clients have what a peer's emitter has said before; bounded.
    pub(crate) async fn reach(&self, plane: &Plane, places: Vec<Place>) {
        for Place { room, seq } in places {
            let named = room::parse(&room);
            let number = named.and_then(|(namespace, _)| self.board.namespaces.find(namespace));
            let Some((number, (_, name))) = number.zip(named) else {
                continue;
            };
            if self.board.registry.shards(number, name) != 0 {
                let slot = plane.recovery.history().slot_of(&room);
                self.fed.reach(slot, seq).await;
            }
        }
    }
}

impl Listeners {
    fn meet(self, other: Self) -> bool {
        self.shards & other.shards != 0 || self.peers & other.peers != 0
    }
}

impl Late {
    fn patience(&self) -> Duration {
        match self.0.load(Relaxed) {
            0 => PATIENCE,
            _ => HASTE,
        }
    }

    /// They have an outcome within seconds.
    fn watch(&self, appends: Vec<Keeping>) {
        let count = self.0.clone();
        count.fetch_add(1, Relaxed);
        tokio::spawn(async move {
            join_all(appends).await;
            count.fetch_sub(1, Relaxed);
        });
    }
}

impl Order {
    /// Whether nothing is to be waited for.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The emitter has said something that has a history.
    fn add(&mut self, earlier: Earlier) {
        if earlier.listeners == Listeners::default() {
            return;
        }
        self.forget();
        if self.0.len() == MOST {
            self.0.pop_front();
        }
        self.0.push_back(earlier);
    }

    /// Waits until this node's shards have what was said before, as far as some of these listeners
    /// hear it, too. Returns what the peers among them must have before what follows. Bounded.
    pub(super) async fn wait(&mut self, late: &Late, listeners: Listeners) -> Vec<Place> {
        self.forget();
        let is_under_way = |it: &&Earlier| it.append.peek().is_none();
        let before = self.0.iter().filter(|it| it.listeners.meet(listeners));
        let before = before.filter(is_under_way).map(|it| it.append.clone());
        let before: Vec<Keeping> = before.collect();
        if !before.is_empty() {
            let all = join_all(before.iter().cloned());
            if timeout(late.patience(), all).await.is_err() {
                late.watch(before);
            }
        }
        let mut places = Vec::new();
        for it in &mut self.0 {
            let peers = it.listeners.peers & listeners.peers;
            let kept = it.append.peek().and_then(|kept| kept.as_ref().ok());
            if let Some(done) = kept.filter(|_| peers != 0) {
                let (room, seq) = (it.room.clone(), done.position.seq);
                places.push(Place { room, seq });
            }
            // They are told in order: once is enough. What came too late is not waited for again.
            it.listeners.peers &= !peers;
            it.listeners.shards &= !listeners.shards;
        }
        places
    }

    fn forget(&mut self) {
        while let Some(first) = self.0.front() {
            let is_known = first.listeners.peers == 0 || first.since.elapsed() > FRESH;
            let is_over = first.append.peek().is_some() && is_known;
            if !is_over && first.listeners != Listeners::default() {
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

    type Answer = oneshot::Sender<Result<Done, Refused>>;

    fn listeners(shards: u64, peers: u64) -> Listeners {
        Listeners { shards, peers }
    }

    /// Adds an event for a room with these listeners; it is kept when it is answered.
    fn say(order: &mut Order, listeners: Listeners) -> Answer {
        let (answer, answered) = oneshot::channel();
        let append = async { answered.await.unwrap_or(Err(Refused::Closed)) };
        order.add(Earlier {
            append: append.boxed().shared(),
            room: Bytes::from_static(b"r"),
            listeners,
            since: Instant::now(),
        });
        answer
    }

    fn done(seq: u64) -> Result<Done, Refused> {
        let position = Position {
            seq,
            ..Position::default()
        };
        Ok(Done {
            slot: 1,
            position,
            copies: 1,
            kept: true,
        })
    }

    #[tokio::test]
    async fn who_hears_both_gets_them_in_order() {
        let (mut order, late) = (Order::default(), Late::default());
        let answer = say(&mut order, listeners(0b01, 0));
        let nobody = order.wait(&late, listeners(0b10, 1)).now_or_never();
        assert!(nobody.is_some(), "nobody hears both");
        {
            let mut waiting = pin!(order.wait(&late, listeners(0b11, 1)));
            assert!(waiting.as_mut().now_or_never().is_none());
            answer.send(done(1)).unwrap();
            assert!(waiting.await.is_empty());
        }
        let again = order.wait(&late, listeners(0b11, 1)).now_or_never();
        assert!(again.is_some() && order.is_empty());
    }

    #[tokio::test]
    async fn peers_are_told_once_what_they_must_have() {
        let (mut order, late) = (Order::default(), Late::default());
        let answer = say(&mut order, listeners(0, 0b011));
        answer.send(done(5)).unwrap();
        let failed = say(&mut order, listeners(0, 0b011));
        failed.send(Err(Refused::Unavailable)).unwrap();
        let place = Place {
            room: Bytes::from_static(b"r"),
            seq: 5,
        };
        for (peers, expected) in [(0b101, true), (0b001, false), (0b010, true), (0b011, false)] {
            let places = order.wait(&late, listeners(0, peers)).await;
            let expected = expected.then(|| place.clone());
            assert_eq!(
                places,
                expected.into_iter().collect::<Vec<_>>(),
                "{peers:b}"
            );
        }
        assert!(order.is_empty());
    }

    #[tokio::test]
    async fn others_go_on_while_an_append_takes_too_long() {
        let (mut order, late) = (Order::default(), Late::default());
        let all = listeners(1, 0);
        let slow = say(&mut order, all);
        order.wait(&late, all).await;
        assert_eq!(late.patience(), HASTE);
        let again = order.wait(&late, all).now_or_never();
        assert!(again.is_some(), "it is waited for once");
        drop(slow);
        while late.patience() == HASTE {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn memory_is_bounded() {
        let mut order = Order::default();
        let answers: Vec<Answer> = (0..=MOST)
            .map(|_| say(&mut order, listeners(1, 0)))
            .collect();
        assert_eq!(order.0.len(), MOST);
        drop(answers);
    }
}
