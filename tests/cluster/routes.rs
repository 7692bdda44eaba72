//! Every route of the HTTP API in every state of a node. The script starts its own nodes.

use std::time::Duration;

use tidings_tests::{ClientScript, cases};

/// Lets a state that hangs report its own timeout.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(900);

cases! {
    no_response_is_false_in_any_state: run_script(&[]),
    #[ignore = "minutes; tests/run --long runs it"]
    no_response_is_false_in_slow_states: run_script(&["--long"]),
}

async fn run_script(args: &[&str]) {
    ClientScript::javascript("scenarios/http-api/routes.test.mjs")
        .args(args.iter().copied())
        .run_timeout(SCRIPT_TIMEOUT)
        .run_with_own_nodes()
        .await;
}
