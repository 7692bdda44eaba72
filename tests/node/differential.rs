//! Differential tests: random programs must behave on Tidings as they do on Socket.IO. The
//! generator and the runner are in `tests/models/differential`.

use std::{env, time::Duration};

use tidings_tests::{ClientScript, NodeBuilder, node::API_KEY};

/// Number of programs, unless the environment variable `DIFFERENTIAL_PROGRAMS` gives another.
const DEFAULT_PROGRAM_COUNT: u64 = 60;

/// Time allowed for the script, and in addition for each program.
const BASE_TIMEOUT: Duration = Duration::from_secs(120);
const TIMEOUT_PER_PROGRAM_SECS: u64 = 1;

#[tokio::test]
async fn random_programs_behave_as_on_socket_io() {
    let count: u64 = env::var("DIFFERENTIAL_PROGRAMS").map_or(DEFAULT_PROGRAM_COUNT, |count| {
        count.parse().expect("DIFFERENTIAL_PROGRAMS is a number")
    });
    let node = NodeBuilder::on_tmpfs().start().await;
    let output = ClientScript::javascript("models/differential/main.mjs")
        .arg(node.private_url())
        .arg(node.public_url())
        .arg(format!("--count={count}"))
        .env("TIDINGS_API_KEY", API_KEY)
        .run_timeout(BASE_TIMEOUT + Duration::from_secs(TIMEOUT_PER_PROGRAM_SECS * count))
        .run()
        .await;
    let summary = format!("seeds 1 to {count}: 0 failures");
    assert!(output.contains(&summary), "{output}");
}

#[tokio::test]
async fn planted_faults_are_found_and_known_differences_are_documented() {
    ClientScript::javascript("scenarios/differential/planted-faults.test.mjs")
        .run()
        .await;
}
