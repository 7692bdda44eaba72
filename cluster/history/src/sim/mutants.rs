//! Mutation tests: each disables one rule and expects the simulation to fail.
//!
//! Each test names a seed that is known to fail, which keeps it fast. If that seed passes, others
//! are searched. Some rules need swarm runs; those that need a specific sequence of events are in
//! `scenarios`.
//!
//! No failing seed is known for `ReadOnlyUpToFeedPosition`. Later rules cover the failure that
//! motivated it, and it now appears only to spare clients an unnecessary `recovered: false`.
//! `JoinAndCursorMustBeInOwnerLog` fails only because disabling it also removes the positions that
//! `RetryClientAheadOfFeed` checks.

use super::world::SimStats;
use super::{
    run_with_default_faults, run_with_deletions, run_with_random_faults, run_with_removals,
};
use crate::slots::{EnabledRules, Rule};

/// Number of seeds to search if the known seed no longer fails.
const MAX_SEARCH_SEEDS: u64 = 5000;

/// Returns a seed that fails without `rule`, and the failure. Tries `known_seed` first.
fn find_failing_seed(rule: Rule, known_seed: u64, run: SimulationFn) -> Option<(u64, String)> {
    let failed = |seed| Some((seed, run(seed, EnabledRules::all_except(rule)).err()?));
    let seeds = tidings_test_support::sim::env_u64("TIDINGS_SIM_MUTANT_SEEDS", MAX_SEARCH_SEEDS);
    failed(known_seed).or_else(|| (1..=seeds).find_map(failed))
}

type SimulationFn = fn(u64, EnabledRules) -> Result<SimStats, String>;

macro_rules! mutation_tests {
    ($run:ident: $($name:ident: $rule:ident $known:literal,)*) => {
        $(
            #[test]
            fn $name() {
                let failure = find_failing_seed(Rule::$rule, $known, $run);
                println!("{:?}: {failure:?}", Rule::$rule);
                assert!(failure.is_some(), "no seed fails without {:?}", Rule::$rule);
            }
        )*
    };
}

mutation_tests! {
    run_with_default_faults:
    promise_is_synced_before_reply: FsyncPromiseBeforeReply 1,
    lower_epoch_is_rejected: RejectLowerEpoch 3,
    seal_closes_current_epoch: NewPromiseClosesOldEpoch 9,
    base_contains_latest_assignment: BaseLogHasAssignedEpoch 12,
    base_is_served_only_while_promised: ServeLogOnlyToPromisedEpoch 20,
    install_requires_sealed_quorum: AssignmentNeedsQuorumPromise 319,
    install_requires_sealed_replica: AssignmentNeedsReplicaPromise 132,
    assignment_is_installed_only_while_promised: AssignOnlyInPromisedEpoch 1067,
    quorum_stores_assignment_before_commit: CommitNeedsAssignmentQuorum 690,
    follower_replicates_only_its_epoch: ReplicateOnlyFollowedEpoch 118,
    follower_replicates_without_gaps: ReplicateContiguously 21,
    commit_waits_for_follower: CommitAwaitsFollower 9,
    follower_flushes_before_ack: FlushBeforeAck 76,
    divergent_entries_are_truncated: TruncateDivergentEntries 33,
    unclean_shutdown_discards_logs: DistrustLogsAfterPowerLoss 2,
    emit_ids_survive_failover: DedupEmitsAcrossEpochs 1,
    records_are_transferred: TransferRecoveryRecords 46,
    read_position_must_be_on_branch: ReadPositionMustBeInOwnerLog 18,
    read_position_must_not_be_trimmed: RejectTrimmedReadPosition 3,
    read_waits_for_backfill: RejectReadBeforeCompleteLog 127,
    feed_carries_only_committed_entries: FeedOnlyCommittedEntries 1,
    feed_resumes_from_its_position: ResumeFeedFromLastPosition 8,
    feed_detects_missing_messages: DetectMissingFeedMessage 5,
    former_record_owner_cannot_write: RejectFormerRecordOwner 181,
    records_are_rewritten_in_new_epoch: RewriteRecordsInNewEpoch 4,
    cursor_continues_from_presented_offset: ResumeFromClientOffset 33,
    stale_offset_is_ignored: IgnoreStaleOffset 9,
    leave_takes_effect_after_record_commit: LeaveRoomAfterRecordCommit 5,
    record_must_contain_write_named_by_offset: TakeoverRejectsOutdatedRecord 127,
}

mutation_tests! {
    run_with_random_faults:
    owner_stores_pending_entries_on_close: StoreAppendsBeforeClose 327,
    sealed_replica_must_contain_assignment: ReplicaMustHaveAssignedEpoch 160,
    read_starts_at_later_of_record_and_cursor: ReadFromLaterOfJoinAndCursor 5,
    lower_epoch_is_not_followed: FollowOnlyPromisedEpoch 2,
    record_and_cursor_must_share_branch: JoinAndCursorMustBeInOwnerLog 808,
    client_must_not_be_ahead_of_feed: RetryClientAheadOfFeed 808,
    restarted_node_does_not_serve_base: RestartInvalidatesPromise 138,
    stale_gossip_ends_no_claim: StaleGossipEndsNoClaim 237,
}

mutation_tests! {
    run_with_removals:
    removal_holds_events_until_record_commit: HoldEventsAfterRemoval 25,
}

mutation_tests! {
    run_with_deletions:
    adopted_log_loses_deleted_events: DeleteFromCopiedLog 65,
}
