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
use tidings_bounds::sim::{Random, run_all, seeds};
use world::{Kind, Odds, Seen, World};

/// Runs one world to its end.
fn run(seed: u64, rules: Rules) -> Result<Seen, String> {
    run_with(seed, Random::new(seed), Odds::default(), rules)
}

/// Runs one world at odds to its end.
fn run_at_odds(seed: u64, rules: Rules) -> Result<Seen, String> {
    let mut random = Random::new(seed);
    let odds = Odds::draw(&mut random);
    run_with(seed, random, odds, rules)
}

fn run_with(seed: u64, random: Random, odds: Odds, rules: Rules) -> Result<Seen, String> {
    let kind = Kind::ALL[(seed % Kind::ALL.len() as u64) as usize];
    let text = format!("{kind:?}, {odds:?}");
    let mut world = World::new(random, kind, odds, rules);
    world.run().map_err(|why| format!("{text}: {why}"))?;
    Ok(world.seen)
}

#[test]
fn no_client_is_misled_at_odds() {
    run_all(
        seeds(300),
        |seed| run_at_odds(seed, Rules::default()),
        Seen::add,
    );
}

#[test]
fn no_client_is_misled() {
    let seeds = seeds(300);
    let is_many = seeds.clone().count() >= 300;
    let seen = run_all(seeds, |seed| run(seed, Rules::default()), Seen::add);
    println!("{seen:?}");
    if is_many {
        seen.assert_all_happened();
    }
}
