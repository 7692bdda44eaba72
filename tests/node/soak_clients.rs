//! Soak test: many real JavaScript clients drop and reconnect while the node is restarted and
//! killed.

use std::time::{Duration, Instant};

use tidings_tests::node::API_KEY;
use tidings_tests::{ClientScript, NodeBuilder};

const SOAK_DURATION: Duration = Duration::from_secs(60);

#[tokio::test]
#[ignore = "long: tests/run --long runs it"]
async fn real_clients_miss_no_trades_across_restarts() {
    let mut node = NodeBuilder::new()
        .with_setting("drain.spread", "500ms")
        .start()
        .await;
    let mut script = ClientScript::javascript("soak.mjs")
        .arg(node.public_url())
        .args([
            "--clients",
            "40",
            "--seconds",
            &SOAK_DURATION.as_secs().to_string(),
        ])
        .env("TIDINGS_API", &node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .run_timeout(2 * SOAK_DURATION + Duration::from_secs(60))
        .start();
    // An earlier restart would cause a fresh connect instead of a recovery.
    script.wait_for_line("SUBSCRIBED").await;
    let end = Instant::now() + SOAK_DURATION.saturating_sub(Duration::from_secs(15));
    let mut round = 0;
    while Instant::now() < end {
        if round % 2 == 0 {
            node.restart().await;
        } else {
            node.force_kill();
            node.start_again().await;
        }
        round += 1;
        tokio::time::sleep(Duration::from_secs(4)).await;
    }
    let summary = script.wait_for_line("40 clients,").await;
    assert!(summary.contains("recoveries"), "{summary}");
    script.wait_for_success().await;
}
