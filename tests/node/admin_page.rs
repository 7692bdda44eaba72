//! End-to-end test of the admin page in headless Chromium, against a cluster with clients and load.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use tidings_tests::orders::wait_for_order_state;
use tidings_tests::trader::{MockExchange, RunningTrader};
use tidings_tests::{ClientScript, ClusterBuilder, eventually};

const ADMIN_PASSWORD: &str = "correct horse battery staple";

/// Timeout for the browser script, generous because the machine may be busy.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

#[tokio::test]
async fn admin_page_shows_cluster_and_acts_on_clients() {
    let cluster = ClusterBuilder::with_nodes(["north", "south"])
        .with_config_value("auth.mode", "session")
        .start()
        .await;
    let node = &cluster["north"];
    node.run_cli_expecting_success(
        &["admin", "add", "root", "--password-stdin"],
        ADMIN_PASSWORD,
    );
    let (alice, bob) = (
        node.create_session("alice").await,
        node.create_session("bob").await,
    );
    let mut north_client = node.connect_client(&alice).await;
    let mut south_client = cluster["south"].connect_client(&alice).await;
    let mut bob_client = cluster["south"].connect_client(&bob).await;
    north_client
        .emit_and_await_reply("subscribe:news", json!({"topic": "alice"}))
        .await;
    let north_sid = north_client.sid().to_owned();

    let exchange = MockExchange::start(&["--rate", "0"]).await;
    exchange.set_aapl_price(100).await;
    let trader = RunningTrader::start(node, &exchange).await;
    trader.place_order("waits", "buy 1 AAPL --limit 1");
    wait_for_order_state(&trader, "waits", "working").await;

    let mut page = start_browser(node.private_url());
    let load = async {
        loop {
            for price in 0..20 {
                let quote = json!({"user": "carol", "event": "quote", "data": price});
                node.emit(quote).await;
            }
            node.emit(json!({"user": "alice", "event": "quote", "data": 1}))
                .await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let verify_actions = async {
        page.wait_for_line("CANCELED ann").await;
        wait_for_order_state(&trader, "waits", "canceled").await;
        // New orders are rejected until the account action has finished.
        eventually("orders are accepted again", async || {
            trader.run_cli("order buy 1 AAPL --account ann --id held").0
        })
        .await;
        wait_for_order_state(&trader, "held", "filled").await;
        page.wait_for_line("CLOSED ann").await;
        exchange.wait_until_no_positions().await;

        let id = page.wait_for_line("DISCONNECTED").await;
        let (first, second) = if id == north_sid {
            (&mut north_client, &mut south_client)
        } else {
            (&mut south_client, &mut north_client)
        };
        first.wait_for_disconnect().await;
        page.wait_for_line("GONE alice").await;
        second.wait_for_disconnect().await;
        page.wait_for_line("REVOKED bob").await;
        bob_client.wait_for_disconnect().await;
        page.wait_for_success().await;
    };
    // `load` loops forever, so this returns when the checks are done.
    tokio::select! {
        () = load => {}
        () = verify_actions => {}
    }
}

fn start_browser(url: String) -> tidings_tests::RunningScript {
    let tests = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let screenshots = tests.join("../target/screenshots");
    let mut script = ClientScript::javascript("browser/admin.mjs")
        .arg(format!("{url}/admin/"))
        .args(["root", ADMIN_PASSWORD])
        .arg(screenshots.to_str().expect("UTF-8 path"))
        .run_timeout(BROWSER_TIMEOUT);
    if let Ok(dir) = std::env::var("ADMIN_PAGE") {
        script = script.arg(dir);
    }
    script.start()
}
