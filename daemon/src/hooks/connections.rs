//! Who is connected, so that an application hears of each end, also of one that a crash brought.
//!
//! A stay is written before the application hears of its beginning, and removed once the application has
//! heard of its end. What a restart finds has ended, unless the client is back.
//!
//! Beginnings and ends of one user's stays are told in an order that leaves the application with what is
//! true: whoever tells of one keeps the lock until that waits in the queue.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_storage::{Stay as Row, StayChange};
use tokio::sync::{Notify, oneshot};

use crate::{clock::now_ms, handler::SocketView, protocol::reason::Reason};

/// How long a client may be away before its end is told.
const AWAY: Duration = Duration::from_secs(3);

/// The same after a restart: clients come back within seconds of it, not all at once.
const AWAY_AT_START: Duration = Duration::from_secs(10);

/// From an attempt to tell of an end to the next. Longer than what an attempt takes, mostly; a second one
/// has the id of the first.
const AGAIN: Duration = Duration::from_secs(10);

/// When to look again at an end whose user is just being let in by another connection.
const SHORTLY: Duration = Duration::from_millis(200);

/// Ends that may wait to be told.
const ENDS: usize = 100_000;

/// Ends that one connection of their user brings forward.
const OVERTAKEN: usize = 100;

/// How long an end is known that was told, and how many are: a node that was restarted asks within seconds.
const KNOWN: Duration = Duration::from_secs(120);
const TOLD: usize = 1000;

/// Longer than any connection.
const KEPT_MS: u64 = 400 * 86_400_000;

/// Who was there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Who {
    pub(super) user: Option<Arc<str>>,
    pub(super) namespace: Arc<str>,
    /// The number of its beginning.
    pub(super) seq: u64,
}

/// A user in a namespace.
pub(super) type Person = (Arc<str>, Arc<str>);

/// A stay that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) socket: Arc<str>,
    pub(super) who: Who,
    pub(super) reason: &'static str,
}

#[derive(Default)]
pub(super) struct Stays {
    state: Mutex<State>,
    /// Notified when there is something to write.
    pub(super) written: Notify,
    /// Notified when a client has gone, or an end was told.
    pub(super) ended: Notify,
}

#[derive(Default)]
pub(super) struct State {
    all: HashMap<Arc<str>, Stay>,
    /// When which ends are due.
    ends: BTreeSet<(Instant, Arc<str>)>,
    people: HashMap<Person, Stands>,
    /// Ends that are being told.
    telling: usize,
    /// Ends that there was no room for.
    lost: u64,
    /// Ends that were told a short while ago, and the numbers of their beginnings: another node may have
    /// an earlier stay of the same socket.
    told: VecDeque<(Instant, Arc<str>, u64)>,
    writes: Vec<StayChange>,
    written: Vec<oneshot::Sender<()>>,
}

/// From when a client came until the application has heard of its end.
pub(super) struct Stay {
    pub(super) who: Who,
    /// Its connection; unknown after a restart.
    pub(super) connection: Option<Arc<str>>,
    /// Whether the application knows the socket from before.
    pub(super) is_known: bool,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The application is being asked whether it may come in.
    InFlight,
    In,
    Gone {
        /// When that is told.
        due: Instant,
        reason: &'static str,
        /// Whether it cannot come back.
        is_final: bool,
        /// Whether the application is being told.
        is_telling: bool,
    },
}

/// How the stays of one user stand.
#[derive(Debug, Default, PartialEq, Eq)]
struct Stands {
    asked: usize,
    here: usize,
    gone: BTreeSet<Arc<str>>,
    telling: usize,
}

/// A stay that the store has.
pub(super) struct Kept<'a> {
    /// The hook that it was kept for.
    pub(super) url: &'a str,
    pub(super) socket: &'a str,
    pub(super) who: Who,
    row: &'a Row,
}

/// What is to be written, and who waits for it.
pub(super) type Writes = (Vec<StayChange>, Vec<oneshot::Sender<()>>);

impl Who {
    /// Whose stay it is.
    pub(super) fn person(&self) -> Option<Person> {
        Some((self.namespace.clone(), self.user.clone()?))
    }
}

impl Stays {
    /// A client has gone, perhaps for a moment.
    pub(super) fn went(&self, view: &SocketView<'_>, reason: Reason) {
        if self.state().left(view.id, view.connection, reason) {
            self.ended.notify_one();
        }
    }

    /// The application has let a client in.
    pub(super) fn let_in(&self, socket: &str, seq: u64) {
        self.state().change(socket, |stay| {
            if stay.who.seq == seq && stay.phase == Phase::InFlight {
                stay.phase = Phase::In;
            }
        });
        // An end of its user's may have waited for that.
        self.ended.notify_one();
    }

    /// The application has refused a client, or never heard of it: it needs not hear of its end, unless it
    /// knows the client from before.
    pub(super) fn forget(&self, url: &str, socket: &Arc<str>, seq: u64) {
        let mut state = self.state();
        let stay = state.all.get(socket);
        if stay.is_some_and(|stay| stay.who.seq == seq && !stay.is_known) {
            state.take(socket);
            state.writes.push((key(url, socket), None));
            drop(state);
            self.written.notify_one();
        }
    }

    /// What a former run has left, for this URL or another; returns what is to be written of the latter.
    pub(super) fn load<'a>(
        &self,
        url: &str,
        kept: impl Iterator<Item = Kept<'a>>,
    ) -> Vec<StayChange> {
        let due = Instant::now() + AWAY_AT_START;
        let mut state = self.state();
        let mut changes = Vec::new();
        for kept in kept {
            let socket: Arc<str> = kept.socket.into();
            if state.all.contains_key(&socket) {
                continue;
            }
            if kept.url != url {
                let (_, value, until) = kept.row;
                changes.push((key(url, &socket), Some((value.clone(), *until))));
            }
            let stay = Stay {
                who: kept.who,
                connection: None,
                is_known: true,
                phase: Phase::Gone {
                    due,
                    reason: Reason::TransportClose.name(),
                    is_final: false,
                    is_telling: false,
                },
            };
            state.put(&socket, stay);
        }
        changes
    }

    /// What is to be written now.
    pub(super) fn writes(&self) -> Writes {
        let mut state = self.state();
        let state = &mut *state;
        (
            std::mem::take(&mut state.writes),
            std::mem::take(&mut state.written),
        )
    }

    /// The application has heard of an end, or there was none.
    pub(super) fn told(&self, url: &str, end: &End) {
        let mut state = self.state();
        // It may have come back meanwhile.
        if state.is_gone(end) {
            state.take(&end.socket);
            let now = Instant::now();
            while state.told.len() >= TOLD
                || state.told.front().is_some_and(|(at, ..)| now > *at + KNOWN)
            {
                state.told.pop_front();
            }
            let told = (now, end.socket.clone(), end.who.seq);
            state.told.push_back(told);
            state.writes.push((key(url, &end.socket), None));
            drop(state);
            self.written.notify_one();
        }
        self.ended.notify_one();
    }

    /// The application has not heard of an end: it is due again.
    pub(super) fn untold(&self, end: &End) {
        let mut state = self.state();
        if state.is_gone(end) {
            state.change(&end.socket, |stay| {
                if let Phase::Gone { is_telling, .. } = &mut stay.phase {
                    *is_telling = false;
                }
            });
        }
        drop(state);
        self.ended.notify_one();
    }

    /// Those of some stays that went on here, or had another after them.
    pub(super) fn later<'a>(&self, stays: &'a [(String, u64)]) -> Vec<&'a String> {
        let state = self.state();
        let is_later = |(socket, seq): &&(String, u64)| {
            let stay = state.all.get(socket.as_str());
            let told = state.told.iter().find(|(_, it, _)| **it == **socket);
            let last = stay
                .map(|stay| stay.who.seq)
                .max(told.map(|(_, _, seq)| *seq));
            last.is_some_and(|last| last > *seq)
        };
        let stays = stays.iter().filter(is_later);
        stays.map(|(socket, _)| socket).collect()
    }

    /// Those of some people who are here.
    pub(super) fn present<'a>(&self, people: &'a [Person]) -> Vec<&'a Person> {
        let state = self.state();
        let is_here = |person: &&Person| {
            let stands = state.people.get(*person);
            stands.is_some_and(|stands| stands.here + stands.asked > 0)
        };
        people.iter().filter(is_here).collect()
    }

    /// Ends that were lost since the last call.
    pub(super) fn lost(&self) -> u64 {
        std::mem::take(&mut self.state().lost)
    }

    /// All of it, for as long as beginnings and ends are put into the queue.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// A client has come. Ready once that is written.
    pub(super) fn came(
        &mut self,
        url: &str,
        socket: &Arc<str>,
        stay: Stay,
    ) -> oneshot::Receiver<()> {
        let (written, ready) = oneshot::channel();
        let value = serde_json::to_vec(&stay.who).unwrap_or_default();
        let row = Some((value, now_ms() + KEPT_MS));
        self.writes.push((key(url, socket), row));
        self.written.push(written);
        self.put(socket, stay);
        ready
    }

    /// The ends of a user's other connections that are to be told before a new one: a page was loaded anew.
    /// Only those that are final, unless `all` are: other nodes may have taken over the rest. Each with
    /// whether the user has others here; they count as being told from here on.
    pub(super) fn overtaken(&mut self, who: &Who, all: bool) -> Vec<(End, bool)> {
        let stands = who.person().and_then(|person| self.people.get(&person));
        let gone = stands.filter(|stands| stands.asked == 0);
        let gone = gone.into_iter().flat_map(|stands| &stands.gone);
        let gone: Vec<_> = gone.take(OVERTAKEN).cloned().collect();
        let ends = gone.into_iter().filter_map(|socket| {
            let (end, is_final) = self.all.get(&socket)?.end(&socket)?;
            let others = (is_final || all).then(|| self.begin(&end))??;
            Some((end, others))
        });
        ends.collect()
    }

    /// An end is to be told now, if it still is one, and its user is not just being let in. Says whether
    /// the user has other connections here.
    pub(super) fn begin(&mut self, end: &End) -> Option<bool> {
        let stands = end.who.person().and_then(|person| self.people.get(&person));
        let (asked, here) = stands.map_or((0, 0), |stands| (stands.asked, stands.here));
        let mut begun = false;
        if self.is_gone(end) {
            if asked > 0 {
                self.postpone(end);
                return None;
            }
            self.change(&end.socket, |stay| {
                if let Phase::Gone { is_telling, .. } = &mut stay.phase {
                    begun = !std::mem::replace(is_telling, true);
                }
            });
        }
        begun.then_some(here > 0)
    }

    /// Whether the application is being told of ends of a user's connections.
    pub(super) fn is_telling(&self, who: &Who) -> bool {
        let stands = who.person().and_then(|person| self.people.get(&person));
        stands.is_some_and(|stands| stands.telling > 0)
    }

    /// An end has to wait for a moment.
    pub(super) fn postpone(&mut self, end: &End) {
        if self.is_gone(end) {
            self.change(&end.socket, |stay| {
                if let Phase::Gone { due, .. } = &mut stay.phase {
                    *due = Instant::now() + SHORTLY;
                }
            });
        }
    }

    /// When the next end is due, if fewer than so many are being told.
    pub(super) fn next(&self, most: usize) -> Option<Instant> {
        let next = self.ends.first().filter(|_| self.telling < most);
        next.map(|(at, _)| *at)
    }

    /// The ends that are due, so many at most with those that are being told. Each is due again later,
    /// unless it was told.
    pub(super) fn due(&mut self, now: Instant, most: usize) -> Vec<End> {
        let most = most.saturating_sub(self.telling);
        let mut ends = Vec::new();
        while ends.len() < most
            && self.ends.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, socket)) = self.ends.pop_first()
        {
            let end = self.all.get(&socket).and_then(|stay| stay.end(&socket));
            self.change(&socket, |stay| {
                if let Phase::Gone {
                    due, is_telling, ..
                } = &mut stay.phase
                {
                    *due = now + AGAIN;
                    ends.extend(end.filter(|_| !*is_telling).map(|(end, _)| end));
                }
            });
        }
        ends
    }

    /// True if an end is to be told.
    fn left(&mut self, socket: &Arc<str>, connection: &Arc<str>, reason: Reason) -> bool {
        // It may be back already, by another connection.
        let stay = self.all.get(socket);
        let is_this = |stay: &Stay| stay.connection.as_ref() == Some(connection);
        if !stay.is_some_and(is_this) {
            return false;
        }
        if self.ends.len() >= ENDS {
            self.lost += 1;
            self.take(socket);
            return false;
        }
        self.change(socket, |stay| {
            stay.phase = Phase::Gone {
                due: Instant::now() + AWAY,
                reason: reason.name(),
                is_final: !reason.is_recoverable(),
                is_telling: false,
            };
        });
        true
    }

    /// Whether an end still is one.
    fn is_gone(&self, end: &End) -> bool {
        let stay = self.all.get(&end.socket);
        stay.is_some_and(|stay| stay.who == end.who && matches!(stay.phase, Phase::Gone { .. }))
    }

    fn change(&mut self, socket: &str, change: impl FnOnce(&mut Stay)) {
        if let Some((socket, mut stay)) = self.take(socket) {
            change(&mut stay);
            self.put(&socket, stay);
        }
    }

    fn put(&mut self, socket: &Arc<str>, stay: Stay) {
        self.take(socket);
        if let Phase::Gone {
            due, is_telling, ..
        } = stay.phase
        {
            self.ends.insert((due, socket.clone()));
            self.telling += usize::from(is_telling);
        }
        if let Some(person) = stay.who.person() {
            let stands = self.people.entry(person).or_default();
            match stay.phase {
                Phase::InFlight => stands.asked += 1,
                Phase::In => stands.here += 1,
                Phase::Gone { is_telling, .. } => {
                    stands.gone.insert(socket.clone());
                    stands.telling += usize::from(is_telling);
                }
            }
        }
        self.all.insert(socket.clone(), stay);
    }

    fn take(&mut self, socket: &str) -> Option<(Arc<str>, Stay)> {
        let (socket, stay) = self.all.remove_entry(socket)?;
        if let Phase::Gone {
            due, is_telling, ..
        } = stay.phase
        {
            self.ends.remove(&(due, socket.clone()));
            self.telling -= usize::from(is_telling);
        }
        if let Some(person) = stay.who.person()
            && let Some(stands) = self.people.get_mut(&person)
        {
            match stay.phase {
                Phase::InFlight => stands.asked -= 1,
                Phase::In => stands.here -= 1,
                Phase::Gone { is_telling, .. } => {
                    stands.gone.remove(&socket);
                    stands.telling -= usize::from(is_telling);
                }
            }
            if *stands == Stands::default() {
                self.people.remove(&person);
            }
        }
        Some((socket, stay))
    }
}

impl Stay {
    /// Its end, and whether that is final.
    fn end(&self, socket: &Arc<str>) -> Option<(End, bool)> {
        let Phase::Gone {
            reason, is_final, ..
        } = self.phase
        else {
            return None;
        };
        let end = End {
            socket: socket.clone(),
            who: self.who.clone(),
            reason,
        };
        Some((end, is_final))
    }
}

/// The key of a stay in the store.
fn key(url: &str, socket: &str) -> Vec<u8> {
    format!("{url}\n{socket}").into_bytes()
}

/// A stay as the store has it.
pub(super) fn read(row: &Row) -> Option<Kept<'_>> {
    let (key, value, _) = row;
    let (url, socket) = std::str::from_utf8(key).ok()?.rsplit_once('\n')?;
    let who = serde_json::from_slice(value).ok()?;
    Some(Kept {
        url,
        socket,
        who,
        row,
    })
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("node", "hook-connection").assert_round_trip::<Who>();
    }
}
