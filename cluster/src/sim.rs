//! Deterministic simulation of whole clusters, run for thousands of seeds.
//!
//! A *world* is a few hosts on one thread, in virtual time. Processes start, are killed, paused,
//! resumed, drained and restarted. Clocks jump back. Routes between hosts are cut in one or both
//! directions. Links break with frames in flight, and each end notices on its own. Gossip travels
//! over the links, so liveness information is late and sometimes wrong. Meanwhile rooms are joined
//! and left, and counters change. Some worlds also drop or corrupt single frames on healthy links;
//! the real transport never does, but the protocol's checks must detect it. Seeds may have two
//! addresses, and a host may be unable to accept links.
//!
//! Checked after every step:
//!
//! - the invariant of [`proto`](crate::proto): a ready, linked and mutually alive peer forwards
//!   every room whose join the ack watermark covers;
//! - a join that the watermark has covered stays covered;
//! - the slots, links and masks reported to the I/O layer are consistent.
//!
//! Checked after the faults stop: all nodes are ready, linked both ways and answer each other's
//! gossip, every view of a peer's rooms is exact, all joins are acknowledged, and each node that
//! counts a key knows the others' sum.
//!
//! `TIDINGS_SIM_SEEDS` sets the number of seeds, and `TIDINGS_SIM_FIRST` the first seed.

mod benchmarks;
mod gossip_scale;
mod mutants;
mod world;

use tidings_test_support::sim::{SimRng, run_seeds_in_parallel, seed_range};

use crate::proto::EnabledRules;
use world::{FrameFaultMode, SimStats, SimWorld};

/// Simulates the cluster generated from one random seed to completion, and returns its event
/// counts.
fn simulate_with_rng_seed(seed: u64, rules: EnabledRules) -> Result<SimStats, String> {
    let kind = FrameFaultMode::ALL[(seed % 4) as usize];
    let mut world = SimWorld::new(SimRng::new(seed), kind, rules);
    world.run()?;
    Ok(world.stats)
}

#[test]
fn simulated_clusters_converge() {
    let seeds = seed_range(1000);
    let is_many = seeds.clone().count() >= 200;
    let stats = run_seeds_in_parallel(
        seeds,
        |seed| simulate_with_rng_seed(seed, EnabledRules::default()),
        SimStats::add,
    );
    println!("{stats:?}");
    if is_many {
        stats.assert_all_happened();
    }
}

#[test]
fn node_that_cannot_be_dialed_stays_dead_and_knows_why() {
    let run = |seed| {
        SimWorld::new(
            SimRng::new(seed),
            FrameFaultMode::NoFrameFaults,
            EnabledRules::default(),
        )
        .run_with_undialable_host()
    };
    run_seeds_in_parallel(seed_range(30), run, |(), ()| ());
}
