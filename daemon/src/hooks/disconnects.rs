//! Ends of connections: told until the application has heard of them, whatever happens to the node.

use std::{collections::HashSet, sync::Arc, time::Instant};

use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tidings_storage::{Stay, StayChange, Store};

use super::{
    DISCONNECT, HERE, Hook, PRESENT,
    connections::{self, End, Person},
};
use crate::{hub::Local, relay::Relay};

/// Ends of connections that are being told at once.
const ENDS: usize = 1000;

/// Takes up what the last run has left; returns what of that is to be written. What is of a URL that is no
/// hook's any more goes to those that want to hear of such ends and do not know of them: the application
/// has moved.
pub(super) fn load(hooks: &[Arc<Hook>], rows: &[Stay]) -> Vec<StayChange> {
    let is_hook = |url: &str| hooks.iter().any(|hook| hook.url() == url);
    let mut changes = Vec::new();
    for hook in hooks {
        let read = rows.iter().filter_map(connections::read);
        let (own, others): (Vec<_>, Vec<_>) = read.partition(|stay| stay.url == hook.url());
        let known: HashSet<&str> = own.iter().map(|stay| stay.socket).collect();
        let left = others.into_iter().filter(|stay| {
            let is_left = !is_hook(stay.url) && !known.contains(stay.socket);
            is_left && hook.wants(&stay.who.namespace, DISCONNECT)
        });
        let left: Vec<_> = left.collect();
        changes.extend(hook.stays.load(hook.url(), own.into_iter().chain(left)));
    }
    let is_left = |row: &&Stay| connections::read(row).is_none_or(|stay| !is_hook(stay.url));
    changes.extend(
        rows.iter()
            .filter(is_left)
            .map(|(key, ..)| (key.clone(), None)),
    );
    changes
}

/// Writes who is connected.
pub(super) async fn write(hook: &Hook, store: &Store) {
    loop {
        hook.stays.written.notified().await;
        let (stays, waiting) = hook.stays.writes();
        if stays.is_empty() {
            continue;
        }
        let written = store.note_stays(stays).await;
        let error = written.err().map(|error| error.to_string());
        hook.figures.wrote(hook.name(), error);
        for written in waiting {
            let _ = written.send(());
        }
    }
}

/// Tells of connections that have ended, each until the application has heard of it.
pub(super) async fn tell(hook: &Arc<Hook>, local: &Local, relay: &Relay) {
    loop {
        if local.is_draining() && relay.cluster().is_none() {
            // Its clients come back after the restart, which looks for them.
            return;
        }
        let ends = hook.stays.state().due(Instant::now(), ENDS);
        let elsewhere = Elsewhere::of(&ends, relay).await;
        for end in ends {
            if elsewhere.sockets.contains(&*end.socket) {
                hook.stays.told(hook.url(), &end);
            } else if elsewhere.is_sure {
                let mut stays = hook.stays.state();
                if hook.has_events_of(&end.socket) {
                    stays.postpone(&end);
                } else if let Some(others) = stays.begin(&end) {
                    hook.tell(&end, others || elsewhere.has(&end));
                }
            }
        }
        let next = hook.stays.state().next(ENDS);
        let due = async {
            match next {
                Some(next) => tokio::time::sleep_until(next.into()).await,
                None => std::future::pending().await,
            }
        };
        // Both are cancel-safe.
        tokio::select! {
            () = due => {}
            () = hook.stays.ended.notified() => {}
        }
    }
}

/// What other nodes know of some ends.
#[derive(Default)]
struct Elsewhere {
    /// The sockets that they have taken over.
    sockets: HashSet<String>,
    /// The users that are there.
    people: HashSet<Person>,
    /// Whether all nodes have answered: else it is asked again, as their silence says nothing.
    is_sure: bool,
}

impl Elsewhere {
    async fn of(ends: &[End], relay: &Relay) -> Self {
        if ends.is_empty() || relay.cluster().is_none() {
            return Self {
                is_sure: true,
                ..Self::default()
            };
        }
        let stays: Vec<_> = ends.iter().map(|end| (&end.socket, end.who.seq)).collect();
        let people: HashSet<Person> = ends.iter().filter_map(|end| end.who.person()).collect();
        let people: Vec<&Person> = people.iter().collect();
        let (sockets, people) = tokio::join!(
            relay.server_event(HERE, to_raw_value(&stays).into_iter().collect()),
            relay.server_event(PRESENT, to_raw_value(&people).into_iter().collect()),
        );
        Self {
            is_sure: sockets.silent.is_empty() && people.silent.is_empty(),
            sockets: lists(&sockets.value),
            people: lists(&people.value),
        }
    }

    fn has(&self, end: &End) -> bool {
        end.who
            .person()
            .is_some_and(|person| self.people.contains(&person))
    }
}

/// All that some nodes have listed.
fn lists<T: DeserializeOwned + Eq + std::hash::Hash>(lists: &[Box<RawValue>]) -> HashSet<T> {
    let lists = lists.iter();
    let lists = lists.filter_map(|list| serde_json::from_str::<Vec<T>>(list.get()).ok());
    lists.flatten().collect()
}
