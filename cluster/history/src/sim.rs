//! Simulation of recoverable rooms: thousands of random runs, each from a seed.
//!
//! A world is one to five nodes on one thread and in virtual time, each with its disk and its own
//! idea of who is there. Ways between them are cut, in one direction or both; messages are lost,
//! late and repeated; processes are killed and lose what they had in memory and some of what was
//! not flushed; power is cut, and what was flushed and not synced is lost as well; clocks are set;
//! nodes drain, come new and are forgotten; logs are trimmed. Backends emit and repeat themselves;
//! clients subscribe, lose their connections, come back at any node with what they last saw.
//!
//! The truth is kept apart, from what owners wrote, opened and committed. The numbers in messages
//! are those of the invariants in `docs/recovery.md`.
//!
//! The worlds of `elastic` add automatic membership. The others run as a cluster does while it
//! still has nodes of a version without.
//!
//! Worlds at odds have a lot of one thing and little of another, as drawn from the seed; courses are
//! told step by step; small worlds are gone through in all orders.
//!
//! `TIDINGS_SIM_SEEDS` sets how many seeds are run, `TIDINGS_SIM_FIRST` the first of them.

mod client;
mod disk;
mod elastic;
mod exhaustive;
mod mutants;
mod oracle;
mod scenarios;
mod world;

use crate::slots::Rules;
use tidings_bounds::sim::{SimRng, run_seeds, seeds};
use world::{FaultProfile, FaultRates, Seen, World};

/// Runs one world to its end.
fn run(seed: u64, rules: Rules) -> Result<Seen, String> {
    run_with(seed, SimRng::new(seed), FaultRates::default(), rules)
}

/// Runs one world at odds to its end.
fn run_swarm(seed: u64, rules: Rules) -> Result<Seen, String> {
    let mut rng = SimRng::new(seed);
    let rates = FaultRates::random(&mut rng);
    run_with(seed, rng, rates, rules)
}

fn run_with(seed: u64, rng: SimRng, rates: FaultRates, rules: Rules) -> Result<Seen, String> {
    let kind = FaultProfile::ALL[(seed % FaultProfile::ALL.len() as u64) as usize];
    let label = format!("{kind:?}, {rates:?}");
    let mut world = World::new(rng, kind, rates, rules);
    world.run().map_err(|error| format!("{label}: {error}"))?;
    Ok(world.stats)
}

#[test]
fn invariants_hold_with_random_fault_rates() {
    run_seeds(
        seeds(300),
        |seed| run_swarm(seed, Rules::default()),
        Seen::add,
    );
}

#[test]
fn invariants_hold_with_default_fault_rates() {
    let seeds = seeds(300);
    let is_full_run = seeds.clone().count() >= 300;
    let stats = run_seeds(seeds, |seed| run(seed, Rules::default()), Seen::add);
    println!("{stats:?}");
    if is_full_run {
        stats.assert_all_happened();
    }
}
