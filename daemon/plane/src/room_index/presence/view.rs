//! PURE: the users of all nodes, as this one knows them, and what its clients are told of it.
//!
//! Who leaves is gone only after a while: a page that is loaded anew, or a node that hands its clients
//! on, is no news.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Page, Person};

/// How long a user is away before the others are told. With the seconds after which a dead node is known
/// as such, it stays below ten.
const AWAY: Duration = Duration::from_secs(3);

/// The users that a newcomer is told of by name.
const NAMED: usize = 1000;

/// What members of a room are told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// A user has come.
    Joined(Person),
    /// A user has left.
    Left(Person),
    /// Who is there, for one socket that has come.
    Here {
        socket: Arc<str>,
        namespace: Arc<str>,
        room: Arc<str>,
        count: usize,
        users: Vec<Arc<str>>,
    },
}

type Place = (Arc<str>, Arc<str>);

/// What is to be told, once those before it are.
#[derive(Debug)]
enum News {
    Came(Person),
    /// A socket that is to know who is there.
    Newcomer(Arc<str>, Place),
}

#[derive(Debug, Default)]
pub(super) struct View {
    /// What each peer has said.
    peers: HashMap<Arc<str>, Theirs>,
    /// On how many nodes each user is.
    nodes: HashMap<Person, usize>,
    /// Who is there as far as clients were told, by room.
    told: HashMap<Place, BTreeSet<Arc<str>>>,
    /// Who is there no more, and when clients are told so.
    leaving: HashMap<Person, Instant>,
    ends: BTreeSet<(Instant, Person)>,
    news: VecDeque<News>,
}

#[derive(Debug, Default)]
struct Theirs {
    boot: u64,
    upto: u64,
    people: HashSet<Person>,
}

impl View {
    /// A user is on one node more.
    pub(super) fn came(&mut self, person: &Person) {
        let nodes = self.nodes.entry(person.clone()).or_default();
        *nodes += 1;
        if *nodes > 1 {
            return;
        }
        match self.leaving.remove(person) {
            Some(end) => drop(self.ends.remove(&(end, person.clone()))),
            None => self.news.push_back(News::Came(person.clone())),
        }
    }

    /// A user is on one node less.
    pub(super) fn went(&mut self, person: &Person, now: Instant) {
        let Some(nodes) = self.nodes.get_mut(person) else {
            return;
        };
        *nodes -= 1;
        if *nodes == 0 {
            self.nodes.remove(person);
            self.leaving.insert(person.clone(), now + AWAY);
            self.ends.insert((now + AWAY, person.clone()));
        }
    }

    /// A socket has come into a room, and is to know who is there.
    pub(super) fn newcomer(&mut self, person: &Person, socket: &Arc<str>) {
        let place = (person.namespace.clone(), person.room.clone());
        self.news.push_back(News::Newcomer(socket.clone(), place));
    }

    /// The next that is to be told now, or when there may be more.
    pub(super) fn due(&mut self, now: Instant) -> Result<Told, Option<Instant>> {
        match self.news.pop_front() {
            Some(News::Came(person)) => {
                let place = (person.namespace.clone(), person.room.clone());
                let users = self.told.entry(place).or_default();
                users.insert(person.user.clone());
                return Ok(Told::Joined(person));
            }
            Some(News::Newcomer(socket, place)) => {
                let users = self.told.get(&place);
                return Ok(Told::Here {
                    socket,
                    count: users.map_or(0, BTreeSet::len),
                    users: users.into_iter().flatten().take(NAMED).cloned().collect(),
                    namespace: place.0,
                    room: place.1,
                });
            }
            None => {}
        }
        match self.ends.first() {
            Some((end, _)) if *end > now => return Err(Some(*end)),
            None => return Err(None),
            Some(_) => {}
        }
        let (_, person) = self.ends.pop_first().ok_or(None)?;
        self.leaving.remove(&person);
        let place = (person.namespace.clone(), person.room.clone());
        if let Some(users) = self.told.get_mut(&place) {
            users.remove(&person.user);
            if users.is_empty() {
                self.told.remove(&place);
            }
        }
        Ok(Told::Left(person))
    }

    /// Takes in what a peer says; returns up to which number its users are known.
    pub(super) fn hear(&mut self, node: &str, boot: u64, page: Page, now: Instant) -> u64 {
        let theirs = self.peers.get(node);
        let known = theirs.filter(|it| it.boot == boot).map_or(0, |it| it.upto);
        if page.after != 0 && page.after != known {
            return known;
        }
        let mut theirs = self.peers.remove(node).unwrap_or_default();
        if page.after == 0 || theirs.boot != boot {
            // Those that are there still come again with what follows.
            let before = std::mem::take(&mut theirs.people);
            before.iter().for_each(|person| self.went(person, now));
        }
        for (person, is_there) in page.changes {
            match is_there {
                true if theirs.people.insert(person.clone()) => self.came(&person),
                false if theirs.people.remove(&person) => self.went(&person, now),
                _ => {}
            }
        }
        theirs.boot = boot;
        theirs.upto = page.upto;
        self.peers.insert(node.into(), theirs);
        page.upto
    }

    /// Only these peers are there.
    pub(super) fn only(&mut self, nodes: &[Arc<str>], now: Instant) {
        let gone = self.peers.keys().filter(|node| !nodes.contains(node));
        let gone: Vec<_> = gone.cloned().collect();
        for node in gone {
            let theirs = self.peers.remove(&node).unwrap_or_default();
            theirs
                .people
                .iter()
                .for_each(|person| self.went(person, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn person(number: usize) -> Person {
        Person {
            namespace: "/".into(),
            room: "r".into(),
            user: format!("u{number}").into(),
        }
    }

    #[test]
    fn who_comes_back_soon_was_never_gone() {
        let (mut view, begin) = (View::default(), Instant::now());
        let ann = person(1);
        view.came(&ann);
        view.came(&ann);
        assert_eq!(view.due(begin), Ok(Told::Joined(ann.clone())));
        view.went(&ann, begin);
        assert_eq!(view.due(begin), Err(None), "another node has her");
        view.went(&ann, begin);
        assert_eq!(view.due(begin), Err(Some(begin + AWAY)));
        view.came(&ann);
        assert_eq!(view.due(begin + AWAY), Err(None));
        view.went(&ann, begin);
        assert_eq!(view.due(begin + AWAY), Ok(Told::Left(ann)));
        assert!(view.told.is_empty() && view.nodes.is_empty() && view.leaving.is_empty());
    }

    #[test]
    fn a_newcomer_is_told_of_those_before_it_and_of_no_more_than_fit() {
        let mut view = View::default();
        let now = Instant::now();
        (0..NAMED + 5).for_each(|number| view.came(&person(number)));
        view.newcomer(&person(0), &"s".into());
        view.came(&person(NAMED + 5));
        for _ in 0..NAMED + 5 {
            assert!(matches!(view.due(now), Ok(Told::Joined(_))));
        }
        let Ok(Told::Here { count, users, .. }) = view.due(now) else {
            panic!("the newcomer is told");
        };
        assert_eq!((count, users.len()), (NAMED + 5, NAMED));
    }
}
