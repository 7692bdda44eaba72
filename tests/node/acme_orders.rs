//! Tests for ACME orders against CAs that are slow, flaky or offer ACME Renewal Information (ARI).
//! Each order must be followed through to its certificate without placing a second one.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tidings_tests::quirky_ca::AcmeRequest;
use tidings_tests::{AcmeResponse, NodeBuilder, QuirkyAcmeProxy, RunningNode, eventually, port};

use crate::acme::{
    fetch_certificate_health, fetch_leaf_cert, has_metric_line, wait_for_trusted_certificate,
    with_acme_config,
};

/// URL path for creating an order at Pebble, the test ACME CA. The next three paths read an order,
/// finalize it and download its certificate.
const NEW_ORDER_PATH: &str = "/order-plz";
const ORDER_PATH: &str = "/my-order/";
const FINALIZE_PATH: &str = "/finalize-order/";
const CERTIFICATE_PATH: &str = "/certZ/";

/// Returns an ACME node that listens on the port where `ca` validates challenges.
fn build_acme_node(port: u16, ca: &QuirkyAcmeProxy) -> NodeBuilder {
    with_acme_config(NodeBuilder::new(), &ca.directory_url(), &ca.ca_cert_path())
        .with_setting("listen.public", format!("127.0.0.1:{port}"))
}

/// Returns whether the request created a new ACME order. Pebble, the test CA, rejects some nonces
/// on purpose, so not every new-order request does.
fn is_acme_order_created(request: &AcmeRequest, response: &AcmeResponse) -> bool {
    request.path == NEW_ORDER_PATH && response.status == 201
}

/// Returns the certificate line of the `tidings doctor` output.
fn doctor_certificate_output(node: &RunningNode) -> String {
    let (_, output, _) = node.run_cli(&["doctor"], "");
    let is_certificate_line = |line: &&str| line.split_whitespace().nth(1) == Some("certificate");
    let line = output.lines().find(is_certificate_line);
    line.expect("doctor prints a certificate line").to_owned()
}

/// Checks that an ACME order that stays "processing" (RFC 8555, section 7.4) is resumed after a
/// restart, not placed again. Corporate CAs may review orders manually or issue in batches.
#[tokio::test]
async fn slow_order_is_resumed_after_restart() {
    let port = port::find_free_port();
    let (orders, may_issue) = (
        Arc::new(AtomicUsize::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let (order_count, issued) = (orders.clone(), may_issue.clone());
    let delay_issuance = move |request: &AcmeRequest, report: &mut AcmeResponse| {
        order_count.fetch_add(is_acme_order_created(request, report).into(), Relaxed);
        let is_order =
            request.path.starts_with(ORDER_PATH) || request.path.starts_with(FINALIZE_PATH);
        if is_order && !issued.load(Relaxed) {
            report.edit_json(|order| {
                if order["status"] == "valid" {
                    order["status"] = json!("processing");
                    order["certificate"].take();
                }
            });
            report.set_header("retry-after", "1");
        }
    };
    let ca = QuirkyAcmeProxy::start(port, |_| None, delay_issuance).await;
    let mut node = build_acme_node(port, &ca).start().await;
    let waits = async |node: &RunningNode| {
        eventually("the node is waiting for the CA", async || {
            let report = fetch_certificate_health(node).await;
            let waits = report["acme"]["waitsFor"].as_str().unwrap_or_default();
            waits.starts_with("the CA to issue the certificate")
        })
        .await;
    };
    waits(&node).await;
    let report = fetch_certificate_health(&node).await;
    assert_eq!(report["acme"]["status"], "ok", "{report}");
    let report = doctor_certificate_output(&node);
    assert!(report.contains("none yet: waiting for the CA"), "{report}");
    let order_file = node.data_dir().join("acme/order.json");
    let metadata = fs::metadata(&order_file).expect("order is persisted");
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    let file = node.data_dir().with_extension("backup");
    let file = file.to_str().expect("UTF-8 path");
    node.run_cli_expecting_success(&["backup", file], "");
    let restored = NodeBuilder::new();
    restored.run_cli_expecting_success(&["restore", file], "");
    let restored = fs::read(restored.data_dir().join("acme/order.json"));
    let order = fs::read(&order_file).expect("order is persisted");
    assert_eq!(restored.expect("order file is restored"), order);

    node.restart().await;
    waits(&node).await;
    may_issue.store(true, Relaxed);
    let trust = ca.trusting_tls_client().await;
    wait_for_trusted_certificate(&trust, &node).await;
    assert_eq!(orders.load(Relaxed), 1);
    assert!(!order_file.exists());
    let report = fetch_certificate_health(&node).await;
    assert_eq!(report["acme"]["waitsFor"], Value::Null, "{report}");
    assert!(has_metric_line(&node, "tidings_acme_failures 0").await);
}

/// Checks that the node retries transient CA errors without placing a second order. After
/// `orderNotReady`, the order's status determines the next step (RFC 8555, section 7.4). The 503
/// with an HTML body imitates a proxy in front of the CA.
#[tokio::test]
async fn transient_failures_are_retried_within_one_order() {
    let port = port::find_free_port();
    let request = Arc::new(Mutex::new(Vec::new()));
    let seen = request.clone();
    let inject_failures = move |request: &AcmeRequest| {
        let mut seen = seen.lock().expect("mutex not poisoned");
        let mut paths = [FINALIZE_PATH, CERTIFICATE_PATH].into_iter();
        let path = paths.find(|path| request.path.starts_with(path))?;
        seen.push(path);
        match (path, seen.iter().filter(|it| **it == path).count()) {
            (FINALIZE_PATH, 1) => Some(AcmeResponse::acme_error(403, "orderNotReady")),
            (FINALIZE_PATH, 2) => {
                Some(AcmeResponse::new(503, "<h1>Busy</h1>").with_header("retry-after", "1"))
            }
            (CERTIFICATE_PATH, 1) => Some(AcmeResponse::acme_error(500, "serverInternal")),
            _ => None,
        }
    };
    let orders = Arc::new(AtomicUsize::new(0));
    let order_count = orders.clone();
    let use_crlf = move |request: &AcmeRequest, response: &mut AcmeResponse| {
        order_count.fetch_add(is_acme_order_created(request, response).into(), Relaxed);
        if request.path.starts_with(CERTIFICATE_PATH) {
            let chain = String::from_utf8_lossy(&response.body).replace('\n', "\r\n");
            response.body = format!("\r\n{}", chain.trim_end()).into_bytes();
        }
    };
    let ca = QuirkyAcmeProxy::start(port, inject_failures, use_crlf).await;
    let node = build_acme_node(port, &ca).start().await;
    let trust = ca.trusting_tls_client().await;
    wait_for_trusted_certificate(&trust, &node).await;
    let request = request.lock().expect("mutex not poisoned");
    let times = |path: &str| request.iter().filter(|it| **it == path).count();
    assert!(
        times(FINALIZE_PATH) >= 3 && times(CERTIFICATE_PATH) >= 2,
        "{request:?}"
    );
    assert_eq!(orders.load(Relaxed), 1);
    assert!(
        !node.log_output().contains("no certificate from the CA"),
        "{}",
        node.log_output()
    );
}

/// Checks that the node fetches ACME Renewal Information and names the replaced certificate in its
/// next order (RFC 9773, sections 4.2 and 5).
#[tokio::test]
async fn renewal_follows_ca_suggested_window_and_names_old_certificate() {
    const EXPLANATION_URL: &str = "https://ca.example/why";
    const RENEWAL_WINDOW: [&str; 2] = ["2100-01-01T00:00:00Z", "2100-01-01T01:00:00Z"];
    let port = port::find_free_port();
    let replaced = Arc::new(Mutex::new(Vec::new()));
    let seen = replaced.clone();
    let before = move |request: &AcmeRequest| {
        if request.path.starts_with("/renewal/") {
            let [start, end] = RENEWAL_WINDOW;
            let info = json!({"suggestedWindow": {"start": start, "end": end}, "explanationURL": EXPLANATION_URL});
            // Omit `Retry-After`: the RFC asks for it, but not every CA sends it.
            return Some(AcmeResponse::new(200, info.to_string()));
        }
        if request.path != NEW_ORDER_PATH {
            return None;
        }
        // Reject the second order with `replaces`, since the first has already replaced the
        // certificate.
        let has_replaces = request.jws_payload["replaces"].is_string();
        let accepted = seen.lock().expect("mutex not poisoned").len();
        (has_replaces && accepted == 2).then(|| AcmeResponse::acme_error(409, "alreadyReplaced"))
    };
    let accepted = replaced.clone();
    let after =
        move |request: &AcmeRequest, response: &mut AcmeResponse| match request.path.as_str() {
            "/dir" => response.edit_json(|directory| {
                let url = directory["newOrder"]
                    .as_str()
                    .expect("directory has newOrder");
                directory["renewalInfo"] = json!(url.replace(NEW_ORDER_PATH, "/renewal"));
            }),
            NEW_ORDER_PATH if is_acme_order_created(request, response) => {
                let replaces = request.jws_payload.get("replaces").cloned();
                if let Some(replaces) = &replaces {
                    response.edit_json(|order| order["replaces"] = replaces.clone());
                }
                let mut accepted = accepted.lock().expect("mutex not poisoned");
                accepted.push(replaces);
            }
            _ => {}
        };
    let ca = QuirkyAcmeProxy::start(port, before, after).await;
    let node = build_acme_node(port, &ca).start().await;
    let trust = ca.trusting_tls_client().await;
    let mut current = None;
    for _ in 0..3 {
        eventually("a new certificate is served", async || {
            let leaf = fetch_leaf_cert(&trust, &node).await;
            leaf.is_some() && leaf != current
        })
        .await;
        current = fetch_leaf_cert(&trust, &node).await;
        eventually("renewal information is fetched", async || {
            fetch_certificate_health(&node).await["acme"]["explanation"] == EXPLANATION_URL
        })
        .await;
        node.run_cli_expecting_success(&["certificate", "renew"], "");
    }
    eventually("an order without `replaces` is placed", async || {
        replaced.lock().expect("mutex not poisoned").len() >= 3
    })
    .await;
    let replaced = replaced.lock().expect("mutex not poisoned");
    let [first, second, without, ..] = &replaced[..] else {
        panic!("{replaced:?}");
    };
    assert!(first.is_none() && without.is_none(), "{replaced:?}");
    assert!(second.is_some(), "{replaced:?}");
}
