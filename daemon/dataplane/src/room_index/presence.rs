//! Presence: which users are in each presence-enabled room, across the cluster.
//!
//! Shards report local joins and leaves. The relay syncs them with peers and emits the resulting
//! events to room members. Each node notifies its clients from its own view, in which a user's joins
//! and leaves alternate, so clients see matching pairs even if other nodes fail.
//!
//! | module | contents |
//! |---|---|
//! | `batches` | PURE: the changes of rooms whose events are batched |
//! | `local_users` | PURE: this node's users, and their change log for peers |
//! | `view` | PURE: the users of all nodes, and the events for room members |

mod batches;
mod local_users;
mod view;

use std::{
    cmp::Ordering,
    hash::{Hash, Hasher},
    sync::Arc,
    time::Instant,
};

use local_users::LocalUsers;
pub(crate) use local_users::{PeerSyncProgress, PresenceChangePage};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tidings_common::claims::Claims;
use tokio::sync::Notify;
pub(crate) use view::PresenceEvent;
use view::{BatchInterval, PresenceView};

/// A user in a room. Comparisons ignore the claims.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UserInRoom {
    pub(crate) namespace: Arc<str>,
    pub(crate) room: Arc<str>,
    pub(crate) user: Arc<str>,
    /// What the room's members are told about the user.
    #[serde(default, skip_serializing_if = "Claims::is_absent")]
    pub(crate) claims: Claims,
}

impl UserInRoom {
    fn key(&self) -> (&str, &str, &str) {
        (&self.namespace, &self.room, &self.user)
    }
}

impl PartialEq for UserInRoom {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for UserInRoom {}

impl Hash for UserInRoom {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl Ord for UserInRoom {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for UserInRoom {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Presence state of a node.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    state: Mutex<PresenceState>,
    /// Notified when there may be events for room members.
    pub(crate) cluster_view_changed: Notify,
    /// Notified when there may be changes for peers.
    pub(crate) local_users_changed: Notify,
}

#[derive(Debug, Default)]
struct PresenceState {
    local_users: LocalUsers,
    cluster_view: PresenceView,
}

impl Presence {
    /// Records that one of a user's sockets joined a room. Queues the user list for `recipient`.
    pub(crate) fn on_socket_joined(&self, room_user: UserInRoom, recipient: Option<&Arc<str>>) {
        let mut state = self.state();
        if state.local_users.add_socket(&room_user) {
            state.cluster_view.add_user(&room_user);
            self.local_users_changed.notify_one();
        }
        if let Some(socket) = recipient {
            state.cluster_view.queue_user_list(&room_user, socket);
        }
        drop(state);
        self.cluster_view_changed.notify_one();
    }

    /// Records that one of a user's sockets left a room.
    pub(crate) fn on_socket_left(&self, room_user: &UserInRoom) {
        let mut state = self.state();
        if !state.local_users.remove_socket(room_user) {
            return;
        }
        state.cluster_view.remove_user(room_user, Instant::now());
        drop(state);
        self.local_users_changed.notify_one();
        self.cluster_view_changed.notify_one();
    }

    /// Queues a room's user list for a member that has none yet, or may have discarded it.
    pub(crate) fn resend_user_list(&self, room_user: &UserInRoom, socket: &Arc<str>) {
        self.state().cluster_view.queue_user_list(room_user, socket);
        self.cluster_view_changed.notify_one();
    }

    /// Returns the next event that is due, or else the time at which to check again.
    pub(crate) fn next_event(
        &self,
        now: Instant,
        batch_interval: BatchInterval<'_>,
    ) -> Result<PresenceEvent, Option<Instant>> {
        self.state().cluster_view.next_event(now, batch_interval)
    }

    /// Returns the next page of changes for a peer, and the progress that the page starts from.
    pub(crate) fn next_changes_page_for_peer(
        &self,
        progress: PeerSyncProgress,
    ) -> (PresenceChangePage, PeerSyncProgress) {
        self.state().local_users.next_changes_page(progress)
    }

    /// Prunes the leaves up to sequence `number`, which all peers have acknowledged.
    pub(crate) fn prune_acked_departures(&self, number: u64) {
        self.state().local_users.prune_acked_departures(number);
    }

    /// Applies a page from a peer. Returns the sequence number up to which that peer's users are
    /// now known.
    pub(crate) fn apply_peer_changes(
        &self,
        node: &str,
        boot: u64,
        page: PresenceChangePage,
    ) -> u64 {
        let known = self
            .state()
            .cluster_view
            .apply_peer_changes(node, boot, page, Instant::now());
        self.cluster_view_changed.notify_one();
        known
    }

    /// Removes the users of all peers other than `nodes`.
    pub(crate) fn retain_peers(&self, nodes: &[Arc<str>]) {
        self.state()
            .cluster_view
            .retain_peers(nodes, Instant::now());
        self.cluster_view_changed.notify_one();
    }

    /// Returns the estimated memory of all nodes' users.
    pub(crate) fn memory_bytes(&self) -> usize {
        let state = self.state();
        state.local_users.memory_bytes() + state.cluster_view.memory_bytes()
    }

    fn state(&self) -> MutexGuard<'_, PresenceState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        time::Duration,
    };

    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn user_in_room(user: u8) -> UserInRoom {
        UserInRoom {
            claims: Claims::default(),
            namespace: "/".into(),
            room: "r".into(),
            user: format!("u{}", user % 16).into(),
        }
    }

    /// Syncs all of `from`'s changes to `to`, as the relay does.
    fn sync_all_presence_changes(from: &Presence, to: &Presence, progress: &mut PeerSyncProgress) {
        for _ in 0..1000 {
            let (page, before) = from.next_changes_page_for_peer(*progress);
            let upto = page.up_to_seq;
            let is_last = page.changes.is_empty();
            *progress = before;
            progress.acked_seq = to.apply_peer_changes("other", 1, page);
            if is_last && progress.acked_seq == upto {
                return;
            }
        }
        panic!("presence sync did not finish");
    }

    proptest! {
        /// One node syncs from another over a lossy link and sometimes drops its state. The view
        /// must converge, and each user's joins and leaves must alternate.
        #[test]
        fn joins_and_leaves_alternate_and_converge(
            steps in proptest::collection::vec((0u8..6, any::<u8>()), 0..80),
            interval in proptest::option::of((1..3000u64).prop_map(Duration::from_millis)))
        {
            let (here, there) = (Presence::default(), Presence::default());
            let socket: Arc<str> = "s".into();
            let mut counts: BTreeMap<UserInRoom, (u32, u32)> = BTreeMap::new();
            let mut known: BTreeSet<Arc<str>> = BTreeSet::new();
            let (mut acked, mut now) = (PeerSyncProgress::default(), Instant::now());
            // The last count, and whether `known` has all users.
            let (mut known_count, mut is_complete) = (0, true);
            let mut listen = |now: Instant| {
                while let Ok(event) = here.next_event(now, &|_, _| interval) {
                    match event {
                        PresenceEvent::UserJoined(who) => prop_assert!(known.insert(who.user)),
                        PresenceEvent::UserLeft(who) => prop_assert!(known.remove(&who.user)),
                        PresenceEvent::Update { changes: None, user_count, .. } => {
                            (known_count, is_complete) = (user_count, false);
                        }
                        PresenceEvent::Update { changes: Some(changes), user_count, .. } => {
                            prop_assert!(changes.left.iter().all(|user| known.remove(user)));
                            prop_assert!(changes.joined.into_keys().all(|user| known.insert(user)));
                            prop_assert!(is_complete && known.len() == user_count);
                        }
                        PresenceEvent::CurrentUsers { users, recipients, room, .. } => {
                            let users: BTreeSet<_> = users.into_iter().collect();
                            if recipients == [room] {
                                (known, is_complete) = (users, true);
                            } else if is_complete {
                                prop_assert_eq!(&users, &known);
                            }
                        }
                    }
                }
                Ok(())
            };
            for (op, user) in steps {
                let who = user_in_room(user);
                let count = counts.entry(who.clone()).or_default();
                match op {
                    0 => { here.on_socket_joined(who, Some(&socket)); count.0 += 1; }
                    1 if count.0 > 0 => { here.on_socket_left(&who); count.0 -= 1; }
                    2 => { there.on_socket_joined(who, Some(&socket)); count.1 += 1; }
                    3 if count.1 > 0 => { there.on_socket_left(&who); count.1 -= 1; }
                    4 => sync_all_presence_changes(&there, &here, &mut acked),
                    5 if user < 40 => { here.retain_peers(&[]); now += Duration::from_secs(1); }
                    // Simulate a lost response.
                    5 if user < 80 => { here.apply_peer_changes("other", 1, there.next_changes_page_for_peer(acked).0); }
                    5 if user < 120 => there.prune_acked_departures(acked.acked_seq),
                    _ => now += Duration::from_millis(u64::from(user) * 20),
                }
                listen(now)?;
            }
            sync_all_presence_changes(&there, &here, &mut acked);
            listen(Instant::now() + Duration::from_secs(3600))?;
            let there: BTreeSet<_> = counts
                .into_iter()
                .filter(|(_, (here, there))| here + there > 0)
                .map(|(who, _)| who.user)
                .collect();
            match is_complete {
                true => prop_assert_eq!(known, there),
                false => prop_assert_eq!(known_count, there.len()),
            }
        }
    }

    #[test]
    fn batches_are_an_interval_apart() {
        let (presence, start, interval) =
            (Presence::default(), Instant::now(), Duration::from_secs(1));
        let next = |now| presence.next_event(now, &|_, _| Some(interval));
        let joined_at = |now| {
            let events = std::iter::from_fn(|| next(now).ok());
            let joined = events.filter_map(|event| match event {
                PresenceEvent::Update { changes, .. } => Some(changes?.joined.len()),
                _ => None,
            });
            joined.collect::<Vec<_>>()
        };
        let socket: Arc<str> = "s".into();
        let join = |user| presence.on_socket_joined(user_in_room(user), Some(&socket));
        join(1);
        assert_eq!(joined_at(start), [1]);
        join(2);
        join(3);
        assert_eq!(next(start), Err(Some(start + interval)));
        assert_eq!(joined_at(start + interval), [2]);
        assert_eq!(
            next(start + 2 * interval),
            Err(None),
            "a quiet room has no batch"
        );
    }
}
