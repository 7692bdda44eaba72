//! Decides whether a removal can be confirmed without the voters that this node takes for dead.

use std::{sync::Arc, time::Duration};

use tidings_cluster::proto::MIN_VOTERS_TO_AWAIT_QUORUM;
use tidings_history::RosterMember;
use tokio::time::{Instant, sleep};

use crate::{hub::LocalNode, recovery::quorum};

/// Time for which a peer waits until it too takes a node for dead. Below the request's timeout.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The voters that a removal does not reach.
#[derive(Default)]
pub(in crate::ingress::relay) struct DeadVoters {
    pub(super) names: Vec<Arc<str>>,
    /// Whether the others are no quorum. The dead ones may then be serving as the majority.
    pub(in crate::ingress::relay) are_needed: bool,
}

impl DeadVoters {
    /// Returns the voters other than this node and `live_peers`.
    pub(in crate::ingress::relay) async fn find(
        local: &LocalNode,
        live_peers: &[Arc<str>],
    ) -> Self {
        if local.peers.cluster().is_none() {
            return Self::default();
        }
        let log = local.recovery_service.event_log();
        let roster = log.roster_status().await;
        if roster.voters.len() < MIN_VOTERS_TO_AWAIT_QUORUM {
            return Self::default();
        }
        let is_alive = |voter: &RosterMember| {
            voter.id == log.node_id()
                || voter
                    .name
                    .as_ref()
                    .is_some_and(|it| live_peers.contains(it))
        };
        Self {
            names: quorum::missing_voters(&roster, is_alive).collect(),
            are_needed: !quorum::is_quorum(&roster, is_alive),
        }
    }
}

/// Returns those of a peer's dead voters that stay alive for this node. It would send them later
/// events without a new link, so nothing would make them fetch the removal first.
pub(super) async fn find_disputed(
    local: &LocalNode,
    dead_voters: &[Arc<str>],
    since: Instant,
) -> Vec<Arc<str>> {
    loop {
        let is_alive = |name: &&Arc<str>| local.peers.live_peer_names().contains(name);
        let disputed: Vec<_> = dead_voters.iter().filter(is_alive).cloned().collect();
        if disputed.is_empty() || since.elapsed() >= AGREEMENT_TIMEOUT {
            return disputed;
        }
        sleep(POLL_INTERVAL).await;
    }
}
