//! Decides whether this node holds slots, given the state of its disk, its links and its peers.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::driver::Driver;
use crate::gossip::Availability;

/// Time for which the disk may fail before failover moves this node's slots to other nodes.
const DISK_FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// Time for which a disk that has stalled is still considered bad, so that slots do not move back
/// after each slow write.
const STALL_COOLDOWN_MS: u64 = 10_000;

impl Driver {
    /// Updates the availability that this node gossips (rule *withdraw*).
    pub(super) fn update_availability(&mut self, now_ms: u64) {
        if self.slot_protocol.is_disk_stalled() {
            self.disk_stalled_until_ms = now_ms + STALL_COOLDOWN_MS;
        }
        let failure = self.shared_state.disk_health.oldest_failure();
        let is_failing =
            failure.is_some_and(|it| it.failing_since.elapsed() >= DISK_FAILOVER_DELAY);
        let has_bad_disk = is_failing
            || now_ms < self.disk_stalled_until_ms
            || self.shared_state.is_store_degraded.load(Relaxed);
        // A disk whose fsyncs hang still takes events, so its slots move only to a healthy quorum.
        let required_peers = if is_failing {
            1
        } else {
            self.cluster_size() / 2 + 1
        };
        let has_packet_loss = self.update_packet_loss(now_ms);
        let is_withdrawn =
            has_packet_loss || (has_bad_disk && self.peers.healthy_voter_count() >= required_peers);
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
        self.peers
            .set_availability(match is_failing || is_withdrawn {
                true => Availability::Withdrawn,
                false if self.slot_protocol.handover_progress().is_some() => {
                    Availability::Unavailable
                }
                false => Availability::Available,
            });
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
