//! Tests that invalid settings stop a node before it listens, with an error that names the key, the
//! value and what is allowed.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{NodeBuilder, RawHttpClient, check_latency};

/// Asserts that a node with `settings` fails to start and logs every string in `expected`.
async fn assert_config_rejected(settings: &[(&str, Value)], expected: &[&str]) {
    let mut node = NodeBuilder::new();
    for (key, value) in settings {
        node = node.with_setting(key, value.clone());
    }
    let data = node.data_dir();
    let (status, log) = node.run_until_exit().await;
    assert_eq!(status.code(), Some(64), "{settings:?}: {log}");
    for part in expected {
        assert!(
            log.contains(part),
            "{settings:?}: {part:?} is not in: {log}"
        );
    }
    assert!(!data.join("listening.json").exists(), "{settings:?}");
}

#[tokio::test]
async fn config_error_lists_unknown_keys() {
    assert_config_rejected(&[("limits.paylaod", json!("1MB"))], &["limits.paylaod"]).await;
    assert_config_rejected(&[("nonsense", json!(1))], &["nonsense"]).await;
}

#[tokio::test]
async fn config_error_shows_bad_value_and_allowed_values() {
    for (key, value) in [
        ("listen.public", json!("somewhere")),
        ("listen.path", json!("socket.io")),
        ("auth.mode", json!("maybe")),
        ("auth.connect_timeout", json!("soon")),
        ("limits.payload", json!("-1")),
        ("limits.events_per_minute_per_user", json!(-1)),
        ("engine.ping_interval", json!("0s")),
        ("engine.transports", json!(["telepathy"])),
        ("http.origins", json!(["not a URL"])),
        ("http.trusted_proxies", json!(["10.0.0.0/99"])),
        ("recovery.window", json!(5)),
        ("log.format", json!("xml")),
    ] {
        let rendered = value.to_string();
        assert_config_rejected(
            &[(key, value)],
            &[key, rendered.trim_matches(['[', ']', '"']), "must"],
        )
        .await;
    }
}

#[tokio::test]
async fn all_config_errors_are_reported_together() {
    let settings = [("auth.mode", json!("maybe")), ("log.format", json!("xml"))];
    assert_config_rejected(&settings, &["auth.mode", "log.format"]).await;
}

#[tokio::test]
async fn exposed_private_listener_requires_tls_or_opt_out() {
    assert_config_rejected(
        &[("listen.private", json!("0.0.0.0:0"))],
        &["listen.private", "insecure_private"],
    )
    .await;
    let node = NodeBuilder::new()
        .with_setting("listen.private", "0.0.0.0:0")
        .with_setting("listen.insecure_private", true)
        .start()
        .await;
    let port = node.private_address().rsplit_once(':').expect("a port").1;
    assert_eq!(
        RawHttpClient::get(&format!("127.0.0.1:{port}"), "/health")
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn check_command_masks_secrets() {
    let node = NodeBuilder::new().with_setting("auth.secrets", json!(["a secret nobody may read"]));
    let (status, out, err) = node.run_cli(&["check"], "");
    assert!(status.success(), "{err}");
    for secret in ["nobody may read", tidings_tests::node::API_KEY] {
        assert!(!out.contains(secret) && !err.contains(secret), "{out}{err}");
    }
    assert!(out.contains("***"), "{out}");
}

#[tokio::test]
async fn environment_overrides_config_file() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "session")
        .env("TIDINGS_AUTH__MODE", "none")
        .start()
        .await;
    node.client_builder()
        .connect()
        .await
        .expect("connect without session");
}

#[tokio::test]
async fn printed_default_config_is_valid() {
    let out = NodeBuilder::new().run_cli_expecting_success(&["config"], "");
    let dir = tempfile::tempdir().expect("create temp dir");
    let path = dir.path().join("printed.toml");
    std::fs::write(&path, &out).expect("write file");
    let path = path.to_str().expect("UTF-8 path");
    NodeBuilder::new().run_cli_expecting_success(&["check", "--config", path], "");
}

#[tokio::test]
async fn startup_error_mentions_port_in_use() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("bind to a free port");
    let address = taken.local_addr().expect("socket is bound").to_string();
    let (status, log) = NodeBuilder::new()
        .with_setting("listen.public", address.as_str())
        .run_until_exit()
        .await;
    assert!(!status.success());
    assert!(log.contains(&address), "{log}");
}

mod store {
    use super::*;

    #[tokio::test]
    async fn store_locked_by_another_node_is_not_opened() {
        tidings_tests::reserve_nodes(2);
        let first = NodeBuilder::new().start().await;
        let data = first.data_dir();
        let data = data.to_str().expect("UTF-8 path");
        let start = std::time::Instant::now();
        let (status, log) = NodeBuilder::new()
            .with_setting("node.data_dir", data)
            .run_until_exit()
            .await;
        assert!(!status.success(), "{log}");
        assert!(log.contains(data) || log.contains("lock"), "{log}");
        check_latency(start.elapsed(), Duration::from_secs(10));
        let alice = first.create_session("alice").await;
        first.connect_client(&alice).await;
    }

    /// Truncates sled's snapshot, as a power failure would. Sled can rebuild it from its log.
    fn truncate_snapshot(sled: &Path) {
        let snapshot = std::fs::read_dir(sled)
            .expect("read store dir")
            .map(|entry| entry.expect("read dir entry").path())
            .find(|path| path.to_string_lossy().contains("/snap."))
            .expect("a clean stop leaves a snapshot");
        let half = std::fs::metadata(&snapshot).expect("file exists").len() / 2;
        let file = std::fs::File::options()
            .write(true)
            .open(&snapshot)
            .expect("open snapshot");
        file.set_len(half).expect("truncate snapshot");
    }

    #[tokio::test]
    async fn damaged_store_is_copied_rebuilt_and_logged() {
        let mut node = NodeBuilder::new().start().await;
        let alice = node.create_session("alice").await;
        // sled writes its first snapshot on the second run.
        node.restart().await;
        assert!(node.terminate_and_wait().await.success());
        truncate_snapshot(&node.data_dir().join("store/sled"));
        node.start_again().await;
        let line = node
            .log_output()
            .lines()
            .find(|line| line.contains("rebuilt=Some"))
            .map(str::to_owned);
        let line =
            line.unwrap_or_else(|| panic!("the rebuild was not logged:\n{}", node.log_output()));
        let path = line
            .split('"')
            .nth(1)
            .expect("log line has the path of the copy");
        assert!(Path::new(path).is_dir(), "{line}");
        node.connect_client(&alice).await;
        let health = node.fetch_health_report().await;
        assert!(
            ["ok", "degraded"].contains(&health["status"].as_str().expect("text")),
            "{health}"
        );
    }
}
