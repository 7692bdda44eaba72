//! PURE: this node's view of the users on all nodes, and the presence events for its clients.
//!
//! Leaves are debounced, so that a page reload or a draining node causes no events.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{PresencePage, RoomUser};

/// Delay before a leave is announced. Together with the time to detect a dead node, it stays below
/// 10 s.
const LEAVE_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Maximum number of users listed by name for a joining socket.
const MAX_LISTED_USERS: usize = 1000;

/// A presence event for the members of a room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PresenceEvent {
    /// A user joined.
    Joined(RoomUser),
    /// A user left.
    Left(RoomUser),
    /// The current users, for one socket that just joined.
    UserList {
        socket: Arc<str>,
        namespace: Arc<str>,
        room: Arc<str>,
        count: usize,
        users: Vec<Arc<str>>,
    },
}

type NamespacedRoom = (Arc<str>, Arc<str>);

/// A queued event. User lists are built only when dequeued, so that they reflect all earlier
/// events.
#[derive(Debug)]
enum PendingEvent {
    Joined(RoomUser),
    /// A socket that needs the room's user list.
    UserListFor(Arc<str>, NamespacedRoom),
}

#[derive(Debug, Default)]
pub(super) struct PresenceView {
    /// The users that each peer has reported.
    peers: HashMap<Arc<str>, PeerUsers>,
    /// Number of nodes on which each user is present.
    node_counts: HashMap<RoomUser, usize>,
    /// The users whose join has been announced to clients, by room.
    announced: HashMap<NamespacedRoom, BTreeSet<Arc<str>>>,
    /// Users in their grace period, and when it ends.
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
    /// Counts a user as present on one more node.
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

    /// Counts a user as present on one node fewer, and starts the grace period at zero.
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

    /// Queues the user list for a socket that joined a room.
    pub(super) fn queue_user_list(&mut self, room_user: &RoomUser, socket: &Arc<str>) {
        let key = (room_user.namespace.clone(), room_user.room.clone());
        self.pending
            .push_back(PendingEvent::UserListFor(socket.clone(), key));
    }

    /// Returns the next event that is due, or else the time at which to check again.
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

    /// Applies a page from a peer. Returns the sequence number up to which that peer's users are
    /// now known.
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
            // Full sync: users who are still present are added back by the pages that follow.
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

    /// Removes the users of all peers other than `nodes`.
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
        assert_eq!(
            view.next_event(begin),
            Err(None),
            "the user is still on another node"
        );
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
            panic!("expected a user list");
        };
        assert_eq!(
            (count, users.len()),
            (MAX_LISTED_USERS + 5, MAX_LISTED_USERS)
        );
    }
}
