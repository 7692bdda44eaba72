//! Mutation tests: each disables one rule and expects the simulation to fail.
//!
//! Each test runs only its seed from `mutant_seeds.txt`. A change to the protocol or the simulation can
//! make seeds stale; `REFRESH_COMMAND` then searches for new ones. Rules that need a specific sequence
//! of events are in `scenarios`.
//!
//! No failing seed is known for `ReadOnlyUpToFeedPosition`. Later rules cover the failure that
//! motivated it, and it now appears only to spare clients an unnecessary `recovered: false`.

use std::collections::BTreeMap;

use tidings_test_support::sim::run_seeds_in_parallel;

use super::world::World;
use super::{
    run_with_default_faults, run_with_deletions, run_with_random_faults, run_with_removals,
};
use crate::slots::{EnabledRules, Rule};

const REFRESH_COMMAND: &str =
    "UPDATE_GOLDEN=1 cargo test --workspace --lib search_mutant_seeds -- --ignored";
const SEEDS_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sim/mutant_seeds.txt");
const MAX_SEARCH_SEEDS: u64 = 10_000;

/// A test's name, and a function that returns whether a seed fails as expected.
type Mutant = (&'static str, fn(u64) -> bool);

fn known_seed(name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(SEEDS_PATH).expect("file exists");
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn assert_known_seed_fails(name: &str) {
    let (_, fails) = MUTANTS.iter().find(|it| it.0 == name).expect("a mutant");
    assert!(
        known_seed(name).is_some_and(fails),
        "the seed of {name} is stale; run: {REFRESH_COMMAND}"
    );
}

#[test]
#[ignore = "takes minutes if seeds are stale; tests/run --long runs it"]
fn search_mutant_seeds() {
    let search = |index| {
        let (name, fails) = MUTANTS[index as usize];
        let mut seeds = known_seed(name).into_iter().chain(1..=MAX_SEARCH_SEEDS);
        let seed = seeds.find(|it| fails(*it));
        println!("{name}: {seed:?}");
        Ok(BTreeMap::from([(name, seed)]))
    };
    let mut seeds =
        run_seeds_in_parallel(0..MUTANTS.len() as u64, search, |all, one| all.extend(one));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let lines = seeds
            .iter()
            .filter_map(|(name, seed)| Some(format!("{name} {}\n", (*seed)?)));
        std::fs::write(SEEDS_PATH, lines.collect::<String>()).expect("write the seeds");
    }
    seeds.retain(|_, seed| seed.is_none());
    assert!(seeds.is_empty(), "no seed fails for {:?}", seeds.keys());
}

/// Strips the time from the start of an error.
fn without_time(error: &str) -> &str {
    let timed = error.strip_prefix("at ").and_then(|it| it.split_once(": "));
    timed.map_or(error, |(_, rest)| rest)
}

/// Defines a test for each `name: Rule`. A string after the rule is the expected start of the error.
macro_rules! mutation_tests {
    ($($run:path => { $($name:ident: $rule:ident $($error:literal)?,)* })*) => {
        const MUTANTS: &[Mutant] = &[$($(
            (stringify!($name), |seed| {
                let result = $run(seed, EnabledRules::all_except(Rule::$rule));
                result.is_err_and(|it| without_time(&it).starts_with(concat!($($error)?)))
            }),
        )*)*];

        $($(
            #[test]
            fn $name() {
                assert_known_seed_fails(stringify!($name));
            }
        )*)*
    };
}

mutation_tests! {
    run_with_default_faults => {
        promise_is_synced_before_reply: FsyncPromiseBeforeReply,
        lower_epoch_is_rejected: RejectLowerEpoch,
        seal_closes_current_epoch: NewPromiseClosesOldEpoch,
        base_contains_latest_assignment: BaseLogHasAssignedEpoch,
        base_is_served_only_while_promised: ServeLogOnlyToPromisedEpoch,
        install_requires_sealed_replica: AssignmentNeedsReplicaPromise,
        quorum_stores_assignment_before_commit: CommitNeedsAssignmentQuorum,
        follower_replicates_only_its_epoch: ReplicateOnlyFollowedEpoch,
        follower_replicates_without_gaps: ReplicateContiguously,
        commit_waits_for_follower: CommitAwaitsFollower,
        follower_flushes_before_ack: FlushBeforeAck,
        divergent_entries_are_truncated: TruncateDivergentEntries,
        unclean_shutdown_discards_logs: DistrustLogsAfterPowerLoss,
        emit_ids_survive_failover: DedupEmitsAcrossEpochs,
        records_are_transferred: TransferRecoveryRecords,
        read_position_must_be_on_branch: ReadPositionMustBeInOwnerLog,
        read_position_must_not_be_trimmed: RejectTrimmedReadPosition,
        read_waits_for_backfill: RejectReadBeforeCompleteLog,
        feed_carries_only_committed_entries: FeedOnlyCommittedEntries,
        feed_resumes_from_its_position: ResumeFeedFromLastPosition,
        feed_detects_missing_messages: DetectMissingFeedMessage,
        records_are_rewritten_in_new_epoch: RewriteRecordsInNewEpoch,
        cursor_continues_from_presented_offset: ResumeFromClientOffset,
        stale_offset_is_ignored: IgnoreStaleOffset,
        leave_takes_effect_after_record_commit: LeaveRoomAfterRecordCommit,
        record_must_contain_write_named_by_offset: TakeoverRejectsOutdatedRecord,
    }
    run_with_random_faults => {
        owner_stores_pending_entries_on_close: StoreAppendsBeforeClose,
        sealed_replica_must_contain_assignment: ReplicaMustHaveAssignedEpoch,
        read_starts_at_later_of_record_and_cursor: ReadFromLaterOfJoinAndCursor,
        lower_epoch_is_not_followed: FollowOnlyPromisedEpoch,
        restarted_node_does_not_serve_base: RestartInvalidatesPromise,
        stale_gossip_ends_no_claim: StaleGossipEndsNoClaim,
    }
    run_with_removals => {
        removal_holds_events_until_record_commit: HoldEventsAfterRemoval,
    }
    run_with_deletions => {
        adopted_log_loses_deleted_events: DeleteFromCopiedLog,
    }
    World::run_deployment => {
        reset_history_is_continued: ContinueResetHistory "power cut: 15",
        overdue_replica_is_given_up: GiveUpOnOverdueReplica "power cut: 15",
        reset_follows_lost_epoch: ResetMustFollowLostEpoch "power cut in a partition: 11",
        journal_with_hole_is_discarded: DistrustLogsAfterPowerLoss "hole in a journal",
        truncated_journal_is_discarded: DistrustLogsAfterPowerLoss "truncated journal",
        hung_disk_is_detected: DetectStalledDisk "hung disk: 15",
        draining_nodes_leave_a_majority: LeaveMajorityBehind "replacement: 15",
    }
    World::run_machines => {
        used_store_joins_no_cluster: UsedStoreIsCluster "21",
        blank_node_does_not_serve: BlankNodeWaits "22",
        blank_clone_takes_a_new_id: BlankNodeTakesNewId "24",
        founding_awaits_all_seeds: FoundingAwaitsSeeds "23",
        founding_awaits_the_cluster_size: FoundingAwaitsSize "23",
        different_clusters_do_not_link: ClustersStayApart "21",
        clone_of_a_founder_draws_a_new_id: CloneDrawsNewId "21",
        restored_history_is_incomplete: RestoreLosesHistory "24",
        first_log_awaits_a_majority: FirstLogAwaitsMajority "24",
    }
    World::run_aged => {
        unproven_events_are_copied: CopyUnprovenEvents "20",
    }
    World::run_absences => {
        rolled_back_logs_are_marked: DistrustLogsAfterAbsence "rollback: 11",
    }
    World::run_outages => {
        failover_awaits_slow_disks: AwaitSlowDisks "slow failover: 15",
        roster_changes_on_slow_disks: ExtendProposalTimeout "slow replacement: 14",
        first_node_back_awaits_quorum: AwaitRequiredQuorum "staggered start: 19",
        survivor_awaits_quorum: AwaitRequiredQuorum "lost quorum: 19",
    }
}
