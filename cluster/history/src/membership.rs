//! The driver's side of membership: logs and gossips roster changes, gives the node a new identity,
//! and reports progress of joining and of the handover.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::Relaxed;

use super::driver::Driver;
use crate::slots::{Membership, NodeId, ResetCause};

impl Driver {
    /// Returns the roster's size or the configured cluster size, whichever is greater.
    pub(super) fn cluster_size(&self) -> u64 {
        self.configured_size
            .max(self.membership.voters.len() as u64)
    }

    pub(super) fn on_membership_changed(&mut self, membership: Membership) {
        let before = std::mem::replace(&mut self.membership, membership);
        let (counted, version) = (&self.membership.voters, self.membership.roster_id().version);
        // A provisional roster fills up on every first start, which is not worth logging.
        let added = counted
            .difference(&before.voters)
            .filter(|_| version > 0)
            .map(|id| (id, "added to"));
        let removed = before.voters.difference(counted);
        for (id, change) in added.chain(removed.map(|id| (id, "removed from"))) {
            if let Some(name) = self.peers.last_name(*id) {
                let (id, voters) = (format!("{:016x}", id.0), counted.len());
                tracing::info!(%name, id, voters, version, "node {change} the roster");
            }
        }
        self.peers.set_membership(&self.membership);
    }

    /// Resets the core under a new id, and stores that before anything is sent.
    pub(super) async fn take_new_identity(&mut self, cause: ResetCause) {
        let (old, new) = (self.peers.id(), NodeId(RandomState::new().hash_one(0)));
        let reason = match cause {
            ResetCause::Forgotten => "an operator has removed it from the cluster",
            ResetCause::Cloned => "its data directory is a copy of another",
            ResetCause::OtherCluster(_) => "it has joined a cluster that was founded without it",
        };
        tracing::warn!(
            old_id = format!("{:016x}", old.0),
            new_id = format!("{:016x}", new.0),
            reason,
            "this node is rejoining the cluster under a new identity"
        );
        self.core.reset_identity(new, cause);
        self.run_actions();
        self.disk.flush_reset(new).await;
        self.shared.node_id.store(new.0, Relaxed);
        self.peers.set_id(new);
    }

    pub(super) fn report_joined(&self) {
        let has_joined = self.peers.is_ready() && !self.core.awaits_promotion();
        let joined = &self.shared.joined;
        joined.send_if_modified(|known| std::mem::replace(known, has_joined) != has_joined);
    }

    /// Responds to the caller of a handover once it has finished or timed out.
    pub(super) fn report_handover(&mut self) {
        let (now_ms, Some(progress)) = (self.now().monotonic_ms, self.core.handover_progress())
        else {
            return;
        };
        let is_over =
            |(deadline_ms, _): &mut (u64, _)| progress.is_finished || now_ms >= *deadline_ms;
        if let Some((_, done)) = self.handover.take_if(is_over) {
            let _ = done.send(progress.clone());
        }
    }
}
