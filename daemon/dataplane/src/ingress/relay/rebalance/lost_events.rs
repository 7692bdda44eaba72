//! Makes the clients reconnect that may have missed a peer's live events.
//!
//! A client cannot tell a lost event from a quiet room, but it expects to miss live events during a
//! reconnect. It still recovers its recoverable rooms.

use std::sync::Arc;

use parking_lot::Mutex;
use tidings_cluster::proto::LostTopics;
use tidings_protocol::reason::Reason;

use super::{
    Rebalancer,
    mover::{announce, close_evenly},
};
use crate::{hub::LocalNode, shard::moving::MovableClient};

/// The reports of lost events, of which one is handled at a time.
#[derive(Default)]
pub(super) struct LossReports {
    /// The union of the reports that wait.
    waiting: Mutex<Option<LostTopics>>,
    /// Held while clients are being closed. At most one task waits for it.
    turn: tokio::sync::Mutex<()>,
}

impl Rebalancer {
    /// Closes the connections in the rooms of `lost`, over `drain.spread`.
    pub(in crate::ingress::relay) fn reconnect_affected_clients(
        self: &Arc<Self>,
        local: Arc<LocalNode>,
        lost: LostTopics,
    ) {
        let mut waiting = self.loss_reports.waiting.lock();
        if let Some(earlier) = waiting.take() {
            *waiting = Some(earlier.union(lost));
            return;
        }
        *waiting = Some(lost);
        let this = self.clone();
        tokio::spawn(async move { this.close_affected_clients(&local).await });
    }

    async fn close_affected_clients(&self, local: &LocalNode) -> Option<()> {
        let _turn = self.loss_reports.turn.lock().await;
        let lost = Arc::new(self.loss_reports.waiting.lock().take()?);
        let found = local
            .hub
            .query_shards(move |state| MovableClient::find_affected(state, &lost));
        let clients = Some(found.await.concat()).filter(|it| !it.is_empty())?;
        tracing::warn!(
            count = clients.len(),
            "closing connections that may have missed a peer's live events; they reconnect"
        );
        // A node that has not responded applies its rate limits, and the client retries.
        announce(local.peers.cluster()?, &clients, &self.expected_clients).await;
        close_evenly(
            local,
            &clients,
            local.settings.reconnect_spread,
            |it, state| it.close(state, Reason::Unavailable),
        )
        .await;
        Some(())
    }
}
