//! Tests for SIGHUP and `tidings reload`, which apply all reloadable settings atomically.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{
    Certificate, DEFAULT_TIMEOUT, FakeSystemd, NodeBuilder, RawHttpClient, RunningNode, eventually,
    eventually_within,
};

use super::acme::has_metric_line;

const APP_ORIGIN: &str = "https://app.example";

/// Returns the HTTP status of an Engine.IO handshake from `APP_ORIGIN`.
async fn fetch_handshake_status(node: &RunningNode) -> u16 {
    let path = "/socket.io/?EIO=4&transport=polling";
    let headers = [("Origin", APP_ORIGIN)];
    RawHttpClient::request_on_new_connection(node.public_address(), "GET", path, &headers, b"")
        .await
        .status
}

#[tokio::test]
async fn reload_applies_origins_limits_and_channels_live() {
    let mut node = NodeBuilder::new().start().await;
    let mut client = node.connect_with_new_session("alice").await;
    assert_eq!(fetch_handshake_status(&node).await, 403);
    let refused = client
        .emit_and_await_reply("subscribe:news", json!({}))
        .await;
    assert_eq!(refused["error"]["code"], "unknown_event", "{refused}");

    node.set_config_value("http.origins", json!([APP_ORIGIN]));
    node.set_config_value("limits.subscriptions_per_user", 1);
    let tables = "[channels.news]\nrooms = ['news']\nclass = 'conflated'\n
                  [channels.trades]\nrooms = ['trades:{user}']\nclass = 'recoverable'
                  [channels.portfolio]\nrooms = ['portfolio:{user}']\nclass = 'recoverable'\n
                  [channels.watchlist]\nrooms = ['quote:{symbol}']\nopen = true\nclass = 'conflated'
                  params.symbol = { chars = 'A-Z0-9.^=/:-', max = 32, case = 'upper' }\n";
    node.add_toml_tables(tables);
    let (status, output) = node.reload_config();
    assert!(status.success(), "{output}");
    let keys = "http.origins, limits.subscriptions_per_user, channels.news";
    assert_eq!(output, format!("applied: {keys}\nmemberships ended: 0\n"));

    assert_eq!(fetch_handshake_status(&node).await, 200);
    let joined = client
        .emit_and_await_reply("subscribe:news", json!({}))
        .await;
    assert_eq!(joined["ok"], true, "{joined}");
    let over = client
        .emit_and_await_reply("subscribe:trades", json!({}))
        .await;
    assert_eq!(over["error"]["code"], "subscription_limit", "{over}");
    node.emit(json!({"rooms": ["news"], "event": "headline", "args": [1]}))
        .await;
    client.expect_event("headline").await;
}

#[tokio::test]
async fn invalid_config_changes_nothing() {
    let mut node = NodeBuilder::new().start().await;
    node.set_config_value("http.origins", json!([APP_ORIGIN]));
    node.set_config_value("limits.connections", "many");
    let (status, output) = node.reload_config();
    assert_eq!(status.code(), Some(64), "{output}");
    assert!(output.contains("limits.connections = \"many\""), "{output}");
    node.write_config_and_sighup();
    eventually("the error is logged", async || {
        let log = node.log_output();
        log.contains("nothing has changed") && log.contains("limits.connections = \"many\"")
    })
    .await;
    assert_eq!(fetch_handshake_status(&node).await, 403);
    node.set_config_value("limits.connections", 50);
    assert!(node.reload_config().0.success());
    assert_eq!(fetch_handshake_status(&node).await, 200);
}

#[tokio::test]
async fn reload_lists_settings_that_need_restart() {
    let mut node = NodeBuilder::new().start().await;
    node.set_config_value("log.level", "debug");
    node.set_config_value("http.origins", json!([APP_ORIGIN]));
    node.write_config_and_sighup();
    eventually("the new origin is accepted", async || {
        fetch_handshake_status(&node).await == 200
    })
    .await;
    eventually("the setting that needs a restart is logged", async || {
        node.log_output().contains("restart=[\"log.level\"]")
    })
    .await;
    let (_, output) = node.reload_config();
    assert!(output.contains("requires a restart: log.level"), "{output}");
}

#[tokio::test]
async fn reload_cannot_change_delivery_class_of_room_with_members() {
    let mut node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    let _client = node.connect_client(&alice).await;
    let path = "/api/v1/rooms/orders:1/join";
    let (_, output) = node
        .api_request("POST", path, json!({"users": ["alice"]}))
        .await;
    assert_eq!(output["sockets"], 1, "{output}");
    node.add_toml_tables(
        "[channels.orders]\nrooms = ['orders:{order}']\nopen = true\nclass = 'recoverable'\n",
    );
    node.add_toml_tables(
        "[channels.watchlist]\nrooms = ['quote:{symbol}']\nopen = true\nclass = 'conflated'\n",
    );
    let (status, output) = node.reload_config();
    assert_eq!(status.code(), Some(64), "{output}");
    assert!(
        output.contains("channels.orders") && output.contains("orders:1"),
        "{output}"
    );
}

#[tokio::test]
async fn old_cookie_secret_works_until_removed() {
    let old = "an old secret of ours";
    let mut node = NodeBuilder::new()
        .with_setting("auth.secrets", json!([old]))
        .start()
        .await;
    node.run_cli_expecting_success(&["user", "add", "ann", "--password-stdin"], "pass word 1\n");
    let login = node.log_in("ann", "pass word 1").await;
    assert_eq!(login.status, 200, "{}", login.text());
    let cookie = login.cookie();
    let connects = async |node: &RunningNode| {
        let client = node
            .client_builder()
            .header("Cookie", &cookie)
            .auth(json!({}));
        client.connect().await.is_ok()
    };
    assert!(connects(&node).await);
    node.set_config_value("auth.secrets", json!(["a new secret of ours", old]));
    assert!(node.reload_config().0.success());
    assert!(connects(&node).await);
    node.set_config_value("auth.secrets", json!(["a new secret of ours"]));
    assert!(node.reload_config().0.success());
    assert!(!connects(&node).await);
}

#[tokio::test]
async fn reload_swaps_certificate_only_if_valid() {
    let (old, new) = (Certificate::new(), Certificate::new());
    let node = NodeBuilder::new().with_tls(&old).start().await;
    let mut connection = RawHttpClient::from_stream(
        old.open_tls_stream(node.public_address()).await,
        "localhost",
    );
    assert_eq!(
        connection.request("GET", "/health", &[], b"").await.status,
        200
    );

    // Simulate a half-finished renewal: a new chain with the old key.
    node.replace_file("chain.pem", &new.chain_pem);
    let (status, output) = node.reload_config();
    assert_eq!(status.code(), Some(64), "{output}");
    assert!(output.contains("tls.cert and tls.key"), "{output}");
    old.open_tls_stream(node.public_address()).await;

    node.replace_file("key.pem", &new.key_pem);
    assert!(node.reload_config().0.success());
    new.open_tls_stream(node.public_address()).await;
    assert_eq!(
        connection.request("GET", "/health", &[], b"").await.status,
        200
    );
}

#[tokio::test]
async fn renewed_certificate_is_loaded_automatically() {
    let (old, new) = (Certificate::new(), Certificate::new());
    let node = NodeBuilder::new().with_tls(&old).start().await;
    old.open_tls_stream(node.public_address()).await;
    let loaded_count = async || -> String {
        let metrics = node.fetch_metrics_page().await;
        let mut lines = metrics.lines().map(str::to_owned);
        let found = lines.find(|line| line.starts_with("tidings_tls_certificates_total"));
        found.expect("metric exists")
    };
    assert_eq!(loaded_count().await, "tidings_tls_certificates_total 1");
    node.replace_file("chain.pem", &new.chain_pem);
    node.replace_file("key.pem", &new.key_pem);
    eventually("the new certificate is loaded", async || {
        loaded_count().await == "tidings_tls_certificates_total 2"
    })
    .await;
    new.open_tls_stream(node.public_address()).await;
    assert!(
        !node
            .log_output()
            .contains("failed to load the changed certificate")
    );
}

#[tokio::test]
async fn broken_renewal_keeps_old_certificate_and_is_reported() {
    let (old, new) = (Certificate::new(), Certificate::new());
    let mut node = NodeBuilder::new().with_tls(&old).start().await;
    node.replace_file("chain.pem", &new.chain_pem);
    // The node polls the files, and has a grace period for half-written ones.
    eventually_within(2 * DEFAULT_TIMEOUT, "the error is logged", async || {
        node.log_output()
            .contains("failed to load the changed certificate")
    })
    .await;
    assert!(has_metric_line(&node, "tidings_tls_certificates_failed_total 1").await);
    assert!(has_metric_line(&node, "tidings_tls_files_unusable 1").await);
    old.open_tls_stream(node.public_address()).await;
    node.replace_file("chain.pem", &old.chain_pem);
    eventually("the certificate files are usable again", async || {
        has_metric_line(&node, "tidings_tls_files_unusable 0").await
    })
    .await;
    assert!(node.terminate_and_wait().await.success());
}

#[tokio::test]
async fn not_yet_valid_certificate_is_logged() {
    let (old, early) = (Certificate::new(), Certificate::valid_between(1, 80));
    let node = NodeBuilder::new().with_tls(&old).start().await;
    node.replace_file("chain.pem", &early.chain_pem);
    node.replace_file("key.pem", &early.key_pem);
    let (status, output) = node.reload_config();
    assert!(status.success(), "{output}");
    assert!(node.log_output().contains("no currently valid certificate"));
}

#[tokio::test]
async fn reload_notifies_systemd() {
    let manager = FakeSystemd::new();
    let node = manager
        .attach_to_node(NodeBuilder::new(), Duration::from_secs(600))
        .start()
        .await;
    manager.wait_for_notification("READY=1").await;
    node.write_config_and_sighup();
    let notification = manager.wait_for_notification("RELOADING=1").await;
    assert!(notification.contains("MONOTONIC_USEC="), "{notification}");
    manager.wait_for_notification("READY=1").await;
    assert_eq!(node.api_request("GET", "/health", Value::Null).await.0, 200);
}
