//! The driver's side of membership: logs and gossips roster changes, gives the node a new identity,
//! and reports progress of joining and of the handover.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::Relaxed;

use super::driver::Driver;
use crate::slots::{IdentityResetCause, Membership, NodeId};

impl Driver {
    /// Returns the roster's size or the configured cluster size, whichever is greater.
    pub(super) fn cluster_size(&self) -> u64 {
        self.configured_cluster_size
            .max(self.last_stored_membership.voters.len() as u64)
    }

    pub(super) fn on_membership_changed(&mut self, membership: Membership) {
        let before = std::mem::replace(&mut self.last_stored_membership, membership);
        let (counted, version) = (
            &self.last_stored_membership.voters,
            self.last_stored_membership.roster_id().version,
        );
        // A standalone node adds itself at its first start, which is not worth logging.
        let added = counted
            .difference(&before.voters)
            .filter(|_| version > 0)
            .map(|id| (id, "added to"));
        let removed = before.voters.difference(counted);
        for (id, change) in added.chain(removed.map(|id| (id, "removed from"))) {
            if let Some(name) = self.peers.last_known_name(*id) {
                let (id, voters) = (format!("{:016x}", id.0), counted.len());
                tracing::info!(%name, id, voters, version, "node {change} the roster");
            }
        }
        self.peers.set_membership(&self.last_stored_membership);
        self.publish_quorum();
    }

    /// Updates whether the daemon sees a quorum, after a change of the roster or of gossip.
    pub(super) fn publish_quorum(&self) {
        let roster = self
            .peers
            .roster_status(&self.last_stored_membership, self.cluster_size());
        // The core omits withdrawn voters.
        let running_count = roster.voters.iter().filter(|it| it.is_alive).count() as u64;
        let has_quorum = self.slot_protocol.has_quorum() || running_count >= roster.quorum_size;
        self.shared_state.has_quorum.store(has_quorum, Relaxed);
    }

    /// Switches this node to a new random id, and stores the id before any message is sent under
    /// it.
    pub(super) async fn switch_to_new_node_id(&mut self, cause: IdentityResetCause) {
        let (old, new) = (
            self.peers.local_id(),
            NodeId(RandomState::new().hash_one(0)),
        );
        let reason = match cause {
            IdentityResetCause::ForgottenByOperator => {
                "an operator has removed it from the cluster"
            }
            IdentityResetCause::ClonedDisk => "its data directory is a copy of another",
        };
        tracing::warn!(
            old_id = format!("{:016x}", old.0),
            new_id = format!("{:016x}", new.0),
            reason,
            "this node is rejoining the cluster under a new identity"
        );
        self.slot_protocol.reset_node_identity(new);
        self.run_actions();
        self.disk_write_queue.persist_new_node_id(new).await;
        self.shared_state.node_id.store(new.0, Relaxed);
        self.peers.set_local_id(new);
    }

    pub(super) fn publish_roster_join_status(&self) {
        let has_joined =
            self.peers.is_local_node_ready() && !self.slot_protocol.awaits_promotion_to_voter();
        let joined = &self.shared_state.became_voter_tx;
        joined.send_if_modified(|known| std::mem::replace(known, has_joined) != has_joined);
    }

    /// Responds to the caller of a handover once it has finished or timed out.
    pub(super) fn respond_if_handover_done(&mut self) {
        let (now_ms, Some(progress)) = (
            self.now().monotonic_ms,
            self.slot_protocol.handover_progress(),
        ) else {
            return;
        };
        let is_over =
            |(deadline_ms, _): &mut (u64, _)| progress.is_finished || now_ms >= *deadline_ms;
        if let Some((_, done)) = self.handover_waiter.take_if(is_over) {
            let _ = done.send(progress.clone());
        }
    }
}
