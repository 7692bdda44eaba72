//! PURE: this node's view of the users on all nodes, and the presence events for its clients.
//!
//! Leaves are debounced, so that a page reload or a draining node causes no events.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::claims::Claims;

use super::{
    EntryChange, EntryStatus, LEAVE_GRACE_PERIOD, NamespacedRoom, PresenceEntry, StateEntry,
    UserInRoom,
    batches::{Batch, Batches, PresenceChanges},
    states::States,
};

/// Minimum time between two events with a room's states, unless the room has its own interval.
const STATE_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of states listed for a joining socket.
const MAX_LISTED_STATES: usize = 2000;

/// Maximum number of users listed by name for a joining socket.
const MAX_LISTED_USERS: usize = 1000;

/// Maximum number of users listed by name in a room with batched events. A larger room's updates
/// have only a count, because sending every name to every member takes quadratic time.
const MAX_BATCHED_USERS: usize = if cfg!(test) { 5 } else { 500 };

/// Typical memory of a user in a room, apart from the claims.
const USER_BYTES: usize = 170;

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
        states: Vec<Arc<StateEntry>>,
    },
    /// States have changed or ended.
    States {
        room: NamespacedRoom,
        states: Vec<Arc<StateEntry>>,
    },
}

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
    states: States,
    /// The changes that have yet to enter `state_batches`.
    changed_states: VecDeque<Arc<StateEntry>>,
    state_batches: Batches,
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
        user_count * USER_BYTES + self.claim_bytes + self.states.memory_bytes
    }

    /// Applies a change at any node. Returns whether it concerns room members.
    pub(super) fn apply(&mut self, change: &EntryChange, now: Instant) -> bool {
        match (&change.entry, change.status) {
            (PresenceEntry::User(user), EntryStatus::Published) => self.add_user(user),
            (PresenceEntry::User(user), _) => self.remove_user(user, now),
            (PresenceEntry::State(entry), status) => {
                let changed = self.states.apply(&change.peer, entry, status, now);
                self.changed_states.extend(changed);
            }
            _ => return false,
        }
        true
    }

    /// Counts a user as present on one more node.
    fn add_user(&mut self, room_user: &UserInRoom) {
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
    fn remove_user(&mut self, room_user: &UserInRoom, now: Instant) {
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
        if let Some(event) = self.next_states_event(now, batch_interval) {
            return Ok(event);
        }
        let due_times = [
            self.leave_announcement_queue.first().map(|(at, _)| *at),
            self.batches.next_due_time(),
            self.states.next_expiry(),
            self.state_batches.next_due_time(),
        ];
        Err(due_times.into_iter().flatten().min())
    }

    fn next_states_event(
        &mut self,
        now: Instant,
        batch_interval: BatchInterval<'_>,
    ) -> Option<PresenceEvent> {
        while let Some(entry) = self
            .changed_states
            .pop_front()
            .or_else(|| self.states.pop_expired(now))
        {
            let room = entry.room.clone();
            let interval = batch_interval(&room.0, &room.1).unwrap_or(STATE_INTERVAL);
            let batch = self.state_batches.open(room, interval, now);
            batch.states.insert(entry.socket.clone(), entry);
        }
        while let Some((room, batch)) = self.state_batches.pop_due(now) {
            // The members of a larger room get a whole list when it shrinks.
            if batch_interval(&room.0, &room.1).is_none()
                || self.count_at_last_batch(&room) <= MAX_BATCHED_USERS
            {
                let states = batch.states.into_values().collect();
                return Some(PresenceEvent::States { room, states });
            }
        }
        None
    }

    /// Returns the number of users that the members of a batched room were last told.
    fn count_at_last_batch(&self, room: &NamespacedRoom) -> usize {
        let count = self.announced_users_by_room.get(room);
        let count = count.map_or(0, BTreeMap::len);
        self.batches.get(room).map_or(count, |batch| {
            count + batch.changes.left.len() - batch.changes.joined.len()
        })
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
        let first_unlisted = users.filter(|it| it.len() > limit);
        let first_unlisted = first_unlisted.and_then(|it| it.keys().nth(limit));
        let states = self.states.in_room(&room);
        let states = states.filter(|it| first_unlisted.is_none_or(|user| it.user < *user));
        PresenceEvent::CurrentUsers {
            states: states.take(MAX_LISTED_STATES).cloned().collect(),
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
