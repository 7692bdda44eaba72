//! Gathers the inputs of [`crate::withdrawal`], and publishes and logs its decision.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::driver::Driver;
use crate::withdrawal::{NodeCondition, WithdrawalDecision};

/// Time for which the disk may fail before failover moves this node's slots to other nodes.
const DISK_FAILOVER_DELAY: Duration = Duration::from_secs(1);

impl Driver {
    /// Updates the availability that this node gossips (rule *withdraw*).
    pub(super) fn update_availability(&mut self, now_ms: u64) {
        let failure = self.shared_state.disk_health.oldest_failure();
        let has_packet_loss = self.update_packet_loss(now_ms);
        let condition = NodeCondition {
            are_writes_failing: failure
                .is_some_and(|it| it.failing_since.elapsed() >= DISK_FAILOVER_DELAY),
            is_disk_stalled: self.slot_protocol.is_disk_stalled(),
            is_store_degraded: self.shared_state.is_store_degraded.load(Relaxed),
            has_packet_loss,
            is_handing_over: self.slot_protocol.handover_progress().is_some(),
            awaits_roster: !self.slot_protocol.has_roster(),
            healthy_voter_count: self.peers.healthy_voter_count(),
            cluster_size: self.cluster_size(),
        };
        let WithdrawalDecision {
            availability,
            has_bad_disk,
            is_withdrawn,
        } = self.withdrawal_policy.decide(condition, now_ms);
        match (
            self.shared_state.is_withdrawn.swap(is_withdrawn, Relaxed),
            is_withdrawn,
        ) {
            (false, true) if has_packet_loss => tracing::warn!(
                "the links to most peers lose packets; this node gives up its slots and is not ready"
            ),
            (false, true) => tracing::warn!(
                "the disk is full, failing or hung; this node gives up its slots and is not ready"
            ),
            (true, false) => tracing::info!(has_bad_disk, "this node is ready again"),
            _ => {}
        }
        self.peers.set_has_bad_disk(has_bad_disk);
        self.peers.set_availability(availability);
    }

    /// Returns whether this node must stay withdrawn because of packet loss.
    fn update_packet_loss(&mut self, now_ms: u64) -> bool {
        let size = self.cluster_size();
        self.peers.update_link_report(size);
        let has_loss = self
            .loss_withdrawal
            .update(&self.peers.voter_links(), size, now_ms);
        self.shared_state.has_packet_loss.store(has_loss, Relaxed);
        has_loss
    }
}
