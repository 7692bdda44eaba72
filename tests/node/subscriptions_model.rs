//! Seeded random use of `@tidings/client`. Every listener must end with the server's state, and see
//! no gap and no duplicate. Odd seeds run on one node, and even seeds on three.

use std::ops::RangeInclusive;
use std::time::Duration;

use tidings_tests::{ClientScript, cases};

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(480);

cases! {
    listeners_end_with_the_servers_state: run_seeds(1..=3, 45),
    #[ignore = "long: tests/run --long runs it"]
    listeners_end_with_the_servers_state_for_many_seeds: run_seeds(4..=23, 60),
}

async fn run_seeds(seeds: RangeInclusive<u32>, steps: u32) {
    ClientScript::javascript("models/subscriptions/main.mjs")
        .arg(seeds.start().to_string())
        .arg(seeds.end().to_string())
        .arg(steps.to_string())
        .run_timeout(SCRIPT_TIMEOUT)
        .run_with_own_nodes()
        .await;
}
