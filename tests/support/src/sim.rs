//! Helpers for seeded simulations: a deterministic RNG, seed ranges, and event counters.

use std::num::NonZero;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

/// Deterministic RNG: SplitMix64 (Steele, Lea, Flood 2014). `tidings_cluster` has its own copy,
/// which cannot be used here because its tests depend on this crate.
#[derive(Debug)]
pub struct SimRng(u64);

impl SimRng {
    /// Creates a generator. Equal seeds give equal sequences.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next random number.
    #[expect(
        clippy::should_implement_trait,
        reason = "the sequence is infinite, so there is no `Option`"
    )]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`.
    pub fn next_below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// Returns true with the given probability in percent.
    pub fn true_with_percent_chance(&mut self, percent: u64) -> bool {
        self.next_below(100) < percent
    }

    /// Returns a random element of `items`.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.next_below(items.len() as u64) as usize]
    }
}

/// Defines `SimStats`, a struct with one counter for each named simulation event.
#[macro_export]
macro_rules! sim_stats {
    ($vis:vis, more than $threshold:literal: $($event:ident)*) => {
        #[derive(Clone, Debug, Default)]
        $vis struct SimStats {
            $($vis $event: u64,)*
            /// Longest time that a run took to converge.
            pub(super) max_convergence_ms: u64,
        }

        impl SimStats {
            $vis fn add(&mut self, other: &Self) {
                $(self.$event += other.$event;)*
                self.max_convergence_ms = self.max_convergence_ms.max(other.max_convergence_ms);
            }

            /// Asserts that every event occurred often enough. A simulation in which nothing
            /// happens proves nothing.
            $vis fn assert_all_happened(&self) {
                let counts = [$(self.$event),*];
                assert!(counts.into_iter().all(|count| count > $threshold), "{self:?}");
            }
        }
    };
}

/// Reads a number from an environment variable, or returns `default` if it is unset.
pub fn env_u64(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| {
        value
            .parse()
            .expect("environment variable must be a number")
    })
}

/// Returns the seeds to run. `TIDINGS_SIM_FIRST` and `TIDINGS_SIM_SEEDS` override the first seed
/// and the count.
pub fn seed_range(default_count: u64) -> Range<u64> {
    let first = env_u64("TIDINGS_SIM_FIRST", 1);
    first..first + env_u64("TIDINGS_SIM_SEEDS", default_count)
}

/// Runs one simulation per seed on all cores and sums their statistics. Panics with the seed of a
/// failing run.
pub fn run_seeds_in_parallel<Stats: Default + Send>(
    seeds: Range<u64>,
    run: impl Fn(u64) -> Result<Stats, String> + Sync,
    add: impl Fn(&mut Stats, &Stats) + Sync,
) -> Stats {
    let (next, all) = (AtomicU64::new(seeds.start), Mutex::new(Stats::default()));
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    match run(seed) {
                        Ok(one) => add(&mut all.lock().expect("another simulation panicked"), &one),
                        Err(error) => {
                            panic!("TIDINGS_SIM_FIRST={seed} TIDINGS_SIM_SEEDS=1: {error}")
                        }
                    }
                }
            });
        }
    });
    all.into_inner().expect("a simulation panicked")
}
