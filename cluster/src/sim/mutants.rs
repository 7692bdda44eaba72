//! Mutation tests: disabling any single protocol rule must make the simulation fail.

use super::run;
use crate::proto::{Rule, Rules};

/// Number of seeds within which a disabled rule must cause a failure.
const MAX_SEEDS: u64 = 3000;

/// Returns the first seed that fails without `rule`, and the failure.
fn find_failure(rule: Rule) -> Option<(u64, String)> {
    let failed = |seed| Some((seed, run(seed, Rules::without(rule)).err()?));
    (1..=MAX_SEEDS).find_map(failed)
}

macro_rules! mutation_tests {
    ($($name:ident: $rule:ident,)*) => {
        $(
            #[test]
            fn $name() {
                let failure = find_failure(Rule::$rule);
                println!("{:?}: {failure:?}", Rule::$rule);
                assert!(failure.is_some(), "all {MAX_SEEDS} seeds pass without {:?}", Rule::$rule);
            }
        )*
    };
}

mutation_tests! {
    fails_without_invalidation_on_link_loss: InvalidateOnLinkLoss,
    fails_without_invalidation_on_gap: InvalidateOnGap,
    fails_without_resync_request: RequestResync,
    fails_without_digest_comparison: CompareDigest,
    fails_without_linger_cancellation: CancelLinger,
    fails_without_ack_after_apply: AckAfterApply,
    fails_without_atomic_snapshots: AtomicSnapshot,
    fails_without_view_per_generation: ViewPerGeneration,
    fails_without_waiting_for_joining_peers: WaitForJoiningPeers,
    fails_without_stall_detection: DetectStall,
    fails_without_report_to_new_owner: ReportToNewOwner,
    fails_without_report_on_new_link: ReportOnLink,
    fails_without_remembering_withdrawn_counts: RememberWithdrawn,
}
