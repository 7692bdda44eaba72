//! Presence across nodes: syncs this node's users to each peer, and notifies local clients of joins
//! and leaves on any node.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use serde_json::{json, value::to_raw_value};

use super::{
    Relay,
    rpc::{PeerRequest, request_peers},
};
use crate::{
    event::{EmitRequest, Event},
    hub::LocalNode,
    random,
    room_index::{PeerProgress, Presence, PresenceEvent, PresencePage, RoomUser},
};

/// Interval at which a peer is checked even without changes, because it may have considered this
/// node dead and dropped its users.
const RESYNC_INTERVAL: Duration = Duration::from_secs(2);

/// Delay that batches changes into one page.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Timeout for a peer to acknowledge a page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Relay {
    /// Syncs presence to peers and notifies clients for as long as the node runs.
    pub async fn run_presence(&self, local: Arc<LocalNode>) {
        tokio::join!(notify_clients(&local), self.sync_presence_to_peers(&local));
    }

    /// Sends this node's changes to each peer, independently of the others.
    async fn sync_presence_to_peers(&self, local: &LocalNode) {
        let presence = &local.room_index.presence;
        let boot = u64::from_ne_bytes(random::bytes());
        let mut peers: HashMap<Arc<str>, PeerSync> = HashMap::new();
        let mut responses = FuturesUnordered::new();
        loop {
            // All are cancel-safe.
            tokio::select! {
                () = presence.local_changed.notified() => tokio::time::sleep(BATCH_DELAY).await,
                () = tokio::time::sleep(RESYNC_INTERVAL) => {}
                Some((peer, response)) = responses.next() => {
                    if let Some(sync) = peers.get_mut(&peer) {
                        sync.on_response(response);
                    }
                }
            }
            let Some(cluster) = self.cluster() else {
                presence.prune_acked(u64::MAX);
                continue;
            };
            let live = cluster.peers();
            presence.retain_peers(&live);
            peers.retain(|peer, _| live.contains(peer));
            for peer in live {
                let sync = peers.entry(peer.clone()).or_default();
                let Some(page) = sync.next_page(presence) else {
                    continue;
                };
                let request = PeerRequest::Presence {
                    node: local.name().to_owned(),
                    boot,
                    page,
                };
                responses.push(async move {
                    let recipients = std::slice::from_ref(&peer);
                    let (known, _) =
                        request_peers::<u64>(cluster, recipients, &request, REQUEST_TIMEOUT).await;
                    (peer, known.first().copied())
                });
            }
            // A peer that joins later gets a full sync.
            let by_all = peers.values().map(|sync| sync.progress.upto).min();
            presence.prune_acked(by_all.unwrap_or(u64::MAX));
        }
    }
}

/// Presence sync state for one peer.
#[derive(Default)]
struct PeerSync {
    progress: PeerProgress,
    /// Last sequence number of the page in flight.
    in_flight_upto: Option<u64>,
    /// Time before which the peer is contacted only for new changes.
    quiet_until: Option<Instant>,
    /// Whether the last page made no progress. If so, even new changes wait for `quiet_until`.
    is_stuck: bool,
}

impl PeerSync {
    /// Returns the page to send now, if any.
    fn next_page(&mut self, presence: &Presence) -> Option<PresencePage> {
        let is_quiet = self.quiet_until.is_some_and(|until| until > Instant::now());
        if self.in_flight_upto.is_some() || self.is_stuck && is_quiet {
            return None;
        }
        let (page, progress) = presence.next_page(self.progress);
        let is_new = !page.changes.is_empty() || page.after != self.progress.upto;
        if !is_new && (is_quiet || page.upto == 0) {
            return None;
        }
        self.progress = progress;
        self.in_flight_upto = Some(page.upto);
        Some(page)
    }

    /// Records the sequence number that the peer acknowledged, or `None` if it did not respond.
    fn on_response(&mut self, known: Option<u64>) {
        let sent_upto = self.in_flight_upto.take();
        let has_moved =
            known.is_some_and(|known| Some(known) == sent_upto || known != self.progress.upto);
        self.is_stuck = !has_moved;
        self.quiet_until = Some(Instant::now() + RESYNC_INTERVAL);
        self.progress.upto = known.unwrap_or(self.progress.upto);
    }
}

/// Emits presence events to local clients as they become due.
async fn notify_clients(local: &LocalNode) {
    let presence = &local.room_index.presence;
    loop {
        let wake_at = match presence.next_event(Instant::now()) {
            Ok(event) => {
                emit(local, event).await;
                continue;
            }
            Err(wake_at) => wake_at,
        };
        let changed = presence.view_changed.notified();
        match wake_at {
            Some(wake_at) => {
                let _ = tokio::time::timeout_at(wake_at.into(), changed).await;
            }
            None => changed.await,
        }
    }
}

/// Emits one presence event to this node's clients.
async fn emit(local: &LocalNode, event: PresenceEvent) {
    let of = |who: RoomUser, name| {
        let arg = json!({ "room": who.room, "user": who.user });
        (who.room, who.namespace, name, arg)
    };
    let (room, namespace, name, arg) = match event {
        PresenceEvent::Joined(who) => of(who, "presence:join"),
        PresenceEvent::Left(who) => of(who, "presence:leave"),
        PresenceEvent::UserList {
            socket,
            namespace,
            room,
            count,
            users,
        } => {
            let arg = json!({ "room": room, "count": count, "users": users });
            (socket, namespace, "presence:here", arg)
        }
    };
    let request = EmitRequest {
        namespace: namespace.to_string(),
        rooms: vec![room.to_string()],
        except: Vec::new(),
        event: Event {
            name: name.to_owned(),
            args: vec![to_raw_value(&arg).expect("a JSON value always serializes")],
            attachments: Vec::new(),
        },
        volatile: false,
        id: None,
        local: true,
    };
    if let Err(error) = local.hub.emit(local, request).await {
        tracing::debug!(%error, "failed to emit a presence event");
    }
}
