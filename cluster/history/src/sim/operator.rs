//! Simulation tests of a deployment's ordinary life, including mutation tests of the rules it needs.

use tidings_test_support::sim::{run_seeds_in_parallel, seed_range};

use super::world::World;
use crate::slots::{EnabledRules, Rule};

#[test]
fn invariants_hold_through_operator_incidents() {
    run_seeds_in_parallel(
        seed_range(60),
        |seed| World::run_deployment(seed, EnabledRules::default()),
        |_, _| (),
    );
}

/// The search starts at a seed that is known to fail, which keeps the test fast.
#[test]
fn random_runs_find_each_missing_rule() {
    for (rule, incident, known_seed) in [
        (Rule::TrackProvisionalEvents, "growth: 11", 92),
        (Rule::ContinueResetHistory, "power cut: 15", 36),
        (Rule::GiveUpOnOverdueReplica, "power cut: 15", 36),
        (
            Rule::ResetMustFollowLostEpoch,
            "power cut in a partition: 11",
            155,
        ),
        (Rule::DistrustLogsAfterPowerLoss, "hole in a journal", 56),
        (Rule::DistrustLogsAfterPowerLoss, "truncated journal", 194),
        (Rule::DetectStalledDisk, "hung disk: 15", 46),
        (Rule::LeaveMajorityBehind, "replacement: 15", 22),
    ] {
        let failure = (known_seed..1000).find_map(|seed| {
            let error = World::run_deployment(seed, EnabledRules::all_except(rule)).err()?;
            error.starts_with(incident).then_some((seed, error))
        });
        println!("{rule:?}: {failure:?}");
        assert!(
            failure.is_some(),
            "no run fails with {incident:?} without {rule:?}"
        );
    }
}
