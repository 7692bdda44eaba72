//! Which users are in the rooms of channels with presence, on this node and on the others.
//!
//! Shards say who comes and goes here; the relay tells the other nodes, hears from them, and sends the
//! rooms' members what this says. Each node tells its own clients by its own view, in which a user comes
//! and goes by turns: so what a client hears pairs, whatever becomes of other nodes.
//!
//! | module | what it is |
//! |---|---|
//! | `own` | PURE: the users here, and what has changed since a peer heard |
//! | `view` | PURE: the users anywhere, and what members are told |

mod local_users;
mod view;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use local_users::Own;
pub(crate) use local_users::{Heard, Page};
pub(crate) use view::Told;
use view::View;

/// A user in a room.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Person {
    pub(crate) namespace: Arc<str>,
    pub(crate) room: Arc<str>,
    pub(crate) user: Arc<str>,
}

/// Who is where.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    state: Mutex<State>,
    /// Notified when members may have to be told.
    pub(crate) changed: Notify,
    /// Notified when peers may have to be told.
    pub(crate) moved: Notify,
}

#[derive(Debug, Default)]
struct State {
    own: Own,
    view: View,
}

impl Presence {
    /// A socket of a user has come into a room.
    pub(crate) fn enter(&self, person: Person, socket: &Arc<str>) {
        let mut state = self.state();
        if state.own.enter(&person) {
            state.view.came(&person);
            self.moved.notify_one();
        }
        state.view.newcomer(&person, socket);
        drop(state);
        self.changed.notify_one();
    }

    /// One has left it.
    pub(crate) fn leave(&self, person: &Person) {
        let mut state = self.state();
        if !state.own.leave(person) {
            return;
        }
        state.view.went(person, Instant::now());
        drop(state);
        self.moved.notify_one();
        self.changed.notify_one();
    }

    /// A socket was about to leave a room and stays: it may have forgotten who is there.
    pub(crate) fn show(&self, person: &Person, socket: &Arc<str>) {
        self.state().view.newcomer(person, socket);
        self.changed.notify_one();
    }

    /// The next that members are to be told now, or when there may be more.
    pub(crate) fn due(&self, now: Instant) -> Result<Told, Option<Instant>> {
        self.state().view.due(now)
    }

    /// What a peer is to hear next, and how much it has heard before.
    pub(crate) fn page(&self, heard: Heard) -> (Page, Heard) {
        self.state().own.page(heard)
    }

    /// All peers have heard everything up to this number.
    pub(crate) fn heard_by_all(&self, number: u64) {
        self.state().own.forget(number);
    }

    /// A peer tells of its users; returns up to which number this node knows them.
    pub(crate) fn hear(&self, node: &str, boot: u64, page: Page) -> u64 {
        let known = self.state().view.hear(node, boot, page, Instant::now());
        self.changed.notify_one();
        known
    }

    /// These peers are there; what others had is gone.
    pub(crate) fn only(&self, nodes: &[Arc<str>]) {
        self.state().view.only(nodes, Instant::now());
        self.changed.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        time::Duration,
    };

    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn person(user: u8) -> Person {
        Person {
            namespace: "/".into(),
            room: "r".into(),
            user: format!("u{}", user % 16).into(),
        }
    }

    /// Hands on what a node has said, as the relay does.
    fn share(from: &Presence, to: &Presence, heard: &mut Heard) {
        for _ in 0..1000 {
            let (page, before) = from.page(*heard);
            let upto = page.upto;
            let is_last = page.changes.is_empty();
            *heard = before;
            heard.upto = to.hear("other", 1, page);
            if is_last && heard.upto == upto {
                return;
            }
        }
        panic!("there is no end to it");
    }

    proptest! {
        /// Two nodes, one of which hears of the other by messages that may be lost, and forgets it now
        /// and then. In the end it knows who is there, and its clients heard of each by turns.
        #[test]
        fn what_a_client_hears_pairs_and_is_so_in_the_end(
            steps in proptest::collection::vec((0u8..6, any::<u8>()), 0..80))
        {
            let (here, there) = (Presence::default(), Presence::default());
            let socket: Arc<str> = "s".into();
            let mut counts: BTreeMap<Person, (u32, u32)> = BTreeMap::new();
            let mut known: BTreeSet<Arc<str>> = BTreeSet::new();
            let (mut acked, mut now) = (Heard::default(), Instant::now());
            let mut listen = |now: Instant| {
                while let Ok(told) = here.due(now) {
                    match told {
                        Told::Joined(who) => prop_assert!(known.insert(who.user)),
                        Told::Left(who) => prop_assert!(known.remove(&who.user)),
                        Told::Here { users, .. } => {
                            let users: BTreeSet<_> = users.into_iter().collect();
                            prop_assert_eq!(&users, &known);
                        }
                    }
                }
                Ok(())
            };
            for (what, user) in steps {
                let who = person(user);
                let count = counts.entry(who.clone()).or_default();
                match what {
                    0 => { here.enter(who, &socket); count.0 += 1; }
                    1 if count.0 > 0 => { here.leave(&who); count.0 -= 1; }
                    2 => { there.enter(who, &socket); count.1 += 1; }
                    3 if count.1 > 0 => { there.leave(&who); count.1 -= 1; }
                    4 => share(&there, &here, &mut acked),
                    5 if user < 40 => { here.only(&[]); now += Duration::from_secs(1); }
                    // An answer that was lost.
                    5 if user < 80 => { here.hear("other", 1, there.page(acked).0); }
                    5 if user < 120 => there.heard_by_all(acked.upto),
                    _ => now += Duration::from_millis(u64::from(user) * 20),
                }
                listen(now)?;
            }
            share(&there, &here, &mut acked);
            listen(Instant::now() + Duration::from_secs(3600))?;
            let there: BTreeSet<_> = counts
                .into_iter()
                .filter(|(_, (here, there))| here + there > 0)
                .map(|(who, _)| who.user)
                .collect();
            prop_assert_eq!(known, there);
        }
    }
}
