//! Deterministic simulation of recoverable rooms: thousands of random runs, each reproducible from
//! a seed.
//!
//! A world has a few nodes on one thread in virtual time, each with its own disk and its own
//! view of the cluster. Links fail in one or both directions; messages are lost, delayed and
//! duplicated; killed processes lose their memory and some unflushed writes; power loss also drops
//! writes that were flushed but not fsynced; clocks jump; nodes drain, join and are forgotten; logs
//! are trimmed. Backends emit and retry. Clients subscribe, disconnect, and reconnect to any node
//! with their last offset.
//!
//! Gossip is stale and partial, and some faults begin just after a slot has moved. The crate's
//! README lists what the simulations replace with stand-ins.
//!
//! An oracle independently records what owners wrote, opened and committed. A number at the start
//! of a failure message is that of an invariant in that README.
//!
//! Most worlds found their cluster before their faults begin. Those in `elastic` do so under faults,
//! and change their nodes often. Those in `operator` also begin standalone, have damaged journals,
//! slow and hung disks and long outages, and must make progress while a minority stays down. Some of
//! them have machines with the data of several clusters, or disks that are rolled back.
//!
//! Swarm runs draw their fault rates from the seed, `scenarios` are scripted step by step, and
//! `exhaustive` explores all interleavings of small worlds. `congestion` has ordered links of limited
//! bandwidth and nodes of limited speed.
//!
//! `TIDINGS_SIM_SEEDS` sets the number of seeds, and `TIDINGS_SIM_FIRST` the first seed.

mod client;
mod congestion;
mod convergence;
mod disk;
mod elastic;
mod epoch_ids;
mod exhaustive;
mod gossip;
mod mutants;
mod operator;
mod oracle;
mod scenarios;
mod world;

use crate::slots::EnabledRules;
use tidings_test_support::sim::{SimRng, run_seeds_in_parallel, seed_range};
use world::{FaultProfile, FaultRates, SimStats, World};

/// Runs one world with the default fault rates.
fn run_with_default_faults(seed: u64, rules: EnabledRules) -> Result<SimStats, String> {
    run_simulation(seed, SimRng::new(seed), FaultRates::default(), rules)
}

/// Runs one world with fault rates drawn from the seed (swarm testing).
fn run_with_random_faults(seed: u64, rules: EnabledRules) -> Result<SimStats, String> {
    let mut rng = SimRng::new(seed);
    let rates = FaultRates::random(&mut rng);
    run_simulation(seed, rng, rates, rules)
}

/// Runs one world in which a backend causes half of the leaves.
fn run_with_removals(seed: u64, rules: EnabledRules) -> Result<SimStats, String> {
    let mut rng = SimRng::new(seed);
    let rates = FaultRates::random(&mut rng).with_removals();
    run_simulation(seed, rng, rates, rules)
}

/// Runs one world in which backends delete history.
fn run_with_deletions(seed: u64, rules: EnabledRules) -> Result<SimStats, String> {
    let mut rng = SimRng::new(seed);
    let rates = FaultRates::random(&mut rng).with_deletions();
    run_simulation(seed, rng, rates, rules)
}

fn run_simulation(
    seed: u64,
    rng: SimRng,
    rates: FaultRates,
    rules: EnabledRules,
) -> Result<SimStats, String> {
    let kind = FaultProfile::ALL[(seed % FaultProfile::ALL.len() as u64) as usize];
    let label = format!("{kind:?}, {rates:?}");
    let mut world = World::new(rng, kind, rates, rules);
    world.run().map_err(|error| format!("{label}: {error}"))?;
    Ok(world.stats)
}

#[test]
fn invariants_hold_with_deletions() {
    run_seeds_in_parallel(
        seed_range(100),
        |seed| run_with_deletions(seed, EnabledRules::default()),
        SimStats::add,
    );
}

#[test]
fn invariants_hold_in_aged_worlds() {
    run_seeds_in_parallel(
        seed_range(16),
        |seed| World::run_aged(seed, EnabledRules::default()),
        SimStats::add,
    );
}

#[test]
fn invariants_hold_with_removals() {
    run_seeds_in_parallel(
        seed_range(100),
        |seed| run_with_removals(seed, EnabledRules::default()),
        SimStats::add,
    );
}

#[test]
fn invariants_hold_with_random_fault_rates() {
    run_seeds_in_parallel(
        seed_range(120),
        |seed| run_with_random_faults(seed, EnabledRules::default()),
        SimStats::add,
    );
}

#[test]
fn invariants_hold_with_default_fault_rates() {
    let seeds = seed_range(200);
    let is_full_run = seeds.clone().count() >= 200;
    let stats = run_seeds_in_parallel(
        seeds,
        |seed| run_with_default_faults(seed, EnabledRules::default()),
        SimStats::add,
    );
    println!("{stats:?}");
    if is_full_run {
        stats.assert_all_happened();
    }
}
