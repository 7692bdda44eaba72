//! Tests for the Socket.IO Admin UI namespace, using `socket.io-client` and the official page in
//! headless Chromium.

use std::time::{Duration, Instant};

use serde_json::json;
use tidings_tests::node::{API_KEY, password_hash};
use tidings_tests::sio::ConnectFailure;
use tidings_tests::{DEFAULT_TIMEOUT, Node, RunningNode, Script, SioClient, eventually};

const PASSWORD: &str = "of the operator";

/// Timeout for the browser script, generous because the machine may be busy.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

/// Returns a node with the Admin UI enabled and `PASSWORD` as its password.
fn node(mode: &str) -> Node {
    Node::new()
        .config("node.name", "node-1")
        .config("auth.mode", "none")
        .config("limits.events_per_minute_per_user", 0)
        .config("limits.logins_per_minute_per_ip", 0)
        .config("limits.logins_per_minute_per_user", 0)
        .config("admin_ui.enabled", true)
        .config("admin_ui.password_hash", password_hash(PASSWORD))
        .config("admin_ui.mode", mode)
}

fn script(file: &str) -> Script {
    Script::node(file).env("TIDINGS_ADMIN_PASSWORD", PASSWORD)
}

async fn log_in(node: &RunningNode, password: &str) -> Result<SioClient, ConnectFailure> {
    let auth = json!({"username": "admin", "password": password});
    let connecting = node.client().namespace("/admin").auth(auth);
    connecting.connect().await
}

#[tokio::test]
async fn implements_official_admin_ui_protocol() {
    let node = node("development").start().await;
    script("admin-ui.mjs")
        .arg(node.public_url())
        .env("TIDINGS_API", &node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
    let log = node.log();
    for secret in [PASSWORD, "cookie-secret", "header-secret", "query-secret"] {
        assert!(!log.contains(secret), "{secret} is in the log:\n{log}");
    }
    assert!(log.contains("executing an admin UI command"), "{log}");
}

#[tokio::test]
async fn read_only_production_mode_shows_only_stats() {
    let node = node("production").config("admin_ui.read_only", true);
    let node = node.start().await;
    script("admin-ui-figures.mjs")
        .arg(node.public_url())
        .run()
        .await;
}

#[tokio::test]
async fn login_attempts_are_rate_limited() {
    let node = node("production").config("limits.logins_per_minute_per_ip", 2);
    let node = node.start().await;
    assert!(log_in(&node, PASSWORD).await.is_ok());
    for password in ["wrong", PASSWORD] {
        let Err(ConnectFailure::ConnectError(error)) = log_in(&node, password).await else {
            panic!("login with {password} was accepted");
        };
        assert_eq!(error, json!({"message": "invalid credentials"}));
    }
}

#[tokio::test]
async fn admin_ui_is_disabled_by_default() {
    let node = Node::new().start().await;
    let Err(ConnectFailure::ConnectError(error)) = log_in(&node, PASSWORD).await else {
        panic!("the Admin UI should be disabled");
    };
    assert_eq!(error, json!({"message": "Invalid namespace"}));
}

/// Returns the number of events that were dropped from the Admin UI feed.
async fn dropped_event_count(node: &RunningNode) -> u64 {
    let metrics = node.metrics().await;
    let counts = metrics.lines().filter_map(|line| {
        let count = line.strip_prefix("tidings_admin_ui_unshown_total{")?;
        count.rsplit_once(' ')?.1.parse::<u64>().ok()
    });
    counts.sum()
}

#[tokio::test]
async fn event_feed_is_rate_limited_and_stops_without_admins() {
    const FLOOD_EVENTS: usize = 500;
    let node = node("development").config("node.shards", 1).start().await;
    let alice = node.client().auth(json!({"userId": "alice"}));
    let mut alice = alice.connect().await.expect("connect without session");
    let mut flood = async || {
        for _ in 0..FLOOD_EVENTS {
            alice.emit("nothing:known", json!([])).await;
        }
        // The first ack proves that the flood was handled, the second that the shard has published
        // its counts.
        for _ in 0..2 {
            alice.call("nothing:known", json!(1)).await;
        }
    };
    let mut admin = log_in(&node, PASSWORD).await.expect("admin login");
    while admin.next_event().await.name != "all_sockets" {}
    flood().await;
    eventually("dropped events are counted", async || {
        dropped_event_count(&node).await > 0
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
        let before = dropped_event_count(&node).await;
        flood().await;
        if dropped_event_count(&node).await == before {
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
    let driver = script("browser/admin-ui.mjs").arg(screenshots);
    let mut driver = driver.deadline(BROWSER_TIMEOUT).start();
    let page = driver.wait_for_line("PAGE ").await;
    let node = node("development").config("http.origins", json!([page]));
    let node = node.start().await;
    driver.send_line(&node.public_url()).await;
    driver.wait_for_success().await;
}
