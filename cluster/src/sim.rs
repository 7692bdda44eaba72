//! The decisions of a whole cluster, run by the thousand from seeds.
//!
//! A world is a few hosts on one thread and in virtual time. Processes on them start, are killed,
//! stopped and continued, drained and started again; clocks are set back; ways between hosts are cut,
//! in one direction or both; links are lost with frames under way, and each end notices when it
//! does; gossip travels on the links, so that who is alive is late and sometimes wrong. Meanwhile
//! rooms are joined and left, and keys are counted. A dropping world loses single frames on links
//! that stay up, and a corrupting one changes rooms in frames: no edge does, but then a check must
//! notice.
//!
//! Checked after every step:
//!
//! - the invariant of [`proto`](crate::proto): what a peer that is ready, linked and mutually alive
//!   accepts for a room whose join the floor covers is forwarded;
//! - a join that the floor covered once stays covered;
//! - what the edge is told agrees: slots, links, masks.
//!
//! Checked after quiet: all are ready and linked both ways, every view of a peer's rooms is exact,
//! all joins are acknowledged, and each node that counts a key knows the sum of the others.
//!
//! `TIDINGS_SIM_SEEDS` sets how many seeds are run, `TIDINGS_SIM_FIRST` the first of them.

mod benchmarks;
mod mutants;
mod world;

use tidings_bounds::sim::{SimRng, run_seeds, seeds};

use crate::proto::Rules;
use world::{FaultMode, Seen, World};

/// Runs one world to its end.
fn run(seed: u64, rules: Rules) -> Result<Seen, String> {
    let kind = FaultMode::ALL[(seed % 4) as usize];
    let mut world = World::new(SimRng::new(seed), kind, rules);
    world.run()?;
    Ok(world.stats)
}

#[test]
fn simulated_clusters_converge() {
    let seeds = seeds(1000);
    let is_many = seeds.clone().count() >= 200;
    let stats = run_seeds(seeds, |seed| run(seed, Rules::default()), Seen::add);
    println!("{stats:?}");
    if is_many {
        stats.assert_all_happened();
    }
}
