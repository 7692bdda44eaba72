//! Tests for SIGHUP and `tidings reload`, which apply all reloadable settings atomically.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{Certificate, FakeSystemd, Node, RawHttp, RunningNode, eventually};

use super::acme::has_metric;

const ORIGIN: &str = "https://app.example";

/// Returns the status of a handshake from `ORIGIN`.
async fn handshake_status(node: &RunningNode) -> u16 {
    let path = "/socket.io/?EIO=4&transport=polling";
    let headers = [("Origin", ORIGIN)];
    RawHttp::once(node.public(), "GET", path, &headers, b"")
        .await
        .status
}

#[tokio::test]
async fn reload_applies_origins_limits_and_channels_live() {
    let mut node = Node::new().start().await;
    let mut client = node.connect_new_session("alice").await;
    assert_eq!(handshake_status(&node).await, 403);
    let refused = client.call("subscribe:news", json!({})).await;
    assert_eq!(refused["error"]["code"], "unknown_event", "{refused}");

    node.reconfigure("http.origins", json!([ORIGIN]));
    node.reconfigure("limits.subscriptions_per_user", 1);
    let tables = "[channels.news]\nrooms = ['news']\nclass = 'conflated'\n
                  [channels.trades]\nrooms = ['trades:{user}']\nclass = 'recoverable'
                  [channels.portfolio]\nrooms = ['portfolio:{user}']\nclass = 'recoverable'\n
                  [channels.watchlist]\nrooms = ['quote:{symbol}']\nclass = 'conflated'
                  params.symbol = { chars = 'A-Z0-9.^=/:-', max = 32, case = 'upper' }\n";
    node.add_tables(tables);
    let (status, output) = node.reload();
    assert!(status.success(), "{output}");
    let keys = "http.origins, limits.subscriptions_per_user, channels.news";
    assert_eq!(output, format!("applied: {keys}\n"));

    assert_eq!(handshake_status(&node).await, 200);
    let joined = client.call("subscribe:news", json!({})).await;
    assert_eq!(joined["ok"], true, "{joined}");
    let over = client.call("subscribe:trades", json!({})).await;
    assert_eq!(over["error"]["code"], "subscription_limit", "{over}");
    node.emit(json!({"rooms": ["news"], "event": "headline", "args": [1]}))
        .await;
    client.expect("headline").await;
}

#[tokio::test]
async fn invalid_config_changes_nothing() {
    let mut node = Node::new().start().await;
    node.reconfigure("http.origins", json!([ORIGIN]));
    node.reconfigure("limits.connections", "many");
    let (status, output) = node.reload();
    assert_eq!(status.code(), Some(64), "{output}");
    assert!(output.contains("limits.connections = \"many\""), "{output}");
    node.signal_hup();
    eventually("the error is logged", async || {
        let log = node.log();
        log.contains("nothing has changed") && log.contains("limits.connections = \"many\"")
    })
    .await;
    assert_eq!(handshake_status(&node).await, 403);
    node.reconfigure("limits.connections", 50);
    assert!(node.reload().0.success());
    assert_eq!(handshake_status(&node).await, 200);
}

#[tokio::test]
async fn reload_lists_settings_that_need_restart() {
    let mut node = Node::new().start().await;
    node.reconfigure("log.level", "debug");
    node.reconfigure("http.origins", json!([ORIGIN]));
    node.signal_hup();
    eventually("the new origin is accepted", async || {
        handshake_status(&node).await == 200
    })
    .await;
    eventually("the setting that needs a restart is logged", async || {
        node.log().contains("restart=[\"log.level\"]")
    })
    .await;
    let (_, output) = node.reload();
    assert!(output.contains("requires a restart: log.level"), "{output}");
}

#[tokio::test]
async fn reload_cannot_change_class_of_occupied_room() {
    let mut node = Node::new().start().await;
    let alice = node.session("alice").await;
    let _client = node.connect(&alice).await;
    let path = "/api/v1/rooms/orders:1/join";
    let (_, output) = node.api("POST", path, json!({"users": ["alice"]})).await;
    assert_eq!(output["sockets"], 1, "{output}");
    node.add_tables("[channels.orders]\nrooms = ['orders:{order}']\nclass = 'recoverable'\n");
    node.add_tables("[channels.watchlist]\nrooms = ['quote:{symbol}']\nclass = 'conflated'\n");
    let (status, output) = node.reload();
    assert_eq!(status.code(), Some(64), "{output}");
    assert!(
        output.contains("channels.orders") && output.contains("orders:1"),
        "{output}"
    );
}

#[tokio::test]
async fn old_cookie_secret_works_until_removed() {
    let old = "an old secret of ours";
    let mut node = Node::new()
        .config("auth.secrets", json!([old]))
        .start()
        .await;
    node.run_ok(&["user", "add", "ann", "--password-stdin"], "pass word 1\n");
    let login = node.log_in("ann", "pass word 1").await;
    assert_eq!(login.status, 200, "{}", login.text());
    let cookie = login.cookie();
    let connects = async |node: &RunningNode| {
        let client = node.client().header("Cookie", &cookie).auth(json!({}));
        client.connect().await.is_ok()
    };
    assert!(connects(&node).await);
    node.reconfigure("auth.secrets", json!(["a new secret of ours", old]));
    assert!(node.reload().0.success());
    assert!(connects(&node).await);
    node.reconfigure("auth.secrets", json!(["a new secret of ours"]));
    assert!(node.reload().0.success());
    assert!(!connects(&node).await);
}

#[tokio::test]
async fn reload_swaps_certificate_only_if_valid() {
    let (old, new) = (Certificate::new(), Certificate::new());
    let node = Node::new().tls(&old).start().await;
    let mut connection = RawHttp::from_stream(old.connect(node.public()).await, "localhost");
    assert_eq!(
        connection.request("GET", "/health", &[], b"").await.status,
        200
    );

    // Simulate a half-finished renewal: a new chain with the old key.
    node.replace_file("chain.pem", &new.chain);
    let (status, output) = node.reload();
    assert_eq!(status.code(), Some(64), "{output}");
    assert!(output.contains("tls.cert and tls.key"), "{output}");
    old.connect(node.public()).await;

    node.replace_file("key.pem", &new.key);
    assert!(node.reload().0.success());
    new.connect(node.public()).await;
    assert_eq!(
        connection.request("GET", "/health", &[], b"").await.status,
        200
    );
}

#[tokio::test]
async fn renewed_certificate_is_loaded_automatically() {
    let (old, new) = (Certificate::new(), Certificate::new());
    let node = Node::new().tls(&old).start().await;
    old.connect(node.public()).await;
    let loaded_count = async || -> String {
        let metrics = node.metrics().await;
        let mut lines = metrics.lines().map(str::to_owned);
        let found = lines.find(|line| line.starts_with("tidings_tls_certificates_total"));
        found.expect("metric exists")
    };
    assert_eq!(loaded_count().await, "tidings_tls_certificates_total 1");
    node.replace_file("chain.pem", &new.chain);
    node.replace_file("key.pem", &new.key);
    eventually("the new certificate is loaded", async || {
        loaded_count().await == "tidings_tls_certificates_total 2"
    })
    .await;
    new.connect(node.public()).await;
    assert!(
        !node
            .log()
            .contains("failed to load the changed certificate")
    );
}

#[tokio::test]
async fn broken_renewal_keeps_old_certificate_and_is_reported() {
    let (old, new) = (Certificate::new(), Certificate::new());
    let mut node = Node::new().tls(&old).start().await;
    node.replace_file("chain.pem", &new.chain);
    // Outlast the file polling interval and the grace period for half-written files.
    tokio::time::sleep(Duration::from_secs(12)).await;
    eventually("the error is logged", async || {
        node.log()
            .contains("failed to load the changed certificate")
    })
    .await;
    assert!(has_metric(&node, "tidings_tls_certificates_failed_total 1").await);
    assert!(has_metric(&node, "tidings_tls_files_unusable 1").await);
    old.connect(node.public()).await;
    node.replace_file("chain.pem", &old.chain);
    eventually("the certificate files are usable again", async || {
        has_metric(&node, "tidings_tls_files_unusable 0").await
    })
    .await;
    assert!(node.term().await.success());
}

#[tokio::test]
async fn not_yet_valid_certificate_is_logged() {
    let (old, early) = (Certificate::new(), Certificate::valid_between(1, 80));
    let node = Node::new().tls(&old).start().await;
    node.replace_file("chain.pem", &early.chain);
    node.replace_file("key.pem", &early.key);
    let (status, output) = node.reload();
    assert!(status.success(), "{output}");
    assert!(node.log().contains("no currently valid certificate"));
}

#[tokio::test]
async fn reload_notifies_systemd() {
    let manager = FakeSystemd::new();
    let node = manager
        .attach(Node::new(), Duration::from_secs(600))
        .start()
        .await;
    manager.expect("READY=1").await;
    node.signal_hup();
    let notification = manager.expect("RELOADING=1").await;
    assert!(notification.contains("MONOTONIC_USEC="), "{notification}");
    manager.expect("READY=1").await;
    assert_eq!(node.api("GET", "/health", Value::Null).await.0, 200);
}
