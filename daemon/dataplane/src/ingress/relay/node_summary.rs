//! Exchanges with each peer what the delivery of emits depends on: the cluster's time, which rooms
//! are recoverable, and whether forwarded emits were lost.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidings_cluster::aligned_timer::aligned_interval;
use tidings_common::{backoff::Backoff, clock::now_ms};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, request_peer},
};
use crate::{
    hub::LocalNode,
    peers::{clock_offset::ClockOffset, room_classes::RoomPattern},
};

/// Interval between checks for a change to report.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time between two exchanges, which bounds the drift of the clocks.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// First delay after a failed exchange. It doubles up to `EXCHANGE_INTERVAL`.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Time by which a client's absence may exceed the recovery window, which starts only when its loss
/// is detected.
const LOSS_DETECTION_MARGIN: Duration = Duration::from_secs(300);

/// State that a node reports to one peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NodeSummary {
    clock_ns: u64,
    /// The sender's Unix time.
    system_time_ms: u64,
    recoverable: Option<Vec<RoomPattern>>,
    formerly_recoverable: Vec<(RoomPattern, u64)>,
    /// See `Cluster::forwarding_epoch`.
    forwarding_epoch: Option<(u64, u64)>,
}

impl ClusterRelay {
    /// Exchanges summaries with all live peers. Call before the node reports that it is ready.
    pub(in crate::ingress) async fn exchange_summaries(&self) {
        let peers = self.cluster().map(|it| it.live_peer_names());
        let exchanges = peers
            .iter()
            .flatten()
            .map(|it| self.exchange_summary_if_changed(it, None));
        join_all(exchanges).await;
    }

    /// Returns the summary that the peer has afterwards, and when it was sent.
    async fn exchange_summary_if_changed(
        &self,
        peer: &Arc<str>,
        last_sent: Option<(NodeSummary, Instant)>,
    ) -> Option<(NodeSummary, Instant)> {
        let local = self.local_node.upgrade()?;
        let summary = build_summary(&local, peer);
        if let Some((sent, _)) = &last_sent
            && sent.recoverable == summary.recoverable
            && sent.forwarding_epoch == summary.forwarding_epoch
        {
            return last_sent;
        }
        let request = PeerRequest::ExchangeSummaries(summary.clone());
        let sent_at_ms = now_ms();
        let response: NodeSummary = request_peer(self.cluster()?, peer, &request).await?;
        let offset = ClockOffset::measure(sent_at_ms, response.system_time_ms, now_ms());
        self.peers.record_clock_offset(peer, offset);
        apply_summary(&local, peer, response);
        Some((summary, Instant::now()))
    }
}

/// Keeps exchanging summaries with a peer.
pub(super) async fn run_summary_exchange(relay: Weak<ClusterRelay>, peer: Arc<str>) {
    let mut checks = aligned_interval(CHECK_INTERVAL);
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, EXCHANGE_INTERVAL);
    let mut last_sent = None;
    while let Some(relay) = relay.upgrade() {
        last_sent = relay.exchange_summary_if_changed(&peer, last_sent).await;
        drop(relay);
        if last_sent.is_some() {
            backoff.reset();
            checks.tick().await;
            last_sent.take_if(|(_, sent_at)| sent_at.elapsed() >= EXCHANGE_INTERVAL);
        } else {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

pub(super) fn build_summary(local: &LocalNode, peer: &str) -> NodeSummary {
    let formerly_recoverable = local.peers.table().room_classes.former_patterns();
    NodeSummary {
        recoverable: local.client_handler.recoverable_room_templates(),
        formerly_recoverable,
        forwarding_epoch: local
            .peers
            .cluster()
            .and_then(|it| it.forwarding_epoch(peer)),
        clock_ns: local.peers.clock.now_ns(),
        system_time_ms: now_ms(),
    }
}

pub(super) fn apply_summary(local: &LocalNode, peer: &Arc<str>, summary: NodeSummary) {
    let peers = &local.peers;
    peers.clock.observe(summary.clock_ns);
    peers.update_peer(peer, summary.recoverable, summary.forwarding_epoch);
    let retention = local.recovery_service.recovery_window() + LOSS_DETECTION_MARGIN;
    let oldest_ms = now_ms().saturating_sub(retention.as_millis() as u64);
    peers
        .table_mut()
        .room_classes
        .merge_former_patterns(summary.formerly_recoverable, oldest_ms);
}
