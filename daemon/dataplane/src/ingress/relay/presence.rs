//! Presence across nodes: syncs this node's entries to each peer. `events` notifies local clients.

mod events;

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, request_peers},
};
use crate::{
    hub::LocalNode,
    room_index::{PeerSyncProgress, Presence, PresenceChangePage},
};

/// Interval at which a peer is checked even without changes, because it may have considered this
/// node dead and dropped its entries.
const RESYNC_INTERVAL: Duration = Duration::from_secs(2);

/// Delay that batches changes into one page.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Timeout for a peer to acknowledge a page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which the changes between two nodes may be on their way, in `catch_up_on_presence`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The end of a node's change log.
#[derive(Serialize, Deserialize)]
pub(super) struct LogPosition {
    node: String,
    boot: u64,
    seq: u64,
}

impl LogPosition {
    pub(super) fn of(local: &LocalNode) -> Self {
        let presence = &local.room_index.presence;
        Self {
            node: local.node_name().to_owned(),
            boot: presence.boot_id,
            seq: presence.last_seq(),
        }
    }
}

impl ClusterRelay {
    /// Waits until this node and each live peer have the changes that the other has made so far.
    /// Returns `false` if that takes too long.
    pub async fn catch_up_on_presence(&self, local: &LocalNode) -> bool {
        let Some(cluster) = self.cluster() else {
            return true;
        };
        let presence = &local.room_index.presence;
        let own_seq = presence.last_seq();
        let peers = cluster.live_peer_names();
        let request = PeerRequest::GetPresencePosition;
        let (positions, unresponsive) =
            request_peers::<LogPosition>(cluster, &peers, &request, REQUEST_TIMEOUT).await;
        let is_applied = |it: &LogPosition| presence.applied_seq(&it.node, it.boot) >= it.seq;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while unresponsive.is_empty() && Instant::now() < deadline {
            if presence.is_replicated(own_seq) && positions.iter().all(is_applied) {
                return true;
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        false
    }

    /// Syncs presence to peers and notifies clients for as long as the node runs.
    pub async fn run_presence_sync(&self, local: Arc<LocalNode>) {
        tokio::join!(
            events::run_presence_notifier(&local),
            self.sync_presence_to_peers(&local)
        );
    }

    /// Sends this node's changes to each peer, independently of the others.
    async fn sync_presence_to_peers(&self, local: &LocalNode) {
        let presence = &local.room_index.presence;
        let mut peers: HashMap<Arc<str>, PeerPresenceSync> = HashMap::new();
        let mut responses = FuturesUnordered::new();
        loop {
            // All are cancel-safe.
            tokio::select! {
                () = presence.log_changed.notified() => tokio::time::sleep(BATCH_DELAY).await,
                () = tokio::time::sleep(RESYNC_INTERVAL) => {}
                Some((peer, response)) = responses.next() => {
                    if let Some(sync) = peers.get_mut(&peer) {
                        sync.on_response(response);
                    }
                }
            }
            let Some(cluster) = self.cluster() else {
                presence.on_replicated(u64::MAX);
                continue;
            };
            let live = cluster.live_peer_names();
            presence.retain_peers(&live);
            peers.retain(|peer, _| live.contains(peer));
            for peer in live {
                let sync = peers.entry(peer.clone()).or_default();
                let Some(page) = sync.next_page_to_send(presence) else {
                    continue;
                };
                let request = PeerRequest::PresenceChanges {
                    node: local.node_name().to_owned(),
                    boot: presence.boot_id,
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
            let by_all = peers.values().map(|sync| sync.progress.acked_seq).min();
            presence.on_replicated(by_all.unwrap_or(u64::MAX));
        }
    }
}

/// Presence sync state for one peer.
#[derive(Default)]
struct PeerPresenceSync {
    progress: PeerSyncProgress,
    /// Last sequence number of the page in flight.
    in_flight_page_last_seq: Option<u64>,
    /// Time before which the peer is contacted only for new changes.
    next_resync_at: Option<Instant>,
    /// Whether the last page made no progress. If so, even new changes wait for `next_resync_at`.
    is_stalled: bool,
}

impl PeerPresenceSync {
    /// Returns the page to send now, if any.
    fn next_page_to_send(&mut self, presence: &Presence) -> Option<PresenceChangePage> {
        let is_quiet = self
            .next_resync_at
            .is_some_and(|until| until > Instant::now());
        if self.in_flight_page_last_seq.is_some() || self.is_stalled && is_quiet {
            return None;
        }
        let (page, progress) = presence.next_changes_page_for_peer(self.progress);
        let is_new = !page.is_empty() || page.after_seq != self.progress.acked_seq;
        // Even an empty page tells the peer to drop the entries from before a restart.
        let is_confirmed = self.next_resync_at.is_some() && !self.is_stalled;
        if !is_new && (is_quiet || page.up_to_seq == 0 && is_confirmed) {
            return None;
        }
        self.progress = progress;
        self.in_flight_page_last_seq = Some(page.up_to_seq);
        Some(page)
    }

    /// Records the sequence number that the peer acknowledged, or `None` if it did not respond.
    fn on_response(&mut self, known: Option<u64>) {
        let sent_upto = self.in_flight_page_last_seq.take();
        let has_moved =
            known.is_some_and(|known| Some(known) == sent_upto || known != self.progress.acked_seq);
        self.is_stalled = !has_moved;
        self.next_resync_at = Some(Instant::now() + RESYNC_INTERVAL);
        self.progress.acked_seq = known.unwrap_or(self.progress.acked_seq);
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "presence-position").assert_round_trip::<LogPosition>();
    }
}
