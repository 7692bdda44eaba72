//! Presence: the users, states, watched rooms and sockets of the whole cluster.
//!
//! Each node publishes its own entries, and the relay syncs them with peers. Each node notifies its
//! clients from its own view, in which a user's joins and leaves alternate, so clients see matching
//! pairs even if other nodes fail. Hooks follow the changes of the same entries.
//!
//! | module | contents |
//! |---|---|
//! | `entry` | PURE: the kinds of entries |
//! | `log` | PURE: this node's entries, and their change log for peers |
//! | `replicas` | PURE: the peers' entries |
//! | `batches` | PURE: the changes of rooms whose events are batched |
//! | `states` | PURE: the states of all nodes' sockets |
//! | `view` | PURE: the users of all nodes, and the events for room members |

mod batches;
mod entry;
mod log;
mod replicas;
mod states;
mod view;

use std::{
    cmp::Ordering,
    hash::{Hash, Hasher},
    sync::Arc,
    time::{Duration, Instant},
};

pub use entry::{
    EntryChange, EntryStatus, PresenceEntry, ReporterEntry, SocketEntry, SocketPhase, StateEntry,
};
use log::EntryLog;
pub(crate) use log::{EntryEdit, PeerSyncProgress, PresenceChangePage};
use parking_lot::{Mutex, MutexGuard};
use replicas::Replicas;
use serde::{Deserialize, Serialize};
use tidings_common::{claims::Claims, random};
use tokio::sync::Notify;
pub(crate) use view::PresenceEvent;
use view::{BatchInterval, PresenceView};

/// Time for which an absence goes unreported, so that a reload or a recovery causes no event.
/// Together with the time to detect a dead node, it stays below 10 s.
pub const LEAVE_GRACE_PERIOD: Duration = Duration::from_secs(3);

type NamespacedRoom = (Arc<str>, Arc<str>);

/// Selects the changes that are followed.
type EntryFilter = Box<dyn Fn(&EntryChange) -> bool + Send>;

/// A user in a room. Comparisons ignore the claims.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UserInRoom {
    /// The room's namespace.
    pub namespace: Arc<str>,
    /// The room's name.
    pub room: Arc<str>,
    /// The user's id.
    pub user: Arc<str>,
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
pub struct Presence {
    state: Mutex<PresenceState>,
    /// Identifies this run of the node.
    pub boot_id: u64,
    /// Notified when there may be events for room members.
    pub(crate) cluster_view_changed: Notify,
    /// Notified when there may be changes for peers.
    pub(crate) log_changed: Notify,
    /// Notified when [`Presence::take_changes`] has something to return.
    pub followed_entries_changed: Notify,
}

#[derive(Default)]
struct PresenceState {
    log: EntryLog,
    replicas: Replicas,
    cluster_view: PresenceView,
    is_followed: Option<EntryFilter>,
    /// The changes that the follower has yet to take, which it does every few seconds at most.
    followed_changes: Vec<EntryChange>,
}

impl Default for Presence {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            boot_id: u64::from_ne_bytes(random::bytes()),
            cluster_view_changed: Notify::new(),
            log_changed: Notify::new(),
            followed_entries_changed: Notify::new(),
        }
    }
}

impl std::fmt::Debug for Presence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Presence").finish_non_exhaustive()
    }
}

impl Presence {
    /// Starts to collect the selected changes, at all nodes. Must precede the first.
    pub fn follow(&self, is_followed: impl Fn(&EntryChange) -> bool + Send + 'static) {
        self.state().is_followed = Some(Box::new(is_followed));
    }

    /// Returns the collected changes, in order.
    pub fn take_changes(&self) -> Vec<EntryChange> {
        std::mem::take(&mut self.state().followed_changes)
    }

    /// Adds or replaces an entry of this node.
    pub fn publish(&self, entry: PresenceEntry) {
        self.edit(entry, EntryEdit::Set);
    }

    /// Removes a published entry. Peers get its last value.
    pub fn withdraw(&self, entry: PresenceEntry) {
        self.edit(entry, EntryEdit::Remove);
    }

    pub(crate) fn edit(&self, entry: PresenceEntry, edit: EntryEdit) {
        self.apply_edit(&mut self.state(), entry, edit);
    }

    /// Records that one of a user's sockets joined a room. Queues the user list for `recipient`.
    pub(crate) fn on_socket_joined(&self, room_user: UserInRoom, recipient: Option<&Arc<str>>) {
        let mut state = self.state();
        let entry = PresenceEntry::User(room_user.clone());
        self.apply_edit(&mut state, entry, EntryEdit::Add);
        if let Some(socket) = recipient {
            state.cluster_view.queue_user_list(&room_user, socket);
            self.cluster_view_changed.notify_one();
        }
    }

    /// Queues a room's user list for a member that has none yet, or may have discarded it.
    pub(crate) fn queue_user_list(&self, room_user: &UserInRoom, socket: &Arc<str>) {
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
        self.state().log.next_changes_page(progress)
    }

    /// Records that all peers have acknowledged the changes up to `seq`.
    pub(crate) fn on_replicated(&self, seq: u64) {
        self.state().log.on_replicated(seq);
    }

    /// Returns the sequence number of this node's last change.
    pub(crate) fn last_seq(&self) -> u64 {
        self.state().log.last_seq
    }

    /// Returns whether all peers have this node's changes up to `seq`.
    pub(crate) fn is_replicated(&self, seq: u64) -> bool {
        self.state().log.replicated_seq >= seq
    }

    /// Returns the sequence number up to which the entries of a peer's run are known.
    pub(crate) fn applied_seq(&self, peer: &str, boot_id: u64) -> u64 {
        self.state().replicas.applied_seq(peer, boot_id)
    }

    /// Applies a page from a peer, and returns the new `applied_seq`.
    pub(crate) fn apply_peer_changes(
        &self,
        peer: &str,
        boot_id: u64,
        page: PresenceChangePage,
    ) -> u64 {
        let mut state = self.state();
        for change in state.replicas.apply_page(&peer.into(), boot_id, page) {
            self.dispatch(&mut state, change);
        }
        state.replicas.applied_seq(peer, boot_id)
    }

    /// Removes the entries of all peers other than `peers`.
    pub(crate) fn retain_peers(&self, peers: &[Arc<str>]) {
        let mut state = self.state();
        for change in state.replicas.remove_peers(|it| !peers.contains(it)) {
            self.dispatch(&mut state, change);
        }
    }

    /// Returns the estimated memory of all nodes' entries.
    pub(crate) fn memory_bytes(&self) -> usize {
        let state = self.state();
        state.log.memory_bytes() + state.replicas.memory_bytes() + state.cluster_view.memory_bytes()
    }

    fn apply_edit(&self, state: &mut PresenceState, entry: PresenceEntry, edit: EntryEdit) {
        let status = match state.log.edit(&entry, edit) {
            Some(true) => EntryStatus::Published,
            Some(false) => EntryStatus::Withdrawn,
            None => return,
        };
        self.log_changed.notify_one();
        let change = EntryChange {
            peer: None,
            entry,
            status,
        };
        self.dispatch(state, change);
    }

    /// Passes a change on to the view and to the follower.
    fn dispatch(&self, state: &mut PresenceState, change: EntryChange) {
        if state.cluster_view.apply(&change, Instant::now()) {
            self.cluster_view_changed.notify_one();
        }
        let is_followed = state.is_followed.as_ref();
        if is_followed.is_some_and(|it| it(&change)) {
            state.followed_changes.push(change);
            self.followed_entries_changed.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, PresenceState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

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
            let is_last = page.is_empty();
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
                        PresenceEvent::States { .. } => prop_assert!(false, "no state was set"),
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
                    1 if count.0 > 0 => { here.withdraw(PresenceEntry::User(who)); count.0 -= 1; }
                    2 => { there.on_socket_joined(who, Some(&socket)); count.1 += 1; }
                    3 if count.1 > 0 => { there.withdraw(PresenceEntry::User(who)); count.1 -= 1; }
                    4 => sync_all_presence_changes(&there, &here, &mut acked),
                    5 if user < 40 => { here.retain_peers(&[]); now += Duration::from_secs(1); }
                    // Simulate a lost response.
                    5 if user < 80 => { here.apply_peer_changes("other", 1, there.next_changes_page_for_peer(acked).0); }
                    5 if user < 120 => there.on_replicated(acked.acked_seq),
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
    fn large_batched_room_gets_states_only_in_its_list_after_it_shrinks() {
        let (presence, start) = (Presence::default(), Instant::now());
        let events_at = |now| {
            let next = || presence.next_event(now, &|_, _| Some(Duration::from_secs(1)));
            Vec::from_iter(std::iter::from_fn(|| next().ok()))
        };
        (0..6).for_each(|user| presence.on_socket_joined(user_in_room(user), None));
        let entry = Arc::new(StateEntry {
            room: ("/".into(), "r".into()),
            socket: "s".into(),
            user: "u0".into(),
            state: Some(crate::login::MemberState {
                json: "1".into(),
                set_at_us: 1,
            }),
        });
        presence.publish(PresenceEntry::State(entry.clone()));
        assert!(matches!(
            events_at(start)[..],
            [PresenceEvent::Update { .. }]
        ));

        presence.withdraw(PresenceEntry::User(user_in_room(5)));
        let events = events_at(Instant::now() + LEAVE_GRACE_PERIOD);
        assert!(
            matches!(&events[..], [PresenceEvent::CurrentUsers { states, .. }] if *states == [entry])
        );
    }

    #[test]
    fn only_a_restart_makes_a_repeated_first_page_lose_a_reporter() {
        let (here, there) = (Presence::default(), Presence::default());
        here.follow(|_| true);
        there.publish(PresenceEntry::Reporter(ReporterEntry { rank: 0, run: 1 }));
        let (page, _) = there.next_changes_page_for_peer(PeerSyncProgress::default());
        let apply = |boot_id| {
            here.apply_peer_changes("other", boot_id, page.clone());
            Vec::from_iter(here.take_changes().iter().map(|it| it.status))
        };
        assert_eq!(apply(1), [EntryStatus::Published]);
        assert_eq!(apply(1), []);
        assert_eq!(apply(2), [EntryStatus::Lost, EntryStatus::Published]);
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
