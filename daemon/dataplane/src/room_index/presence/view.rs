//! PURE: this node's view of the users on all nodes, and the presence events for its clients.
//!
//! Leaves are debounced, so that a page reload or a draining node causes no events.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::claims::Claims;

use super::{
    PresenceChangePage, UserInRoom,
    batches::{Batch, Batches, PresenceChanges},
};

/// Delay before a leave is announced. Together with the time to detect a dead node, it stays below
/// 10 s.
const LEAVE_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Maximum number of users listed by name for a joining socket.
const MAX_LISTED_USERS: usize = 1000;

/// Maximum number of users listed by name in a room with batched events. A larger room's updates
/// have only a count, because sending every name to every member takes quadratic time.
const MAX_BATCHED_USERS: usize = if cfg!(test) { 5 } else { 500 };

/// Typical memory of a user in a room, apart from the claims.
const USER_BYTES: usize = 170;
/// Typical memory of one peer's report of that user, including the names.
const PEER_USER_BYTES: usize = 150;

/// Returns the interval of a namespace's room, if its events are batched.
pub(crate) type BatchInterval<'a> = &'a dyn Fn(&str, &str) -> Option<Duration>;

/// A presence event for the members of a room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PresenceEvent {
    /// A user joined.
    UserJoined(UserInRoom),
    /// A user left.
    UserLeft(UserInRoom),
    /// The changes in a room whose events are batched.
    Update {
        namespace: Arc<str>,
        room: Arc<str>,
        user_count: usize,
        /// `None` in a room with too many users to name.
        changes: Option<PresenceChanges>,
    },
    /// The current users.
    CurrentUsers {
        /// The sockets that have just joined, or the room itself.
        recipients: Vec<Arc<str>>,
        namespace: Arc<str>,
        room: Arc<str>,
        user_count: usize,
        users: Vec<Arc<str>>,
        /// The claims of those of `users` who have any.
        claims: Vec<(Arc<str>, Claims)>,
    },
}

pub(super) type NamespacedRoom = (Arc<str>, Arc<str>);

/// A queued event. User lists are built only when dequeued, so that they reflect all earlier
/// events.
#[derive(Debug)]
enum PendingEvent {
    UserJoined(UserInRoom),
    UserLeft(UserInRoom),
    /// A socket that needs the room's user list.
    ListForSocket(Arc<str>, NamespacedRoom),
}

#[derive(Debug, Default)]
pub(super) struct PresenceView {
    /// The users that each peer has reported.
    users_by_peer: HashMap<Arc<str>, PeerUsers>,
    /// Number of nodes on which each user is present.
    node_count_by_user: HashMap<UserInRoom, usize>,
    /// The users whose join has been announced to clients, by room.
    announced_users_by_room: HashMap<NamespacedRoom, BTreeMap<Arc<str>, Claims>>,
    /// The size of the claims in `announced_users_by_room`.
    claim_bytes: usize,
    /// Users who have left a room, each with the time at which that is announced unless they
    /// rejoin.
    leave_announcement_time_by_user: HashMap<UserInRoom, Instant>,
    leave_announcement_queue: BTreeSet<(Instant, UserInRoom)>,
    pending_events: VecDeque<PendingEvent>,
    batches: Batches,
    /// The `presence:here` to return next, after the update of the same batch.
    list_after_update: Option<PresenceEvent>,
}

#[derive(Debug, Default)]
struct PeerUsers {
    boot_id: u64,
    applied_seq: u64,
    users: HashSet<UserInRoom>,
}

impl PendingEvent {
    fn room(&self) -> NamespacedRoom {
        match self {
            Self::UserJoined(who) | Self::UserLeft(who) => {
                (who.namespace.clone(), who.room.clone())
            }
            Self::ListForSocket(_, room) => room.clone(),
        }
    }
}

impl PresenceView {
    pub(super) fn memory_bytes(&self) -> usize {
        let user_count = self.node_count_by_user.len() + self.leave_announcement_queue.len();
        let peer_user_count: usize = self.users_by_peer.values().map(|it| it.users.len()).sum();
        user_count * USER_BYTES + peer_user_count * PEER_USER_BYTES + self.claim_bytes
    }

    /// Counts a user as present on one more node.
    pub(super) fn add_user(&mut self, room_user: &UserInRoom) {
        let node_counts = self
            .node_count_by_user
            .entry(room_user.clone())
            .or_default();
        *node_counts += 1;
        if *node_counts > 1 {
            return;
        }
        match self.leave_announcement_time_by_user.remove(room_user) {
            Some(end) => drop(
                self.leave_announcement_queue
                    .remove(&(end, room_user.clone())),
            ),
            None => self
                .pending_events
                .push_back(PendingEvent::UserJoined(room_user.clone())),
        }
    }

    /// Counts a user as present on one node fewer. When no node is left, starts the delay before
    /// the user's leave is announced.
    pub(super) fn remove_user(&mut self, room_user: &UserInRoom, now: Instant) {
        let Some(node_counts) = self.node_count_by_user.get_mut(room_user) else {
            return;
        };
        *node_counts -= 1;
        if *node_counts == 0 {
            self.node_count_by_user.remove(room_user);
            self.leave_announcement_time_by_user
                .insert(room_user.clone(), now + LEAVE_GRACE_PERIOD);
            self.leave_announcement_queue
                .insert((now + LEAVE_GRACE_PERIOD, room_user.clone()));
        }
    }

    /// Queues the user list for a socket that joined a room.
    pub(super) fn queue_user_list(&mut self, room_user: &UserInRoom, socket: &Arc<str>) {
        let key = (room_user.namespace.clone(), room_user.room.clone());
        self.pending_events
            .push_back(PendingEvent::ListForSocket(socket.clone(), key));
    }

    /// Returns the next event that is due, or else the time at which to check again.
    pub(super) fn next_event(
        &mut self,
        now: Instant,
        batch_interval: BatchInterval<'_>,
    ) -> Result<PresenceEvent, Option<Instant>> {
        if let Some(list) = self.list_after_update.take() {
            return Ok(list);
        }
        while let Some(pending) = self
            .pending_events
            .pop_front()
            .or_else(|| self.pop_due_leave(now))
        {
            let room = pending.room();
            self.record_announcement(&room, &pending);
            let Some(interval) = batch_interval(&room.0, &room.1) else {
                return Ok(match pending {
                    PendingEvent::UserJoined(who) => PresenceEvent::UserJoined(who),
                    PendingEvent::UserLeft(who) => PresenceEvent::UserLeft(who),
                    PendingEvent::ListForSocket(socket_id, _) => {
                        self.list_users(room, vec![socket_id], MAX_LISTED_USERS)
                    }
                });
            };
            let batch = self.batches.open(room, interval, now);
            match pending {
                PendingEvent::UserJoined(who) => batch.changes.add_join(who.user, who.claims),
                PendingEvent::UserLeft(who) => batch.changes.add_leave(who.user),
                PendingEvent::ListForSocket(socket_id, _) => batch.new_sockets.push(socket_id),
            }
        }
        if let Some((room, batch)) = self.batches.pop_due(now) {
            return Ok(self.announce_batch(room, batch));
        }
        let next_leave = self.leave_announcement_queue.first().map(|(at, _)| *at);
        Err(next_leave
            .into_iter()
            .chain(self.batches.next_due_time())
            .min())
    }

    fn pop_due_leave(&mut self, now: Instant) -> Option<PendingEvent> {
        self.leave_announcement_queue
            .first()
            .filter(|(at, _)| *at <= now)?;
        let (_, room_user) = self.leave_announcement_queue.pop_first()?;
        self.leave_announcement_time_by_user.remove(&room_user);
        Some(PendingEvent::UserLeft(room_user))
    }

    fn record_announcement(&mut self, room: &NamespacedRoom, event: &PendingEvent) {
        match event {
            PendingEvent::UserJoined(who) => {
                let users = self
                    .announced_users_by_room
                    .entry(room.clone())
                    .or_default();
                let replaced = users.insert(who.user.clone(), who.claims.clone());
                self.claim_bytes += who.claims.byte_len();
                self.claim_bytes -= replaced.map_or(0, |it| it.byte_len());
            }
            PendingEvent::UserLeft(who) => {
                if let Some(users) = self.announced_users_by_room.get_mut(room) {
                    self.claim_bytes -= users.remove(&who.user).map_or(0, |it| it.byte_len());
                    if users.is_empty() {
                        self.announced_users_by_room.remove(room);
                    }
                }
            }
            PendingEvent::ListForSocket(..) => {}
        }
    }

    /// Returns the first event of a batch that is not empty, and queues the second, if any.
    fn announce_batch(&mut self, room: NamespacedRoom, batch: Batch) -> PresenceEvent {
        let Batch {
            changes,
            new_sockets,
            ..
        } = batch;
        let user_count = self
            .announced_users_by_room
            .get(&room)
            .map_or(0, BTreeMap::len);
        let previous_count = user_count + changes.left.len() - changes.joined.len();
        let is_small = user_count <= MAX_BATCHED_USERS;
        if is_small && previous_count > MAX_BATCHED_USERS {
            // The members' lists are outdated.
            return self.list_users(room.clone(), vec![room.1], MAX_BATCHED_USERS);
        }
        if changes.is_empty() {
            return self.list_users(room, new_sockets, MAX_BATCHED_USERS);
        }
        if !new_sockets.is_empty() {
            self.list_after_update =
                Some(self.list_users(room.clone(), new_sockets, MAX_BATCHED_USERS));
        }
        PresenceEvent::Update {
            namespace: room.0,
            room: room.1,
            user_count,
            changes: is_small.then_some(changes),
        }
    }

    fn list_users(
        &self,
        room: NamespacedRoom,
        recipients: Vec<Arc<str>>,
        limit: usize,
    ) -> PresenceEvent {
        let users = self.announced_users_by_room.get(&room);
        let listed = users.into_iter().flatten().take(limit);
        let with_claims = listed.clone().filter(|(_, claims)| !claims.is_absent());
        PresenceEvent::CurrentUsers {
            recipients,
            user_count: users.map_or(0, BTreeMap::len),
            users: listed.map(|(user, _)| user.clone()).collect(),
            claims: with_claims
                .map(|(user, it)| (user.clone(), it.clone()))
                .collect(),
            namespace: room.0,
            room: room.1,
        }
    }

    /// Applies a page from a peer. Returns the sequence number up to which that peer's users are
    /// now known.
    pub(super) fn apply_peer_changes(
        &mut self,
        node: &str,
        boot: u64,
        page: PresenceChangePage,
        now: Instant,
    ) -> u64 {
        let theirs = self.users_by_peer.get(node);
        let known = theirs
            .filter(|it| it.boot_id == boot)
            .map_or(0, |it| it.applied_seq);
        if page.after_seq != 0 && page.after_seq != known {
            return known;
        }
        let mut theirs = self.users_by_peer.remove(node).unwrap_or_default();
        if page.after_seq == 0 || theirs.boot_id != boot {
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
        theirs.boot_id = boot;
        theirs.applied_seq = page.up_to_seq;
        self.users_by_peer.insert(node.into(), theirs);
        page.up_to_seq
    }

    /// Removes the users of all peers other than `nodes`.
    pub(super) fn retain_peers(&mut self, node_counts: &[Arc<str>], now: Instant) {
        let gone = self
            .users_by_peer
            .keys()
            .filter(|node| !node_counts.contains(node));
        let gone: Vec<_> = gone.cloned().collect();
        for node in gone {
            let theirs = self.users_by_peer.remove(&node).unwrap_or_default();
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

    fn user_in_room(number: usize) -> UserInRoom {
        UserInRoom {
            claims: Claims::default(),
            namespace: "/".into(),
            room: "r".into(),
            user: format!("u{number}").into(),
        }
    }

    #[test]
    fn rejoin_within_grace_period_emits_nothing() {
        let (mut view, begin) = (PresenceView::default(), Instant::now());
        let ann = user_in_room(1);
        view.add_user(&ann);
        view.add_user(&ann);
        assert_eq!(
            view.next_event(begin, &|_, _| None),
            Ok(PresenceEvent::UserJoined(ann.clone()))
        );
        view.remove_user(&ann, begin);
        assert_eq!(
            view.next_event(begin, &|_, _| None),
            Err(None),
            "the user is still on another node"
        );
        view.remove_user(&ann, begin);
        assert_eq!(
            view.next_event(begin, &|_, _| None),
            Err(Some(begin + LEAVE_GRACE_PERIOD))
        );
        view.add_user(&ann);
        assert_eq!(
            view.next_event(begin + LEAVE_GRACE_PERIOD, &|_, _| None),
            Err(None)
        );
        view.remove_user(&ann, begin);
        assert_eq!(
            view.next_event(begin + LEAVE_GRACE_PERIOD, &|_, _| None),
            Ok(PresenceEvent::UserLeft(ann))
        );
        assert!(
            view.announced_users_by_room.is_empty()
                && view.node_count_by_user.is_empty()
                && view.leave_announcement_time_by_user.is_empty()
        );
    }

    #[test]
    fn joining_socket_gets_truncated_list_of_present_users() {
        let mut view = PresenceView::default();
        let now = Instant::now();
        (0..MAX_LISTED_USERS + 5).for_each(|number| view.add_user(&user_in_room(number)));
        view.queue_user_list(&user_in_room(0), &"s".into());
        view.add_user(&user_in_room(MAX_LISTED_USERS + 5));
        for _ in 0..MAX_LISTED_USERS + 5 {
            assert!(matches!(
                view.next_event(now, &|_, _| None),
                Ok(PresenceEvent::UserJoined(_))
            ));
        }
        let Ok(PresenceEvent::CurrentUsers {
            user_count, users, ..
        }) = view.next_event(now, &|_, _| None)
        else {
            panic!("expected a user list");
        };
        assert_eq!(
            (user_count, users.len()),
            (MAX_LISTED_USERS + 5, MAX_LISTED_USERS)
        );
    }
}
