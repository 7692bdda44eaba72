//! Tests for ACME certificates: issuance, persistence, renewal and CA failures.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use tidings_tests::pebble::directory;
use tidings_tests::port;
use tidings_tests::{Certificate, Node, Pebble, RawHttp, RunningNode, TlsClient, eventually};

const DAY: u64 = 86_400;

/// Configures `node` to obtain its certificate from the CA at `directory`.
pub(crate) fn with_acme(node: Node, directory: &str, ca_file: &str) -> Node {
    node.config("acme.domains", json!(["localhost"]))
        .config("acme.contact", json!(["ops@tidings.example"]))
        .config("acme.directory", directory)
        .config("acme.terms_agreed", true)
        .config("acme.ca", ca_file)
}

/// Returns an ACME node that listens on the port where Pebble validates challenges.
fn acme_node(port: u16, pebble: &Pebble) -> Node {
    with_acme(Node::new(), &pebble.directory(), &pebble.ca_file())
        .config("listen.public", format!("127.0.0.1:{port}"))
}

/// Returns the node's leaf certificate, or `None` if the TLS handshake fails.
pub(crate) async fn leaf_cert(trust: &TlsClient, node: &RunningNode) -> Option<Vec<u8>> {
    let connected = trust.connect(node.public()).await;
    connected.ok().map(|(_, leaf_cert)| leaf_cert)
}

/// Waits until the node serves a certificate that clients trust.
pub(crate) async fn wait_until_trusted(trust: &TlsClient, node: &RunningNode) {
    eventually("clients trust the certificate", async || {
        leaf_cert(trust, node).await.is_some()
    })
    .await;
}

pub(crate) async fn has_metric(node: &RunningNode, line: &str) -> bool {
    node.metrics().await.lines().any(|it| it == line)
}

/// Waits until `/metrics` contains `line`.
pub(crate) async fn wait_for_metric(node: &RunningNode, line: &str) {
    eventually(line, async || has_metric(node, line).await).await;
}

/// Returns the `certificate` section of the detailed health report.
pub(crate) async fn certificate_health(node: &RunningNode) -> Value {
    let mut health = node.health().await;
    health["certificate"].take()
}

#[tokio::test]
async fn certificate_is_issued_and_reused_after_restart() {
    let port = port::free();
    let pebble = Pebble::start(port, 90 * DAY).await;
    let mut node = acme_node(port, &pebble).start().await;
    let trust = pebble.trust().await;
    wait_until_trusted(&trust, &node).await;
    let (stream, first) = trust.connect(node.public()).await.expect("TLS handshake");
    let mut http = RawHttp::from_stream(stream, "localhost");
    let health = http.request("GET", "/health", &[], b"").await;
    assert_eq!(health.json(), json!({"status": "ok"}));
    wait_for_metric(&node, "tidings_acme_attempts_total{outcome=\"issued\"} 1").await;
    let output = certificate_health(&node).await;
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
    assert_eq!(leaf_cert(&trust, &node).await, first);
    assert!(has_metric(&node, "tidings_acme_attempts_total{outcome=\"issued\"} 0").await);
    assert_eq!(
        node.log()
            .matches("ordering a certificate from the CA")
            .count(),
        1
    );
    assert_eq!(pebble.log().matches("There are now 1 accounts").count(), 1);

    // Force a renewal, as after a key compromise.
    let (status, output, _) = node.command(&["certificate", "renew"], "");
    assert!(
        status.success() && output.contains("certificate renewal requested"),
        "{output}"
    );
    eventually("a new certificate is served", async || {
        let current = leaf_cert(&trust, &node).await;
        current.is_some() && current != first
    })
    .await;
}

#[tokio::test]
async fn renew_command_fails_without_acme() {
    let node = Node::new().start().await;
    let (status, _, error) = node.command(&["certificate", "renew"], "");
    assert!(!status.success());
    assert!(error.contains("[acme] is not configured"), "{error}");
}

#[tokio::test]
async fn external_account_binding_is_sent_to_ca() {
    const KEY: &str = "c2l4dGVlbiBieXRlcyBvciBtb3JlLCBrZXB0IHNlY3JldA";
    let port = port::free();
    let pebble = Pebble::with_external_account(port, ("customer-7", KEY)).await;
    let refused = acme_node(port, &pebble).start().await;
    wait_for_metric(&refused, "tidings_acme_failures 1").await;
    drop(refused);
    let node = acme_node(port, &pebble).config("acme.eab_kid", "customer-7");
    let (status, _, error) = node.command(&["check"], "");
    assert_eq!(status.code(), Some(64));
    assert!(
        error.contains("eab_hmac_key must be set together"),
        "{error}"
    );
    // Many CAs hand out the key with base64 padding.
    let key = format!("{KEY}==");
    let node = node.config("acme.eab_hmac_key", key).start().await;
    let trust = pebble.trust().await;
    wait_until_trusted(&trust, &node).await;
}

#[tokio::test]
async fn renewal_keeps_existing_connections() {
    let port = port::free();
    let pebble = Pebble::start(port, 9).await;
    let node = acme_node(port, &pebble).start().await;
    let trust = pebble.trust().await;
    wait_until_trusted(&trust, &node).await;
    let (stream, first) = trust.connect(node.public()).await.expect("TLS handshake");
    let mut connection = RawHttp::from_stream(stream, "localhost");
    eventually("a new certificate is served", async || {
        leaf_cert(&trust, &node)
            .await
            .is_some_and(|leaf_cert| leaf_cert != first)
    })
    .await;
    assert_eq!(
        connection.request("GET", "/health", &[], b"").await.status,
        200
    );
    // The renewal reused the ACME account.
    assert!(!pebble.log().contains("There are now 2 accounts"));
}

#[tokio::test]
async fn ca_failure_keeps_old_certificate_and_is_reported() {
    let old = Certificate::valid_for_days(80, 10);
    let unreachable_url = directory(1);
    let node = Node::new();
    let ca_file = node.file("authority.pem", &old.ca_pem);
    let dir = node.data_dir().join("acme");
    fs::create_dir_all(&dir).expect("create data dir");
    let pem = format!("Issued by {unreachable_url}\n{}{}", old.chain, old.key);
    fs::write(dir.join("certificate.pem"), pem).expect("write file");
    let node = with_acme(node, &unreachable_url, &ca_file).start().await;
    old.connect(node.public()).await;
    wait_for_metric(&node, "tidings_acme_attempts_total{outcome=\"failed\"} 1").await;
    assert!(node.log().contains("no certificate from the CA"));
    let cert = certificate_health(&node).await;
    assert_eq!(cert["acme"]["status"], "failing", "{cert}");
    let message = cert["acme"]["message"].as_str().expect("error message");
    assert!(message.contains("the CA at localhost"), "{cert}");
    old.connect(node.public()).await;
    let health = node.get("/health").await;
    assert_eq!(health["status"], "ok");
}

#[tokio::test]
async fn clients_are_rejected_until_first_certificate_is_issued() {
    let (port, ca) = (port::free(), port::free());
    let node = Node::new();
    // Pebble's root certificate does not exist yet, so start with a placeholder.
    let ca_file = node.file("authority.pem", &Certificate::new().ca_pem);
    let node = with_acme(node, &directory(ca), &ca_file)
        .config("listen.public", format!("127.0.0.1:{port}"))
        .start()
        .await;
    wait_for_metric(&node, "tidings_acme_failures 1").await;
    let pebble = Pebble::start_on(ca, port, 90 * DAY).await;
    let trust = pebble.trust().await;
    assert_eq!(leaf_cert(&trust, &node).await, None);
    let health = node.get("/health").await;
    assert_eq!(health["status"], "degraded");

    let ca_pem = fs::read_to_string(pebble.ca_file()).expect("read succeeds");
    node.replace_file("authority.pem", &ca_pem);
    // A reload retries immediately instead of waiting for the backoff.
    let (status, output) = node.reload();
    assert!(status.success(), "{output}");
    wait_until_trusted(&trust, &node).await;
    let health = node.get("/health").await;
    assert_eq!(health["status"], "ok");
}

#[tokio::test]
async fn failed_challenge_is_reported_and_backoff_survives_restart() {
    let (port, other_port) = (port::free(), port::free());
    let pebble = Pebble::start(other_port, 90 * DAY).await;
    let mut node = acme_node(port, &pebble).start().await;
    let wait_for_failures = async |node: &RunningNode, count: u32| {
        wait_for_metric(node, &format!("tidings_acme_failures {count}")).await;
    };
    wait_for_failures(&node, 1).await;
    let cert = certificate_health(&node).await;
    let message = cert["acme"]["message"].as_str().expect("error message");
    assert!(message.contains("failed to validate localhost"), "{cert}");
    node.restart().await;
    wait_for_failures(&node, 1).await;
    assert_eq!(
        node.log()
            .matches("ordering a certificate from the CA")
            .count(),
        1
    );
}

/// Without persisted backoff state, every restart would contact the CA immediately.
#[tokio::test]
async fn ca_is_not_contacted_if_attempts_cannot_be_persisted() {
    let node = Node::new();
    let ca_file = node.file("authority.pem", &Certificate::new().ca_pem);
    let dir = node.data_dir();
    fs::create_dir_all(&dir).expect("create data dir");
    fs::write(dir.join("acme"), "no folder").expect("write file");
    let node = with_acme(node, &directory(1), &ca_file).start().await;
    eventually("the failure to persist attempts is logged", async || {
        node.log().contains("the retry state cannot be persisted")
    })
    .await;
    assert!(
        !node.log().contains("ordering a certificate from the CA"),
        "{}",
        node.log()
    );
    let cert = certificate_health(&node).await;
    assert_eq!(cert["acme"]["status"], "failing", "{cert}");
}

#[tokio::test]
async fn invalid_ca_file_prevents_startup() {
    const INVALID_CERT_PEM: &str =
        "-----BEGIN CERTIFICATE-----\naGVsbG8=\n-----END CERTIFICATE-----\n";
    let node = Node::new();
    let file = |name: &str, text: &str| node.file(name, text);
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
        let node = with_acme(Node::new(), &directory(1), &file);
        for args in ["check", "serve"] {
            let (status, _, error) = node.command(&[args], "");
            assert_eq!(status.code(), Some(64), "{args}: {error}");
            assert!(
                error.contains("acme.ca") && error.contains(expected),
                "{error}"
            );
        }
    }
}
