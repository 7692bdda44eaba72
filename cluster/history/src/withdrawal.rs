//! PURE: decides whether this node holds slots (rule *withdraw*).

use crate::gossip::Availability;

/// Time for which a disk that has stalled is still considered bad, so that slots do not move back
/// after each slow write.
const STALL_COOLDOWN_MS: u64 = 10_000;

/// The state of this node's disk, links and peers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeCondition {
    pub(crate) are_writes_failing: bool,
    pub(crate) is_disk_stalled: bool,
    /// Whether the daemon reports that its disk hangs or is nearly full.
    pub(crate) is_store_degraded: bool,
    pub(crate) has_packet_loss: bool,
    pub(crate) is_handing_over: bool,
    pub(crate) awaits_roster: bool,
    /// Number of other voters that are ready and whose disks work.
    pub(crate) healthy_voter_count: u64,
    pub(crate) cluster_size: u64,
}

/// The result of [`WithdrawalPolicy::decide`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct WithdrawalDecision {
    pub(crate) availability: Availability,
    pub(crate) has_bad_disk: bool,
    /// Whether healthy peers take over this node's slots.
    pub(crate) is_withdrawn: bool,
}

#[derive(Debug, Default)]
pub(crate) struct WithdrawalPolicy {
    disk_stalled_until_ms: u64,
}

impl WithdrawalPolicy {
    pub(crate) fn decide(&mut self, node: NodeCondition, now_ms: u64) -> WithdrawalDecision {
        if node.is_disk_stalled {
            self.disk_stalled_until_ms = now_ms + STALL_COOLDOWN_MS;
        }
        let has_bad_disk = node.are_writes_failing
            || now_ms < self.disk_stalled_until_ms
            || node.is_store_degraded;
        // A disk whose fsyncs hang still takes events, so its slots move only to a healthy quorum.
        let required_peers = match node.are_writes_failing {
            true => 1,
            false => node.cluster_size / 2 + 1,
        };
        let is_withdrawn =
            node.has_packet_loss || (has_bad_disk && node.healthy_voter_count >= required_peers);
        let availability = match node.are_writes_failing || is_withdrawn {
            true => Availability::Withdrawn,
            false if node.is_handing_over || node.awaits_roster => Availability::Unavailable,
            false => Availability::Available,
        };
        WithdrawalDecision {
            availability,
            has_bad_disk,
            is_withdrawn,
        }
    }
}
