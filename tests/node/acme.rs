//! Tests for ACME certificates: issuance, persistence, renewal and CA failures.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use tidings_tests::pebble::acme_directory_url;
use tidings_tests::port;
use tidings_tests::{
    Certificate, NodeBuilder, PebbleAcmeServer, RawHttpClient, RunningNode, TlsClient, eventually,
};

const SECONDS_PER_DAY: u64 = 86_400;

/// Configures `node` to obtain its certificate from the CA at `directory`.
pub(crate) fn with_acme_config(node: NodeBuilder, directory: &str, ca_file: &str) -> NodeBuilder {
    node.with_setting("acme.domains", json!(["localhost"]))
        .with_setting("acme.contact", json!(["ops@tidings.example"]))
        .with_setting("acme.directory", directory)
        .with_setting("acme.terms_agreed", true)
        .with_setting("acme.ca", ca_file)
}

/// Builds a node that gets its certificate from `pebble`, the test ACME CA, and listens on `port`,
/// where Pebble validates challenges.
fn build_acme_node(port: u16, pebble: &PebbleAcmeServer) -> NodeBuilder {
    with_acme_config(
        NodeBuilder::new(),
        &pebble.acme_directory_url(),
        &pebble.ca_cert_path(),
    )
    .with_setting("listen.public", format!("127.0.0.1:{port}"))
}

/// Returns the node's leaf certificate, or `None` if the TLS handshake fails.
pub(crate) async fn fetch_leaf_cert(trust: &TlsClient, node: &RunningNode) -> Option<Vec<u8>> {
    let connected = trust.connect(node.public_address()).await;
    connected.ok().map(|(_, leaf_cert)| leaf_cert)
}

/// Waits until the node serves a certificate that clients trust.
pub(crate) async fn wait_for_trusted_certificate(trust: &TlsClient, node: &RunningNode) {
    eventually("clients trust the certificate", async || {
        fetch_leaf_cert(trust, node).await.is_some()
    })
    .await;
}

pub(crate) async fn has_metric_line(node: &RunningNode, line: &str) -> bool {
    node.fetch_metrics_page().await.lines().any(|it| it == line)
}

/// Waits until `/metrics` contains `line`.
pub(crate) async fn wait_for_metric(node: &RunningNode, line: &str) {
    eventually(line, async || has_metric_line(node, line).await).await;
}

/// Returns the `certificate` section of the detailed health report.
pub(crate) async fn fetch_certificate_health(node: &RunningNode) -> Value {
    let mut health = node.fetch_health_report().await;
    health["certificate"].take()
}

#[tokio::test]
async fn certificate_is_issued_and_reused_after_restart() {
    let port = port::find_free_port();
    let pebble = PebbleAcmeServer::start(port, 90 * SECONDS_PER_DAY).await;
    let mut node = build_acme_node(port, &pebble).start().await;
    let trust = pebble.trusting_tls_client().await;
    wait_for_trusted_certificate(&trust, &node).await;
    let (stream, first) = trust
        .connect(node.public_address())
        .await
        .expect("TLS handshake");
    let mut http = RawHttpClient::from_stream(stream, "localhost");
    let health = http.request("GET", "/health", &[], b"").await;
    assert_eq!(health.json(), json!({"status": "ok"}));
    wait_for_metric(&node, "tidings_acme_attempts_total{outcome=\"issued\"} 1").await;
    let output = fetch_certificate_health(&node).await;
    assert_eq!(output["acme"]["status"], "ok", "{output}");
    assert_eq!(output["acme"]["domains"], json!(["localhost"]), "{output}");
    let renewal = output["acme"]["next"].as_str().expect("next renewal time");
    let expires = output["expires"].as_str().expect("expiry time");
    assert!(renewal < expires, "{output}");

    let dir = node.data_dir().join("acme");
    let mode = |path: &std::path::Path| {
        let metadata = fs::metadata(path).expect("file exists");
        metadata.permissions().mode() & 0o777
    };
    assert_eq!(mode(&dir), 0o700);
    for name in ["account.json", "certificate.pem", "tries.json"] {
        assert_eq!(mode(&dir.join(name)), 0o600, "{name}");
    }
    node.restart().await;
    // The stored certificate is served immediately, without a new order.
    let first = Some(first);
    assert_eq!(fetch_leaf_cert(&trust, &node).await, first);
    assert!(has_metric_line(&node, "tidings_acme_attempts_total{outcome=\"issued\"} 0").await);
    assert_eq!(
        node.log_output()
            .matches("ordering a certificate from the CA")
            .count(),
        1
    );
    assert_eq!(
        pebble
            .log_output()
            .matches("There are now 1 accounts")
            .count(),
        1
    );

    // Force a renewal, as after a key compromise.
    let (status, output, _) = node.run_cli(&["certificate", "renew"], "");
    assert!(
        status.success() && output.contains("certificate renewal requested"),
        "{output}"
    );
    eventually("a new certificate is served", async || {
        let current = fetch_leaf_cert(&trust, &node).await;
        current.is_some() && current != first
    })
    .await;
}

#[tokio::test]
async fn renew_command_fails_without_acme() {
    let node = NodeBuilder::new().start().await;
    let (status, _, error) = node.run_cli(&["certificate", "renew"], "");
    assert!(!status.success());
    assert!(error.contains("[acme] is not configured"), "{error}");
}

#[tokio::test]
async fn external_account_binding_is_sent_to_ca() {
    const EAB_HMAC_KEY: &str = "c2l4dGVlbiBieXRlcyBvciBtb3JlLCBrZXB0IHNlY3JldA";
    let port = port::find_free_port();
    let pebble =
        PebbleAcmeServer::start_with_external_account(port, ("customer-7", EAB_HMAC_KEY)).await;
    let refused = build_acme_node(port, &pebble).start().await;
    wait_for_metric(&refused, "tidings_acme_failures 1").await;
    drop(refused);
    let node = build_acme_node(port, &pebble).with_setting("acme.eab_kid", "customer-7");
    let (status, _, error) = node.run_cli(&["check"], "");
    assert_eq!(status.code(), Some(64));
    assert!(
        error.contains("eab_hmac_key must be set together"),
        "{error}"
    );
    // Many CAs hand out the key with base64 padding.
    let key = format!("{EAB_HMAC_KEY}==");
    let node = node.with_setting("acme.eab_hmac_key", key).start().await;
    let trust = pebble.trusting_tls_client().await;
    wait_for_trusted_certificate(&trust, &node).await;
}

#[tokio::test]
async fn renewal_keeps_existing_connections() {
    let port = port::find_free_port();
    let pebble = PebbleAcmeServer::start(port, 9).await;
    let node = build_acme_node(port, &pebble).start().await;
    let trust = pebble.trusting_tls_client().await;
    wait_for_trusted_certificate(&trust, &node).await;
    let (stream, first) = trust
        .connect(node.public_address())
        .await
        .expect("TLS handshake");
    let mut connection = RawHttpClient::from_stream(stream, "localhost");
    eventually("a new certificate is served", async || {
        fetch_leaf_cert(&trust, &node)
            .await
            .is_some_and(|leaf_cert| leaf_cert != first)
    })
    .await;
    assert_eq!(
        connection.request("GET", "/health", &[], b"").await.status,
        200
    );
    // The renewal reused the ACME account.
    assert!(!pebble.log_output().contains("There are now 2 accounts"));
}

#[tokio::test]
async fn ca_failure_keeps_old_certificate_and_is_reported() {
    let old = Certificate::valid_for_days(80, 10);
    let unreachable_url = acme_directory_url(1);
    let node = NodeBuilder::new();
    let ca_file = node.write_file("authority.pem", &old.ca_pem);
    let dir = node.data_dir().join("acme");
    fs::create_dir_all(&dir).expect("create data dir");
    let pem = format!(
        "Issued by {unreachable_url}\n{}{}",
        old.chain_pem, old.key_pem
    );
    fs::write(dir.join("certificate.pem"), pem).expect("write file");
    let node = with_acme_config(node, &unreachable_url, &ca_file)
        .start()
        .await;
    old.open_tls_stream(node.public_address()).await;
    wait_for_metric(&node, "tidings_acme_attempts_total{outcome=\"failed\"} 1").await;
    node.wait_for_log("no certificate from the CA").await;
    let cert = fetch_certificate_health(&node).await;
    assert_eq!(cert["acme"]["status"], "failing", "{cert}");
    let message = cert["acme"]["message"].as_str().expect("error message");
    assert!(message.contains("the CA at localhost"), "{cert}");
    old.open_tls_stream(node.public_address()).await;
    let health = node.api_get("/health").await;
    assert_eq!(health["status"], "ok");
}

#[tokio::test]
async fn clients_are_rejected_until_first_certificate_is_issued() {
    let (port, ca) = (port::find_free_port(), port::find_free_port());
    let node = NodeBuilder::new();
    // Pebble's root certificate does not exist yet, so start with a placeholder.
    let ca_file = node.write_file("authority.pem", &Certificate::new().ca_pem);
    let node = with_acme_config(node, &acme_directory_url(ca), &ca_file)
        .with_setting("listen.public", format!("127.0.0.1:{port}"))
        .start()
        .await;
    wait_for_metric(&node, "tidings_acme_failures 1").await;
    let pebble = PebbleAcmeServer::start_on_port(ca, port, 90 * SECONDS_PER_DAY).await;
    let trust = pebble.trusting_tls_client().await;
    assert_eq!(fetch_leaf_cert(&trust, &node).await, None);
    let health = node.api_get("/health").await;
    assert_eq!(health["status"], "degraded");

    let ca_pem = fs::read_to_string(pebble.ca_cert_path()).expect("read succeeds");
    node.replace_file("authority.pem", &ca_pem);
    // A reload retries immediately instead of waiting for the backoff.
    let (status, output) = node.reload_config();
    assert!(status.success(), "{output}");
    wait_for_trusted_certificate(&trust, &node).await;
    let health = node.api_get("/health").await;
    assert_eq!(health["status"], "ok");
}

#[tokio::test]
async fn failed_challenge_is_reported_and_backoff_survives_restart() {
    let (port, other_port) = (port::find_free_port(), port::find_free_port());
    let pebble = PebbleAcmeServer::start(other_port, 90 * SECONDS_PER_DAY).await;
    let mut node = build_acme_node(port, &pebble).start().await;
    let wait_for_failures = async |node: &RunningNode, count: u32| {
        wait_for_metric(node, &format!("tidings_acme_failures {count}")).await;
    };
    wait_for_failures(&node, 1).await;
    let cert = fetch_certificate_health(&node).await;
    let message = cert["acme"]["message"].as_str().expect("error message");
    assert!(message.contains("failed to validate localhost"), "{cert}");
    node.restart().await;
    wait_for_failures(&node, 1).await;
    assert_eq!(
        node.log_output()
            .matches("ordering a certificate from the CA")
            .count(),
        1
    );
}

/// Checks that a node that cannot persist its retry backoff orders no certificate. Otherwise every
/// restart would contact the CA immediately.
#[tokio::test]
async fn ca_is_not_contacted_if_attempts_cannot_be_persisted() {
    let node = NodeBuilder::new();
    let ca_file = node.write_file("authority.pem", &Certificate::new().ca_pem);
    let dir = node.data_dir();
    fs::create_dir_all(&dir).expect("create data dir");
    fs::write(dir.join("acme"), "no folder").expect("write file");
    let node = with_acme_config(node, &acme_directory_url(1), &ca_file)
        .start()
        .await;
    eventually("the failure to persist attempts is logged", async || {
        node.log_output()
            .contains("the retry state cannot be persisted")
    })
    .await;
    assert!(
        !node
            .log_output()
            .contains("ordering a certificate from the CA"),
        "{}",
        node.log_output()
    );
    let cert = fetch_certificate_health(&node).await;
    assert_eq!(cert["acme"]["status"], "failing", "{cert}");
}

#[tokio::test]
async fn invalid_ca_file_prevents_startup() {
    const INVALID_CERT_PEM: &str =
        "-----BEGIN CERTIFICATE-----\naGVsbG8=\n-----END CERTIFICATE-----\n";
    let node = NodeBuilder::new();
    let file = |name: &str, text: &str| node.write_file(name, text);
    let empty = file("empty.pem", "no certificate");
    let invalid = file("none.pem", INVALID_CERT_PEM);
    let pipe = format!("{}.pipe", empty.trim_end_matches(".pem"));
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &*pipe,
        rustix::fs::FileType::Fifo,
        0o600.into(),
        0,
    )
    .expect("create FIFO");
    for (file, expected) in [
        (empty, "no certificate found"),
        (invalid, "an invalid certificate"),
        // Reading a FIFO that has no writer would block forever.
        (pipe, "not a regular file"),
    ] {
        let node = with_acme_config(NodeBuilder::new(), &acme_directory_url(1), &file);
        for args in ["check", "serve"] {
            let (status, _, error) = node.run_cli(&[args], "");
            assert_eq!(status.code(), Some(64), "{args}: {error}");
            assert!(
                error.contains("acme.ca") && error.contains(expected),
                "{error}"
            );
        }
    }
}
