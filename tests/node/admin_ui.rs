//! Tests for the Socket.IO Admin UI namespace, using `socket.io-client` and the official page in
//! headless Chromium.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_tests::node::{API_KEY, hash_password};
use tidings_tests::sio::ConnectFailure;
use tidings_tests::{
    ClientScript, DEFAULT_TIMEOUT, NodeBuilder, RunningNode, SioClient, eventually,
};

const ADMIN_PASSWORD: &str = "of the operator";

/// Timeout for the browser script, generous because the machine may be busy.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

/// Builds a node with the Admin UI enabled in `mode` and `ADMIN_PASSWORD` as its password.
fn build_admin_ui_node(mode: &str) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("node.name", "node-1")
        .with_setting("auth.mode", "none")
        .with_setting("limits.events_per_minute_per_user", 0)
        .with_setting("limits.logins_per_minute_per_ip", 0)
        .with_setting("limits.logins_per_minute_per_user", 0)
        .with_setting("admin_ui.enabled", true)
        .with_setting("admin_ui.password_hash", hash_password(ADMIN_PASSWORD))
        .with_setting("admin_ui.mode", mode)
}

fn script_with_admin_password(file: &str) -> ClientScript {
    ClientScript::javascript(file).env("TIDINGS_ADMIN_PASSWORD", ADMIN_PASSWORD)
}

async fn log_in_as_admin(node: &RunningNode, password: &str) -> Result<SioClient, ConnectFailure> {
    let auth = json!({"username": "admin", "password": password});
    let connecting = node.client_builder().namespace("/admin").auth(auth);
    connecting.connect().await
}

#[tokio::test]
async fn implements_official_admin_ui_protocol() {
    let node = build_admin_ui_node("development").start().await;
    script_with_admin_password("admin-ui.mjs")
        .arg(node.public_url())
        .env("TIDINGS_API", &node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
    let log = node.log_output();
    for secret in [
        ADMIN_PASSWORD,
        "cookie-secret",
        "header-secret",
        "query-secret",
    ] {
        assert!(!log.contains(secret), "{secret} is in the log:\n{log}");
    }
    assert!(log.contains("executing an admin UI command"), "{log}");
}

#[tokio::test]
async fn read_only_production_mode_shows_only_stats() {
    let node = build_admin_ui_node("production").with_setting("admin_ui.read_only", true);
    let node = node.start().await;
    script_with_admin_password("admin-ui-figures.mjs")
        .arg(node.public_url())
        .run()
        .await;
}

#[tokio::test]
async fn login_attempts_are_rate_limited() {
    let node = build_admin_ui_node("production").with_setting("limits.logins_per_minute_per_ip", 2);
    let node = node.start().await;
    assert!(log_in_as_admin(&node, ADMIN_PASSWORD).await.is_ok());
    for password in ["wrong", ADMIN_PASSWORD] {
        let Err(ConnectFailure::ConnectError(error)) = log_in_as_admin(&node, password).await
        else {
            panic!("login with {password} was accepted");
        };
        assert_eq!(error, json!({"message": "invalid credentials"}));
    }
}

#[tokio::test]
async fn admin_ui_is_disabled_by_default() {
    let node = NodeBuilder::new().start().await;
    let Err(ConnectFailure::ConnectError(error)) = log_in_as_admin(&node, ADMIN_PASSWORD).await
    else {
        panic!("the Admin UI should be disabled");
    };
    assert_eq!(error, json!({"message": "Invalid namespace"}));
}

/// Returns the number of events that were dropped from the Admin UI feed.
async fn fetch_dropped_event_count(node: &RunningNode) -> u64 {
    let metrics = node.fetch_metrics_page().await;
    let counts = metrics.lines().filter_map(|line| {
        let count = line.strip_prefix("tidings_admin_ui_unshown_total{")?;
        count.rsplit_once(' ')?.1.parse::<u64>().ok()
    });
    counts.sum()
}

#[tokio::test]
async fn event_feed_is_rate_limited_and_stops_without_admins() {
    const FLOOD_EVENT_COUNT: usize = 500;
    let node = build_admin_ui_node("development")
        .with_setting("node.shards", 1)
        .start()
        .await;
    let alice = node.client_builder().auth(json!({"userId": "alice"}));
    let mut alice = alice.connect().await.expect("connect without session");
    let mut flood = async || {
        for _ in 0..FLOOD_EVENT_COUNT {
            alice.emit("nothing:known", json!([])).await;
        }
        // The first ack proves that the flood was handled, the second that the shard has published
        // its counts.
        for _ in 0..2 {
            alice.emit_and_await_reply("nothing:known", json!(1)).await;
        }
    };
    let mut admin = log_in_as_admin(&node, ADMIN_PASSWORD)
        .await
        .expect("admin login");
    while admin.next_event().await.name != "all_sockets" {}
    flood().await;
    eventually("dropped events are counted", async || {
        fetch_dropped_event_count(&node).await > 0
    })
    .await;
    // The token bucket still lets an initial burst of events through, and refills every second.
    let mut shown = 0;
    while shown < 50 {
        shown += usize::from(admin.next_event().await.name.starts_with("event_"));
    }
    admin.disconnect().await;
    // The node notices within a second that no admin is connected.
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    loop {
        let before = fetch_dropped_event_count(&node).await;
        flood().await;
        if fetch_dropped_event_count(&node).await == before {
            break;
        }
        assert!(
            Instant::now() < deadline,
            "events are still counted with no admin connected"
        );
    }
}

#[tokio::test]
async fn official_admin_ui_page_works() {
    let screenshots = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/screenshots");
    let driver = script_with_admin_password("browser/admin-ui.mjs").arg(screenshots);
    let mut driver = driver.run_timeout(BROWSER_TIMEOUT).start();
    let page = driver.wait_for_line("PAGE ").await;
    let node = build_admin_ui_node("development").with_setting("http.origins", json!([page]));
    let node = node.start().await;
    driver.send_line(&node.public_url()).await;
    driver.wait_for_success().await;
}
