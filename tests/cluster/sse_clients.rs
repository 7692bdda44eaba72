//! The examples of `docs/sse.md` in Chromium, Firefox, Node.js and Python.

use std::time::Duration;

use tidings_tests::ClientScript;

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(400);

#[tokio::test]
async fn readers_miss_nothing_in_a_kill_and_a_rolling_restart() {
    ClientScript::javascript("scenarios/sse/restarts.test.mjs")
        .run_timeout(SCRIPT_TIMEOUT)
        .run_with_own_nodes()
        .await;
}
