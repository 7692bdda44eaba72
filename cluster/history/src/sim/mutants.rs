//! Mutation tests: each disables one rule and expects the simulation to fail.
//!
//! Each test names a seed that is known to fail, which keeps it fast. If that seed passes, others
//! are searched. Some rules need swarm runs; those that need a specific sequence of events are in
//! `scenarios`.
//!
//! No failing seed is known for `ReadUpToFeed`. Later rules cover the failure that motivated it,
//! and it now appears only to spare clients an unnecessary `recovered: false`.
//! `BothPositionsOnBranch` fails only because disabling it also removes the positions that
//! `NotAheadOfFeed` checks.

use super::world::SimStats;
use super::{run, run_swarm};
use crate::slots::{Rule, Rules};

/// Number of seeds to search if the known seed no longer fails.
const MAX_SEARCH_SEEDS: u64 = 1500;

/// Returns a seed that fails without `rule`, and the failure. Tries `known_seed` first.
fn find_failure(rule: Rule, known_seed: u64, run: RunFn) -> Option<(u64, String)> {
    let failed = |seed| Some((seed, run(seed, Rules::without(rule)).err()?));
    let seeds = tidings_test_support::sim::env_u64("TIDINGS_SIM_MUTANT_SEEDS", MAX_SEARCH_SEEDS);
    failed(known_seed).or_else(|| (1..=seeds).find_map(failed))
}

type RunFn = fn(u64, Rules) -> Result<SimStats, String>;

macro_rules! mutation_tests {
    ($run:ident: $($name:ident: $rule:ident $known:literal,)*) => {
        $(
            #[test]
            fn $name() {
                let failure = find_failure(Rule::$rule, $known, $run);
                println!("{:?}: {failure:?}", Rule::$rule);
                assert!(failure.is_some(), "no seed fails without {:?}", Rule::$rule);
            }
        )*
    };
}

mutation_tests! {
    run:
    promise_is_synced_before_reply: SyncPromise 1,
    lower_epoch_is_rejected: RejectLowerEpoch 3,
    seal_closes_current_epoch: SealClosesEpoch 3,
    base_contains_latest_assignment: BaseHasAssignment 13,
    suspect_log_is_not_chosen_as_base: ExcludeSuspectBase 18,
    base_is_served_only_while_promised: FetchWhilePromised 570,
    install_requires_sealed_quorum: QuorumSealed 367,
    install_requires_sealed_replica: ReplicaSealed 40,
    assignment_is_installed_only_while_promised: InstallWhilePromised 1366,
    quorum_stores_assignment_before_commit: QuorumInstalled 1366,
    follower_replicates_only_its_epoch: ReplicateWhilePromised 46,
    follower_replicates_without_gaps: ReplicateContiguously 17,
    restart_ends_follower_role: RestartEndsFollowing 34,
    commit_waits_for_follower: AwaitFollower 4,
    follower_flushes_before_ack: FlushBeforeAck 56,
    divergent_entries_are_truncated: TruncateDivergent 77,
    unclean_shutdown_marks_logs_suspect: MarkSuspect 18,
    emit_ids_survive_failover: DedupAcrossEpochs 1,
    records_are_transferred: TransferRecords 12,
    read_position_must_be_on_branch: PositionOnBranch 12,
    read_position_must_not_be_trimmed: PositionNotTrimmed 15,
    read_waits_for_backfill: PositionBackfilled 35,
    feed_carries_only_committed_entries: FeedOnlyCommitted 1,
    feed_resumes_from_its_position: FeedResumes 1,
    feed_detects_missing_messages: FeedInOrder 5,
    former_record_owner_cannot_write: RejectFormerRecordOwner 140,
    records_are_rewritten_in_new_epoch: RewriteRecords 4,
    cursor_continues_from_presented_offset: ContinueCursor 29,
    stale_offset_is_ignored: IgnoreStaleOffset 8,
    leave_takes_effect_after_record_commit: LeaveAfterCommit 9,
    record_must_contain_write_named_by_offset: RecordCoversOffset 192,
}

mutation_tests! {
    run_swarm:
    owner_stores_pending_entries_on_close: StoreAtClose 1244,
    sealed_replica_must_contain_assignment: ReplicaHasAssignment 150,
    read_starts_at_later_of_record_and_cursor: ReadFromLaterPosition 5,
    lower_epoch_is_not_followed: FollowWhilePromised 70,
    record_and_cursor_must_share_branch: BothPositionsOnBranch 825,
    client_must_not_be_ahead_of_feed: NotAheadOfFeed 825,
    restarted_node_does_not_serve_base: RestartInvalidatesPromise 1064,
}
