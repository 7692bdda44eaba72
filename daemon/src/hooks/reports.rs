//! Reports rooms, users and disconnects from the presence data of the whole cluster.
//!
//! | module | purpose |
//! |---|---|
//! | `reporter` | settles the ledgers' records as they become due |
//! | `send` | builds a report, and handles its result |
//! | `sockets` | publishes this node's sockets |
//! | `queries` | the questions of peers and backends |
//! | `persist` | writes and restores the ledgers' rows |
//! | `handover` | passes a draining node's duties on |

mod handover;
mod persist;
mod queries;
mod reporter;
mod send;
mod sockets;

use std::{
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Instant,
};

use parking_lot::Mutex;
use tidings_dataplane::{
    ingress::relay::ClusterRelay,
    room_index::{EntryChange, Presence, PresenceEntry, RoomIndex},
};

pub(crate) use self::queries::ListRoomsError;
use super::{
    Hook, Hooks,
    election::Election,
    ledger::{Fact, Question},
    routes::Routes,
};

/// The state of the reports that all hooks share.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) routes: Routes,
    room_index: OnceLock<Arc<RoomIndex>>,
    election: Mutex<Election>,
    /// When to send `connect` again for this node's sockets, which were reported as gone.
    announce_sockets_at: Mutex<Option<Instant>>,
    /// Whether the node is about to stop, and so begins nothing new.
    is_leaving: AtomicBool,
}

impl Reports {
    pub(super) fn new(routes: Routes) -> Self {
        Self {
            routes,
            ..Self::default()
        }
    }

    fn presence(&self) -> &Presence {
        let room_index = self.room_index.get();
        &room_index
            .expect("hooks are attached before the node serves")
            .presence
    }

    /// Makes the reporter look at the ledgers again.
    fn wake(&self) {
        self.presence().followed_entries_changed.notify_one();
    }

    /// Returns the hook that follows a room or a user, and its name for that.
    fn route_room(&self, entry: &PresenceEntry) -> Option<(usize, Fact)> {
        let (namespace, room, user) = match entry {
            PresenceEntry::Room((namespace, room)) => (namespace, room, None),
            PresenceEntry::User(it) => (&it.namespace, &it.room, Some(&it.user)),
            _ => return None,
        };
        let channel = self.routes.find_room(namespace, room, user.is_some())?;
        Some((channel.hook, Fact::Room(room.clone(), user.cloned())))
    }
}

impl Hooks {
    /// Connects the hooks to the node. Must precede its first client and its first peer.
    pub(crate) fn attach(&self, room_index: &Arc<RoomIndex>, relay: &Arc<ClusterRelay>) {
        let _ = self.reports.room_index.set(room_index.clone());
        for hook in self.iter() {
            let _ = hook.cluster_relay.set(relay.clone());
        }
        if self.reports.routes.is_empty() {
            return;
        }
        let reports = Arc::downgrade(&self.reports);
        room_index
            .presence
            .follow(move |change: &EntryChange| match &change.entry {
                // This node's own sockets enter the ledgers directly.
                PresenceEntry::Socket(_) => change.peer.is_some(),
                PresenceEntry::Reporter(_) => true,
                entry => reports
                    .upgrade()
                    .is_some_and(|it| it.route_room(entry).is_some()),
            });
    }

    /// Returns whether a hook is told when this room becomes occupied or empty.
    pub(crate) fn reports_occupancy(&self, namespace: &str, room: &str) -> bool {
        let routes = &self.reports.routes;
        routes.find_room(namespace, room, false).is_some()
    }

    /// Returns the estimated memory of what the hooks have been told.
    pub(crate) fn ledger_bytes(&self) -> usize {
        self.iter().map(|it| it.ledger.lock().memory_bytes()).sum()
    }

    fn hook_for_question(&self, namespace: &str, question: &Question) -> Option<&Arc<Hook>> {
        let routes = &self.reports.routes;
        let index = match question {
            Question::Room { room, user, .. } => {
                routes.find_room(namespace, room, user.is_some())?.hook
            }
            Question::Socket(entry) => routes.find_socket(entry)?,
        };
        Some(&self.hooks[index])
    }

    fn doubt_rooms(&self) {
        for hook in self.iter() {
            hook.update_ledger(|ledger| ledger.doubt_rooms(Instant::now()));
        }
    }
}
