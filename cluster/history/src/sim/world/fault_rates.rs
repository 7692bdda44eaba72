//! Probabilities and delays of the simulation's random faults.
//!
//! The default rates produce a little of every fault but never many of one kind, so failures that
//! need several in a row do not occur. Swarm runs therefore draw each rate independently from the
//! seed (swarm testing: Groce and others 2012).

use super::FaultProfile;
use tidings_test_support::sim::SimRng;

/// Fault rates of one world. Durations are upper bounds.
#[derive(Clone, Debug)]
pub(in crate::sim) struct FaultRates {
    /// Initial number of nodes, or `None` for a random number.
    pub(super) initial_host_count: Option<usize>,
    /// Chance that any message is lost. `FeedOpen` messages are also lost with
    /// `feed_open_loss_percent`.
    pub(super) message_loss_percent: u64,
    pub(super) feed_open_loss_percent: u64,
    /// Chance that a message is duplicated: for messages that open a slot, for `FeedOpen`, and for
    /// all others.
    pub(super) message_duplication_percents: [u64; 3],
    /// Delay of a duplicate after the original.
    pub(super) duplicate_delay_ms: u64,
    /// Chance that a message is delayed.
    pub(super) message_delay_percent: u64,
    /// Chance that a hello is lost, and that it is late.
    pub(super) hello_fault_percent: u64,
    /// Chance that a disk write is slow.
    pub(super) slow_disk_percent: u64,
    /// Chance that a process stalls at a tick.
    pub(super) process_stall_percent: u64,
    /// Interval at which a process reads its gossip state.
    pub(super) gossip_poll_interval_ms: u64,
    /// Time from a returning peer's first heartbeat until its keys arrive.
    pub(super) gossip_delta_delay_ms: u64,
    /// Chance that a gossip delta has only some of the newer keys.
    pub(super) partial_delta_percent: u64,
    /// Chance that a host is paused or isolated just after it has received a claim.
    pub(super) fault_after_slot_move_percent: u64,
    /// Time for which a process batches inputs before it executes their actions (a turn). Zero
    /// disables batching.
    pub(super) input_batching_ms: u64,
    /// Chance per step that a client joins or leaves a room.
    pub(super) join_or_leave_percent: u64,
    /// Whether half of the leaves are removals by a backend.
    pub(super) has_removals: bool,
    /// Whether backends delete history.
    pub(super) has_deletions: bool,
    pub(super) disconnect_percent: u64,
    /// Interval between random operations.
    pub(super) operation_interval_ms: u64,
    /// Time until a stopped host restarts.
    pub(super) max_host_downtime_ms: u64,
    /// Chance that a network fault splits the cluster into two groups.
    pub(super) partition_percent: u64,
    /// Chance that a step which may change the set of nodes tries to.
    pub(super) membership_change_percent: u64,
    /// Whether the faults begin before the nodes have founded their cluster.
    pub(super) disturbs_founding: bool,
    /// Time for which faults are injected.
    pub(super) fault_phase_ms: u64,
    /// Time after which a dead voter is removed even without a replacement.
    pub(super) remove_dead_voter_after_ms: u64,
    /// Time for which a link stays blocked.
    pub(super) link_outage_ms: u64,
    /// Time for which a node waits for silent voters.
    pub(super) grace_period_ms: u64,
    pub(super) requires_quorum: bool,
    /// Whether the world begins with full epoch chains and forgotten rooms.
    pub(super) is_aged: bool,
}

impl Default for FaultRates {
    fn default() -> Self {
        Self {
            initial_host_count: None,
            message_loss_percent: 2,
            feed_open_loss_percent: 0,
            message_duplication_percents: [15, 10, 2],
            duplicate_delay_ms: 3000,
            message_delay_percent: 2,
            hello_fault_percent: 5,
            slow_disk_percent: 2,
            process_stall_percent: 1,
            gossip_poll_interval_ms: 500,
            gossip_delta_delay_ms: 400,
            partial_delta_percent: 5,
            fault_after_slot_move_percent: 2,
            input_batching_ms: 0,
            join_or_leave_percent: 12,
            has_removals: false,
            has_deletions: false,
            disconnect_percent: 5,
            operation_interval_ms: 60,
            max_host_downtime_ms: 3000,
            partition_percent: 0,
            membership_change_percent: 5,
            disturbs_founding: false,
            fault_phase_ms: 15_000,
            remove_dead_voter_after_ms: 300_000,
            link_outage_ms: 6000,
            grace_period_ms: 0,
            requires_quorum: false,
            is_aged: false,
        }
    }
}

impl FaultRates {
    pub(in crate::sim) fn with_deletions(self) -> Self {
        Self {
            has_deletions: true,
            ..self
        }
    }

    pub(in crate::sim) fn with_removals(self) -> Self {
        Self {
            has_removals: true,
            ..self
        }
    }

    /// Returns rates without any random faults.
    pub(in crate::sim) fn fault_free(hosts: usize) -> Self {
        Self {
            initial_host_count: Some(hosts),
            message_loss_percent: 0,
            message_duplication_percents: [0, 0, 0],
            message_delay_percent: 0,
            hello_fault_percent: 0,
            slow_disk_percent: 0,
            process_stall_percent: 0,
            gossip_delta_delay_ms: 0,
            partial_delta_percent: 0,
            fault_after_slot_move_percent: 0,
            ..Self::default()
        }
    }

    /// Draws each rate at random.
    pub(in crate::sim) fn random(rng: &mut SimRng) -> Self {
        Self {
            initial_host_count: *rng.pick(&[None, Some(2), Some(3), Some(4), Some(5)]),
            message_loss_percent: *rng.pick(&[0, 2, 2, 15]),
            feed_open_loss_percent: *rng.pick(&[0, 0, 40]),
            message_duplication_percents: [
                *rng.pick(&[15, 70]),
                *rng.pick(&[10, 80]),
                *rng.pick(&[2, 30]),
            ],
            duplicate_delay_ms: *rng.pick(&[3000, 500, 100]),
            message_delay_percent: *rng.pick(&[2, 2, 20]),
            slow_disk_percent: *rng.pick(&[0, 2, 20, 50]),
            process_stall_percent: 1,
            gossip_poll_interval_ms: *rng.pick(&[500, 500, 3000, 50]),
            gossip_delta_delay_ms: *rng.pick(&[0, 400, 3000]),
            partial_delta_percent: *rng.pick(&[0, 0, 30]),
            fault_after_slot_move_percent: *rng.pick(&[0, 0, 20]),
            input_batching_ms: *rng.pick(&[0, 0, 20, 100]),
            join_or_leave_percent: *rng.pick(&[12, 12, 60]),
            has_removals: false,
            disconnect_percent: *rng.pick(&[5, 5, 30]),
            operation_interval_ms: *rng.pick(&[60, 60, 10]),
            max_host_downtime_ms: *rng.pick(&[3000, 100, 500]),
            partition_percent: *rng.pick(&[0, 50, 90]),
            membership_change_percent: *rng.pick(&[0, 5, 40]),
            ..Self::default()
        }
    }

    /// Returns rates for a world whose nodes change often, based on either default or random rates.
    pub(in crate::sim) fn random_with_membership_changes(
        rng: &mut SimRng,
        profile: FaultProfile,
    ) -> Self {
        // A single replica cannot survive a power loss.
        let min_hosts = if profile == FaultProfile::SingleFault {
            2
        } else {
            1
        };
        let rates = match rng.true_with_percent_chance(50) {
            true => Self::default(),
            false => Self::random(rng),
        };
        Self {
            initial_host_count: Some(*rng.pick(&[min_hosts, 2, 3, 3, 3, 4])),
            operation_interval_ms: *rng.pick(&[60, 120, 400]),
            partition_percent: *rng.pick(&[0, 50, 90]),
            membership_change_percent: 100,
            disturbs_founding: true,
            // Long enough for the timeouts of roster changes.
            fault_phase_ms: 30_000,
            remove_dead_voter_after_ms: *rng.pick(&[10_000, 300_000]),
            link_outage_ms: *rng.pick(&[6000, 6000, 16_000]),
            grace_period_ms: *rng.pick(&[0, 0, 2000, 10_000]),
            ..rates
        }
    }
}
