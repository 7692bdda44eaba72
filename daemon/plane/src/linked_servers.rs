//! The application's own processes that are linked to this node: which there are, whose clients they
//! have, and what waits for each. Shards give clients to them and say what concerns these; the link
//! takes it from here. Where there is none, or where one was lost, what clients say is kept for the next.
//!
//! | module | what it is |
//! |---|---|
//! | `word` | what is said between clients and backends |
//! | `queue` | PURE: what waits for a backend, and what it has not dealt with yet |
//! | `wanted` | PURE: which backend a client is for |
//! | `verdict` | what applications say of clients that are about to connect |
//! | `parted` | PURE: what was kept with clients that are gone |

pub mod message;
mod queue;
pub(crate) mod replay;
mod retained_data;
pub(crate) mod selector;
pub mod verdict;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, RwLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::{
    histogram::Histogram,
    locks::{lock, read, write},
};
use message::{ClientNumber, Opened, Packet, ToBackend};
use queue::Queue;
use retained_data::Parted;
use selector::Wanted;
use verdict::{Verdict, Verdicts};

/// What clients of backends are held to.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// How long a client waits for a backend.
    pub patience: Duration,
    /// Bytes of clients' packets that may wait for one before these are not read on.
    pub queue: usize,
    /// Events in a second from one socket; 0 for no limit.
    pub events: u32,
}

/// Paths of backends that are remembered at most.
const PATHS: usize = 64;

/// Words that a backend may have before it and still be given clients of others.
const BUSY: usize = 1000;

/// Who a backend is.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// Tells it from all others, also at other nodes.
    pub id: Arc<str>,
    /// For people.
    pub name: String,
    /// What it belongs to: backends of one application have the same clients.
    pub application: Arc<str>,
    /// The path that its clients use, without a slash at the end.
    pub path: Option<Arc<str>>,
    /// Whether its clients go on with another when it is gone. Else they are closed, and come again.
    pub survive: bool,
}

/// A backend did not say whether a client may connect.
#[derive(Debug)]
pub struct Silent;

/// One backend, for as long as it is linked, and until its clients are another's.
pub struct Backend {
    /// Tells it from all others that this node has had.
    pub number: u64,
    /// Who it is.
    pub about: About,
    /// Connections that it has.
    clients: AtomicUsize,
    /// Whether it takes any.
    takes: AtomicBool,
    /// Whether it is asked before they connect.
    judges: AtomicBool,
    verdicts: Verdicts,
    queue: Mutex<Queue>,
    /// Notified when something waits.
    waits: Notify,
    /// Since when it is there no more.
    lost: OnceLock<Instant>,
    /// From when something was said to it until it had dealt with that.
    pub took: Histogram,
}

/// All of them.
pub struct Backends {
    /// What their clients are held to.
    pub rules: Rules,
    /// Those that take clients.
    linked: RwLock<Vec<Arc<Backend>>>,
    /// Those that were lost and may still have some; the first has those that found none.
    lost: Mutex<Vec<Arc<Backend>>>,
    nobody: Arc<Backend>,
    /// Where clients of those that there were may ask for them.
    paths: RwLock<BTreeSet<Arc<str>>>,
    parted: Mutex<Parted>,
    numbers: AtomicU64,
    clients: AtomicU64,
    /// Notified when one has come or gone.
    pub changed: Notify,
}

impl Backend {
    fn new(number: u64, about: About) -> Arc<Self> {
        Arc::new(Self {
            number,
            about,
            clients: AtomicUsize::new(0),
            takes: AtomicBool::new(false),
            judges: AtomicBool::new(false),
            verdicts: Verdicts::default(),
            queue: Mutex::default(),
            waits: Notify::new(),
            lost: OnceLock::new(),
            took: Histogram::default(),
        })
    }

    /// Connections that it has.
    pub fn clients(&self) -> usize {
        self.clients.load(Relaxed)
    }

    /// Bytes of clients' packets that it has not dealt with.
    pub fn waiting(&self) -> usize {
        self.queue().bytes()
    }

    /// Since when it is there no more.
    pub(crate) fn lost_since(&self) -> Option<Instant> {
        self.lost.get().copied()
    }

    /// It has one client more.
    pub(crate) fn took_over(&self) {
        self.clients.fetch_add(1, Relaxed);
    }

    /// It has one client less.
    pub(crate) fn gave_up(&self) {
        self.clients.fetch_sub(1, Relaxed);
    }

    /// Says something to it. Never waits.
    pub fn say(&self, word: ToBackend) {
        self.queue().push(Arc::new(word), Instant::now());
        self.waits.notify_one();
    }

    /// Says again what another has not dealt with.
    pub(crate) fn repeat(&self, word: Arc<ToBackend>) {
        self.queue().push(word, Instant::now());
        self.waits.notify_one();
    }

    /// Says to it what a client sent. False if that has to wait before it says more, as `limit` bytes
    /// wait for the backend, or too large a part of that from this client.
    pub(crate) fn pass(&self, client: ClientNumber, packet: Packet, limit: usize) -> bool {
        let mut queue = self.queue();
        let word = ToBackend::Packet(client, packet);
        queue.push(Arc::new(word), Instant::now());
        let has_room = queue.has_room_for(client, limit);
        drop(queue);
        self.waits.notify_one();
        has_room
    }

    /// What waits for it, once something does. To be called by one at a time; cancel-safe.
    pub async fn next(&self) -> Vec<Arc<ToBackend>> {
        loop {
            let words = self.queue().take();
            if !words.is_empty() {
                return words;
            }
            self.waits.notified().await;
        }
    }

    /// It has dealt with so many of the words that it was given, in their order. Returns the clients that
    /// had to wait, and may say more again.
    pub fn dealt_with(&self, count: u64, limit: usize) -> Vec<ClientNumber> {
        let now = Instant::now();
        let mut queue = self.queue();
        for since in queue.end(count) {
            self.took.took(now.saturating_duration_since(since));
        }
        queue.have_room(limit)
    }

    /// Takes what it has not dealt with of some clients.
    pub(crate) fn leave_behind(
        &self,
        is_one: impl Fn(ClientNumber) -> bool,
    ) -> Vec<Arc<ToBackend>> {
        self.queue()
            .remove(|word| word.client().is_some_and(&is_one))
    }

    /// It is asked from here on before clients connect.
    pub fn judge(&self) {
        self.judges.store(true, Relaxed);
    }

    /// It has answered such a question.
    pub fn decide(&self, question: u64, verdict: Verdict) {
        self.verdicts.answer(question, verdict);
    }

    /// Whether its clients stay when it is gone.
    pub(crate) fn is_outlived(&self) -> bool {
        self.about.survive || self.number == 0
    }

    /// Forgets what is older than that: nobody waits for it any more.
    fn forget(&self, before: Instant) {
        self.queue().forget(before);
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        lock(&self.queue)
    }
}

impl Backends {
    /// None yet.
    pub fn new(rules: Rules) -> Self {
        let nobody = Backend::new(0, About::default());
        let _ = nobody.lost.set(Instant::now());
        Self {
            rules,
            linked: RwLock::default(),
            lost: Mutex::new(vec![nobody.clone()]),
            nobody,
            paths: RwLock::default(),
            parted: Mutex::default(),
            numbers: AtomicU64::new(1),
            clients: AtomicU64::new(1),
            changed: Notify::new(),
        }
    }

    /// One has come. It is given clients from `take` on.
    pub fn join(&self, about: About) -> Arc<Backend> {
        if let Some(path) = &about.path {
            let mut paths = write(&self.paths);
            if paths.len() < PATHS {
                paths.insert(path.clone());
            }
        }
        let backend = Backend::new(self.numbers.fetch_add(1, Relaxed), about);
        write(&self.linked).push(backend.clone());
        backend
    }

    /// A backend takes clients from here on.
    pub fn take(&self, backend: &Backend) {
        backend.takes.store(true, Relaxed);
        self.changed.notify_one();
    }

    /// Whether clients of some backend use this path.
    pub fn are_at(&self, path: &str) -> bool {
        read(&self.paths).contains(selector::plain(path))
    }

    /// One has gone: others get its clients.
    pub fn lose(&self, backend: &Arc<Backend>) {
        let _ = backend.lost.set(Instant::now());
        backend.verdicts.give_up();
        if !backend.is_outlived() {
            backend.queue().remove(|_| true);
        }
        write(&self.linked).retain(|other| !Arc::ptr_eq(other, backend));
        self.lost().push(backend.clone());
        self.changed.notify_one();
    }

    /// Those that are there.
    pub fn linked(&self) -> Vec<Arc<Backend>> {
        read(&self.linked).clone()
    }

    /// Clients that wait for one.
    pub fn waiting(&self) -> usize {
        self.lost().iter().map(|backend| backend.clients()).sum()
    }

    /// The one that a client is for, if it is there.
    pub(crate) fn find(&self, wanted: Wanted<'_>) -> Option<Arc<Backend>> {
        wanted.choose(&self.takers()).cloned()
    }

    /// The same; nobody, if there is none.
    pub(crate) fn choose(&self, wanted: Wanted<'_>) -> Arc<Backend> {
        self.find(wanted).unwrap_or_else(|| self.nobody.clone())
    }

    /// Asks the backend of a client that is about to connect whether it may, if that wants to be asked:
    /// the backend, and what it says. An error if it does not answer.
    pub async fn ask_about(
        &self,
        client: &Opened,
    ) -> Result<Option<(Arc<Backend>, Verdict)>, Silent> {
        if selector::is_marked(&client.handshake) {
            return Ok(None);
        }
        let backend = self.find(Wanted::by(&client.handshake));
        let Some(backend) = backend.filter(|it| it.judges.load(Relaxed)) else {
            return Ok(None);
        };
        let (question, answer) = backend.verdicts.ask();
        backend.say(ToBackend::Arrives(question, client.clone()));
        let verdict = tokio::time::timeout(self.rules.patience, answer).await;
        let verdict = verdict.map_err(|_| Silent)?.map_err(|_| Silent)?;
        Ok(Some((backend, verdict)))
    }

    /// Whether any of them wants to be asked.
    pub fn are_judging(&self) -> bool {
        self.takers().iter().any(|it| it.judges.load(Relaxed))
    }

    /// Those that take clients.
    fn takers(&self) -> Vec<Arc<Backend>> {
        let linked = read(&self.linked);
        let takers = linked.iter().filter(|it| it.takes.load(Relaxed));
        takers.cloned().collect()
    }

    /// Whether one of them has much to do before it can have more clients.
    pub(crate) fn are_busy(&self) -> bool {
        self.takers().iter().any(|it| it.queue().len() > BUSY)
    }

    /// A name for a client of this shard.
    pub(crate) fn name_client(&self, shard: usize) -> ClientNumber {
        message::client(self.clients.fetch_add(1, Relaxed), shard)
    }

    /// Those whose clients another is to get, if there is one; forgets what nobody waits for.
    pub(crate) fn left_behind(&self) -> Vec<Arc<Backend>> {
        let old = Instant::now().checked_sub(self.rules.patience);
        let mut lost = self.lost();
        if let Some(old) = old {
            // What waited for one that hung is still waited for.
            let lost = lost.iter().filter(|it| it.lost_since() < Some(old));
            lost.for_each(|backend| backend.forget(old));
        }
        let is_over = |backend: &Arc<Backend>| {
            backend.clients() == 0 && (!backend.is_outlived() || backend.queue().is_empty())
        };
        lost.retain(|backend| Arc::ptr_eq(backend, &self.nobody) || !is_over(backend));
        let has_heirs = !self.takers().is_empty();
        let left = lost.iter().filter(|it| !is_over(it));
        let left = left.filter(|it| has_heirs || !it.is_outlived());
        left.cloned().collect()
    }

    /// A client is gone and may come back to what a backend kept with it.
    pub(crate) fn part(&self, id: Arc<str>, data: Option<Bytes>) {
        lock(&self.parted).leave(id, data);
    }

    /// What a backend kept with a client that is back; `None` if nobody knows.
    pub(crate) fn meet_again(&self, id: &str) -> Option<Option<Bytes>> {
        lock(&self.parted).come_back(id)
    }

    fn lost(&self) -> MutexGuard<'_, Vec<Arc<Backend>>> {
        lock(&self.lost)
    }
}
