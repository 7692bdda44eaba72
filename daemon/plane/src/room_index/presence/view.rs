//! PURE: the users of all nodes, as this one knows them, and what its clients are told of it.
//!
//! Who leaves is gone only after a while: a page that is loaded anew, or a node that hands its clients
//! on, is no news.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{PresencePage, RoomUser};

/// How long a user is away before the others are told. With the seconds after which a dead node is known
/// as such, it stays below ten.
const LEAVE_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The users that a newcomer is told of by name.
const MAX_LISTED_USERS: usize = 1000;

/// What members of a room are told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PresenceEvent {
    /// A user has come.
    Joined(RoomUser),
    /// A user has left.
    Left(RoomUser),
    /// Who is there, for one socket that has come.
    UserList {
        socket: Arc<str>,
        namespace: Arc<str>,
        room: Arc<str>,
        count: usize,
        users: Vec<Arc<str>>,
    },
}

type NamespacedRoom = (Arc<str>, Arc<str>);

/// What is to be told, once those before it are.
#[derive(Debug)]
enum PendingEvent {
    Joined(RoomUser),
    /// A socket that is to know who is there.
    UserListFor(Arc<str>, NamespacedRoom),
}

#[derive(Debug, Default)]
pub(super) struct PresenceView {
    /// What each peer has said.
    peers: HashMap<Arc<str>, PeerUsers>,
    /// On how many nodes each user is.
    node_counts: HashMap<RoomUser, usize>,
    /// Who is there as far as clients were told, by room.
    announced: HashMap<NamespacedRoom, BTreeSet<Arc<str>>>,
    /// Who is there no more, and when clients are told so.
    leaving: HashMap<RoomUser, Instant>,
    leave_deadlines: BTreeSet<(Instant, RoomUser)>,
    pending: VecDeque<PendingEvent>,
}

#[derive(Debug, Default)]
struct PeerUsers {
    boot: u64,
    upto: u64,
    users: HashSet<RoomUser>,
}

impl PresenceView {
    /// A user is on one node more.
    pub(super) fn add_user(&mut self, room_user: &RoomUser) {
        let node_counts = self.node_counts.entry(room_user.clone()).or_default();
        *node_counts += 1;
        if *node_counts > 1 {
            return;
        }
        match self.leaving.remove(room_user) {
            Some(end) => drop(self.leave_deadlines.remove(&(end, room_user.clone()))),
            None => self
                .pending
                .push_back(PendingEvent::Joined(room_user.clone())),
        }
    }

    /// A user is on one node less.
    pub(super) fn remove_user(&mut self, room_user: &RoomUser, now: Instant) {
        let Some(node_counts) = self.node_counts.get_mut(room_user) else {
            return;
        };
        *node_counts -= 1;
        if *node_counts == 0 {
            self.node_counts.remove(room_user);
            self.leaving
                .insert(room_user.clone(), now + LEAVE_GRACE_PERIOD);
            self.leave_deadlines
                .insert((now + LEAVE_GRACE_PERIOD, room_user.clone()));
        }
    }

    /// A socket has come into a room, and is to know who is there.
    pub(super) fn queue_user_list(&mut self, room_user: &RoomUser, socket: &Arc<str>) {
        let key = (room_user.namespace.clone(), room_user.room.clone());
        self.pending
            .push_back(PendingEvent::UserListFor(socket.clone(), key));
    }

    /// The next that is to be told now, or when there may be more.
    pub(super) fn next_event(&mut self, now: Instant) -> Result<PresenceEvent, Option<Instant>> {
        match self.pending.pop_front() {
            Some(PendingEvent::Joined(room_user)) => {
                let key = (room_user.namespace.clone(), room_user.room.clone());
                let users = self.announced.entry(key).or_default();
                users.insert(room_user.user.clone());
                return Ok(PresenceEvent::Joined(room_user));
            }
            Some(PendingEvent::UserListFor(socket, key)) => {
                let users = self.announced.get(&key);
                return Ok(PresenceEvent::UserList {
                    socket,
                    count: users.map_or(0, BTreeSet::len),
                    users: users
                        .into_iter()
                        .flatten()
                        .take(MAX_LISTED_USERS)
                        .cloned()
                        .collect(),
                    namespace: key.0,
                    room: key.1,
                });
            }
            None => {}
        }
        match self.leave_deadlines.first() {
            Some((end, _)) if *end > now => return Err(Some(*end)),
            None => return Err(None),
            Some(_) => {}
        }
        let (_, room_user) = self.leave_deadlines.pop_first().ok_or(None)?;
        self.leaving.remove(&room_user);
        let key = (room_user.namespace.clone(), room_user.room.clone());
        if let Some(users) = self.announced.get_mut(&key) {
            users.remove(&room_user.user);
            if users.is_empty() {
                self.announced.remove(&key);
            }
        }
        Ok(PresenceEvent::Left(room_user))
    }

    /// Takes in what a peer says; returns up to which number its users are known.
    pub(super) fn apply_page(
        &mut self,
        node: &str,
        boot: u64,
        page: PresencePage,
        now: Instant,
    ) -> u64 {
        let theirs = self.peers.get(node);
        let known = theirs.filter(|it| it.boot == boot).map_or(0, |it| it.upto);
        if page.after != 0 && page.after != known {
            return known;
        }
        let mut theirs = self.peers.remove(node).unwrap_or_default();
        if page.after == 0 || theirs.boot != boot {
            // Those that are there still come again with what follows.
            let before = std::mem::take(&mut theirs.users);
            before
                .iter()
                .for_each(|room_user| self.remove_user(room_user, now));
        }
        for (room_user, is_present) in page.changes {
            match is_present {
                true if theirs.users.insert(room_user.clone()) => self.add_user(&room_user),
                false if theirs.users.remove(&room_user) => self.remove_user(&room_user, now),
                _ => {}
            }
        }
        theirs.boot = boot;
        theirs.upto = page.upto;
        self.peers.insert(node.into(), theirs);
        page.upto
    }

    /// Only these peers are there.
    pub(super) fn retain_peers(&mut self, node_counts: &[Arc<str>], now: Instant) {
        let gone = self.peers.keys().filter(|node| !node_counts.contains(node));
        let gone: Vec<_> = gone.cloned().collect();
        for node in gone {
            let theirs = self.peers.remove(&node).unwrap_or_default();
            theirs
                .users
                .iter()
                .for_each(|room_user| self.remove_user(room_user, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room_user(number: usize) -> RoomUser {
        RoomUser {
            namespace: "/".into(),
            room: "r".into(),
            user: format!("u{number}").into(),
        }
    }

    #[test]
    fn rejoin_within_grace_period_emits_nothing() {
        let (mut view, begin) = (PresenceView::default(), Instant::now());
        let ann = room_user(1);
        view.add_user(&ann);
        view.add_user(&ann);
        assert_eq!(
            view.next_event(begin),
            Ok(PresenceEvent::Joined(ann.clone()))
        );
        view.remove_user(&ann, begin);
        assert_eq!(view.next_event(begin), Err(None), "another node has her");
        view.remove_user(&ann, begin);
        assert_eq!(
            view.next_event(begin),
            Err(Some(begin + LEAVE_GRACE_PERIOD))
        );
        view.add_user(&ann);
        assert_eq!(view.next_event(begin + LEAVE_GRACE_PERIOD), Err(None));
        view.remove_user(&ann, begin);
        assert_eq!(
            view.next_event(begin + LEAVE_GRACE_PERIOD),
            Ok(PresenceEvent::Left(ann))
        );
        assert!(
            view.announced.is_empty() && view.node_counts.is_empty() && view.leaving.is_empty()
        );
    }

    #[test]
    fn user_list_has_earlier_users_and_is_truncated() {
        let mut view = PresenceView::default();
        let now = Instant::now();
        (0..MAX_LISTED_USERS + 5).for_each(|number| view.add_user(&room_user(number)));
        view.queue_user_list(&room_user(0), &"s".into());
        view.add_user(&room_user(MAX_LISTED_USERS + 5));
        for _ in 0..MAX_LISTED_USERS + 5 {
            assert!(matches!(view.next_event(now), Ok(PresenceEvent::Joined(_))));
        }
        let Ok(PresenceEvent::UserList { count, users, .. }) = view.next_event(now) else {
            panic!("the newcomer is told");
        };
        assert_eq!(
            (count, users.len()),
            (MAX_LISTED_USERS + 5, MAX_LISTED_USERS)
        );
    }
}
