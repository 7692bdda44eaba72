//! Simulation tests of a deployment's ordinary life, and of its outages.

use tidings_test_support::sim::{run_seeds_in_parallel, seed_range};

use super::world::World;
use crate::slots::EnabledRules;

#[test]
fn machines_with_any_past_become_one_cluster_in_any_order() {
    run_seeds_in_parallel(
        seed_range(100),
        |seed| World::run_machines(seed, EnabledRules::default()),
        |_, _| (),
    );
}

#[test]
fn invariants_hold_through_operator_incidents() {
    run_seeds_in_parallel(
        seed_range(60),
        |seed| World::run_deployment(seed, EnabledRules::default()),
        |_, _| (),
    );
}

#[test]
fn invariants_hold_through_outages_and_slow_disks() {
    run_seeds_in_parallel(
        seed_range(60),
        |seed| World::run_outages(seed, EnabledRules::default()),
        |_, _| (),
    );
}

#[test]
fn invariants_hold_through_absences_and_rollbacks() {
    run_seeds_in_parallel(
        seed_range(40),
        |seed| World::run_absences(seed, EnabledRules::default()),
        |_, _| (),
    );
}
