//! Mutation tests: disabling any single protocol rule must make the simulation fail.

use super::simulate_with_rng_seed;
use crate::proto::{EnabledRules, Rule};

/// Number of seeds within which a disabled rule must cause a failure.
const MAX_RNG_SEEDS_TO_TRY: u64 = 3000;

/// Returns the first seed that fails without `rule`, and the failure.
fn find_failing_seed(rule: Rule) -> Option<(u64, String)> {
    let failed = |seed| {
        Some((
            seed,
            simulate_with_rng_seed(seed, EnabledRules::all_except(rule)).err()?,
        ))
    };
    (1..=MAX_RNG_SEEDS_TO_TRY).find_map(failed)
}

macro_rules! mutation_tests {
    ($($name:ident: $rule:ident,)*) => {
        $(
            #[test]
            fn $name() {
                let failure = find_failing_seed(Rule::$rule);
                println!("{:?}: {failure:?}", Rule::$rule);
                assert!(failure.is_some(), "all {MAX_RNG_SEEDS_TO_TRY} seeds pass without {:?}", Rule::$rule);
            }
        )*
    };
}

mutation_tests! {
    fails_without_invalidation_on_link_loss: UnsyncPeerRoomsOnLinkLoss,
    fails_without_invalidation_on_gap: UnsyncPeerRoomsOnMissedChange,
    fails_without_resync_request: RequestRoomResync,
    fails_without_digest_comparison: CompareRoomDigestWithGossip,
    fails_without_linger_cancellation: RejoinCancelsRoomExpiry,
    fails_without_ack_after_apply: AckRoomChangeAfterApplying,
    fails_without_atomic_snapshots: ApplyRoomSnapshotAtomically,
    fails_without_view_per_generation: ScopePeerRoomsToGeneration,
    fails_without_waiting_for_joining_peers: AwaitAcksFromJoiningPeers,
    fails_without_stall_detection: DetectStalledRoomChanges,
    fails_without_report_to_new_owner: ReportCountToNewOwner,
    fails_without_report_on_new_link: ResendCountsOnNewLink,
    fails_without_remembering_withdrawn_counts: RememberZeroedCounts,
}
