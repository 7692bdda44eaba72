//! Presence: which users are in each presence-enabled room, across the cluster.
//!
//! Shards report local joins and leaves. The relay syncs them with peers and emits the resulting
//! events to room members. Each node notifies its clients from its own view, in which a user's joins
//! and leaves alternate, so clients see matching pairs even if other nodes fail.
//!
//! | module | contents |
//! |---|---|
//! | `local_users` | PURE: this node's users, and their change log for peers |
//! | `view` | PURE: the users of all nodes, and the events for room members |

mod local_users;
mod view;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use local_users::LocalUsers;
pub(crate) use local_users::{PeerProgress, PresencePage};
pub(crate) use view::PresenceEvent;
use view::PresenceView;

/// A user in a room.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RoomUser {
    pub(crate) namespace: Arc<str>,
    pub(crate) room: Arc<str>,
    pub(crate) user: Arc<str>,
}

/// Presence state of a node.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    state: Mutex<State>,
    /// Notified when there may be events for room members.
    pub(crate) view_changed: Notify,
    /// Notified when there may be changes for peers.
    pub(crate) local_changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    local: LocalUsers,
    view: PresenceView,
}

impl Presence {
    /// Records that one of a user's sockets joined a room.
    pub(crate) fn enter(&self, room_user: RoomUser, socket: &Arc<str>) {
        let mut state = self.state();
        if state.local.enter(&room_user) {
            state.view.add_user(&room_user);
            self.local_changed.notify_one();
        }
        state.view.queue_user_list(&room_user, socket);
        drop(state);
        self.view_changed.notify_one();
    }

    /// Records that one of a user's sockets left a room.
    pub(crate) fn leave(&self, room_user: &RoomUser) {
        let mut state = self.state();
        if !state.local.leave(room_user) {
            return;
        }
        state.view.remove_user(room_user, Instant::now());
        drop(state);
        self.local_changed.notify_one();
        self.view_changed.notify_one();
    }

    /// Queues the user list for a socket that rejoined before its leave took effect, and may have
    /// discarded its list.
    pub(crate) fn resend_user_list(&self, room_user: &RoomUser, socket: &Arc<str>) {
        self.state().view.queue_user_list(room_user, socket);
        self.view_changed.notify_one();
    }

    /// Returns the next event that is due, or else the time at which to check again.
    pub(crate) fn next_event(&self, now: Instant) -> Result<PresenceEvent, Option<Instant>> {
        self.state().view.next_event(now)
    }

    /// Returns the next page of changes for a peer, and the progress that the page starts from.
    pub(crate) fn next_page(&self, progress: PeerProgress) -> (PresencePage, PeerProgress) {
        self.state().local.next_page(progress)
    }

    /// Prunes the leaves up to sequence `number`, which all peers have acknowledged.
    pub(crate) fn prune_acked(&self, number: u64) {
        self.state().local.prune(number);
    }

    /// Applies a page from a peer. Returns the sequence number up to which that peer's users are
    /// now known.
    pub(crate) fn apply_page(&self, node: &str, boot: u64, page: PresencePage) -> u64 {
        let known = self
            .state()
            .view
            .apply_page(node, boot, page, Instant::now());
        self.view_changed.notify_one();
        known
    }

    /// Removes the users of all peers other than `nodes`.
    pub(crate) fn retain_peers(&self, nodes: &[Arc<str>]) {
        self.state().view.retain_peers(nodes, Instant::now());
        self.view_changed.notify_one();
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

    fn room_user(user: u8) -> RoomUser {
        RoomUser {
            namespace: "/".into(),
            room: "r".into(),
            user: format!("u{}", user % 16).into(),
        }
    }

    /// Syncs all of `from`'s changes to `to`, as the relay does.
    fn sync_pages(from: &Presence, to: &Presence, progress: &mut PeerProgress) {
        for _ in 0..1000 {
            let (page, before) = from.next_page(*progress);
            let upto = page.upto;
            let is_last = page.changes.is_empty();
            *progress = before;
            progress.upto = to.apply_page("other", 1, page);
            if is_last && progress.upto == upto {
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
            steps in proptest::collection::vec((0u8..6, any::<u8>()), 0..80))
        {
            let (here, there) = (Presence::default(), Presence::default());
            let socket: Arc<str> = "s".into();
            let mut counts: BTreeMap<RoomUser, (u32, u32)> = BTreeMap::new();
            let mut known: BTreeSet<Arc<str>> = BTreeSet::new();
            let (mut acked, mut now) = (PeerProgress::default(), Instant::now());
            let mut listen = |now: Instant| {
                while let Ok(event) = here.next_event(now) {
                    match event {
                        PresenceEvent::Joined(who) => prop_assert!(known.insert(who.user)),
                        PresenceEvent::Left(who) => prop_assert!(known.remove(&who.user)),
                        PresenceEvent::UserList { users, .. } => {
                            let users: BTreeSet<_> = users.into_iter().collect();
                            prop_assert_eq!(&users, &known);
                        }
                    }
                }
                Ok(())
            };
            for (op, user) in steps {
                let who = room_user(user);
                let count = counts.entry(who.clone()).or_default();
                match op {
                    0 => { here.enter(who, &socket); count.0 += 1; }
                    1 if count.0 > 0 => { here.leave(&who); count.0 -= 1; }
                    2 => { there.enter(who, &socket); count.1 += 1; }
                    3 if count.1 > 0 => { there.leave(&who); count.1 -= 1; }
                    4 => sync_pages(&there, &here, &mut acked),
                    5 if user < 40 => { here.retain_peers(&[]); now += Duration::from_secs(1); }
                    // Simulate a lost response.
                    5 if user < 80 => { here.apply_page("other", 1, there.next_page(acked).0); }
                    5 if user < 120 => there.prune_acked(acked.upto),
                    _ => now += Duration::from_millis(u64::from(user) * 20),
                }
                listen(now)?;
            }
            sync_pages(&there, &here, &mut acked);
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
