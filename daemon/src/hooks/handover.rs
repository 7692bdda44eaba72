//! Hands the unreported disconnects of a draining node to a peer, since the node may never restart.
//!
//! The peer treats them as its own: it waits out the grace period, asks whether the client has
//! recovered anywhere, and retries until the hook responds.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::value::to_raw_value;
use tidings_config::HookEvent;
use tidings_dataplane::ingress::relay::ClusterRelay;
use tidings_storage::Store;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Hook, Hooks, connections::transfer::TransferredDisconnect, disconnects};

/// Name of the query that asks a node to take over disconnects. It responds whether it has.
pub(super) const ADOPT_DISCONNECTS_QUERY_NAME: &str = "hooks:adopt";

const MAX_DISCONNECTS_PER_REQUEST: usize = 1000;

/// Delay before disconnects that no peer took are offered again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Disconnects that are owed to one hook.
#[derive(Serialize, Deserialize)]
pub(super) struct AdoptionRequest {
    url: String,
    namespace: String,
    disconnects: Vec<TransferredDisconnect>,
}

impl Hooks {
    /// Waits until each disconnect is handed over or reported. Call once the clients have left.
    /// A node without peers leaves them to its next run.
    pub(crate) async fn hand_over_disconnects(
        &self,
        relay: &ClusterRelay,
        store: &Store,
        deadline: Instant,
    ) {
        if relay.cluster().is_none() {
            return;
        }
        let hand_over = self.iter().map(async |hook| {
            hook.connection_tracker.stop_adopting();
            offer_until_none_remain(hook, relay).await;
            disconnects::persist_pending_writes(hook, store).await;
        });
        let _ = timeout_at(deadline, join_all(hand_over)).await;
        for hook in self.iter() {
            let disconnects = hook.connection_tracker.connection_count();
            if disconnects > 0 {
                tracing::warn!(
                    hook = hook.name(),
                    disconnects,
                    "neither the hook nor another node took some disconnect events; they are sent \
                     when this node starts again with its data"
                );
            }
        }
    }

    /// Takes over a peer's disconnects. Returns `false` if this node cannot report them.
    pub(super) fn adopt_disconnects(&self, request: AdoptionRequest) -> bool {
        let AdoptionRequest {
            url,
            namespace,
            disconnects,
        } = request;
        self.iter()
            .find(|hook| hook.url() == url && hook.handles_event(&namespace, HookEvent::Disconnect))
            .is_some_and(|hook| hook.connection_tracker.adopt_disconnects(&url, disconnects))
    }
}

/// Offers disconnects to the peers. If none takes them, they are reported here when they are due.
async fn offer_until_none_remain(hook: &Hook, relay: &ClusterRelay) {
    let list_peers = || {
        relay
            .cluster()
            .map(|it| it.live_peer_names())
            .unwrap_or_default()
    };
    if list_peers().is_empty() {
        return;
    }
    while hook.connection_tracker.connection_count() > 0 {
        for peer in list_peers() {
            while offer_page(hook, relay, &peer).await {}
        }
        if hook.connection_tracker.connection_count() > 0 {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns whether `peer` took some disconnects.
async fn offer_page(hook: &Hook, relay: &ClusterRelay, peer: &Arc<str>) -> bool {
    let tracker = &hook.connection_tracker;
    let request = AdoptionRequest {
        url: hook.url().to_owned(),
        namespace: hook.settings().namespace.clone(),
        disconnects: tracker.list_disconnects(MAX_DISCONNECTS_PER_REQUEST),
    };
    if request.disconnects.is_empty() {
        return false;
    }
    let args = to_raw_value(&request).into_iter().collect();
    let response =
        relay
            .queries
            .send_event_to_peer_handler(peer, ADOPT_DISCONNECTS_QUERY_NAME, args);
    let is_adopted = response.await == Some(true);
    if is_adopted {
        tracker.remove_transferred_disconnects(hook.url(), &request.disconnects);
    }
    is_adopted
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "hook-adoption").assert_round_trip::<AdoptionRequest>();
    }
}
