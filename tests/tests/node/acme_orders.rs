//! Tests for ACME orders against slow, flaky and ARI-enabled CAs. Each order must be followed
//! through to its certificate without placing a second one.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tidings_tests::quirky_ca::CaRequest;
use tidings_tests::{CaResponse, Node, QuirkyCa, RunningNode, eventually, port};

use crate::acme::{certificate_health, has_metric, leaf_cert, wait_until_trusted, with_acme};

/// Pebble's URL paths for creating, reading and finalizing an order, and for downloading the
/// certificate.
const NEW_ORDER_PATH: &str = "/order-plz";
const ORDER_PATH: &str = "/my-order/";
const FINALIZE_PATH: &str = "/finalize-order/";
const CERTIFICATE_PATH: &str = "/certZ/";

/// Returns an ACME node that listens on the port where `ca` validates challenges.
fn acme_node(port: u16, ca: &QuirkyCa) -> Node {
    with_acme(Node::new(), &ca.directory(), &ca.ca_file())
        .config("listen.public", format!("127.0.0.1:{port}"))
}

/// Returns whether the CA accepted a new order. Pebble rejects some nonces on purpose, so not every
/// request counts.
fn is_order_accepted(request: &CaRequest, response: &CaResponse) -> bool {
    request.path == NEW_ORDER_PATH && response.status == 201
}

/// Returns the certificate line of the `tidings doctor` output.
fn doctor_certificate_line(node: &RunningNode) -> String {
    let (_, output, _) = node.command(&["doctor"], "");
    let is_certificate_line = |line: &&str| line.split_whitespace().nth(1) == Some("certificate");
    let line = output.lines().find(is_certificate_line);
    line.expect("doctor prints a certificate line").to_owned()
}

/// Corporate CAs may review orders manually or issue in batches. Such an order stays "processing"
/// (RFC 8555, section 7.4).
#[tokio::test]
async fn slow_order_is_resumed_after_restart() {
    let port = port::free();
    let (orders, may_issue) = (
        Arc::new(AtomicUsize::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let (order_count, issued) = (orders.clone(), may_issue.clone());
    let delay_issuance = move |request: &CaRequest, report: &mut CaResponse| {
        order_count.fetch_add(is_order_accepted(request, report).into(), Relaxed);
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
    let ca = QuirkyCa::start(port, |_| None, delay_issuance).await;
    let mut node = acme_node(port, &ca).start().await;
    let waits = async |node: &RunningNode| {
        eventually("the node is waiting for the CA", async || {
            let report = certificate_health(node).await;
            let waits = report["acme"]["waitsFor"].as_str().unwrap_or_default();
            waits.starts_with("the CA to issue the certificate")
        })
        .await;
    };
    waits(&node).await;
    let report = certificate_health(&node).await;
    assert_eq!(report["acme"]["status"], "ok", "{report}");
    let report = doctor_certificate_line(&node);
    assert!(report.contains("none yet: waiting for the CA"), "{report}");
    let order_file = node.data_dir().join("acme/order.json");
    let metadata = fs::metadata(&order_file).expect("order is persisted");
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    let file = node.data_dir().with_extension("backup");
    let file = file.to_str().expect("UTF-8 path");
    node.run_ok(&["backup", file], "");
    let restored = Node::new();
    restored.run_ok(&["restore", file], "");
    let restored = fs::read(restored.data_dir().join("acme/order.json"));
    let order = fs::read(&order_file).expect("order is persisted");
    assert_eq!(restored.expect("order file is restored"), order);

    node.restart().await;
    waits(&node).await;
    may_issue.store(true, Relaxed);
    let trust = ca.trust().await;
    wait_until_trusted(&trust, &node).await;
    assert_eq!(orders.load(Relaxed), 1);
    assert!(!order_file.exists());
    let report = certificate_health(&node).await;
    assert_eq!(report["acme"]["waitsFor"], Value::Null, "{report}");
    assert!(has_metric(&node, "tidings_acme_failures 0").await);
}

/// After `orderNotReady`, the order's status determines the next step (RFC 8555, section 7.4). The
/// 503 with an HTML body imitates a proxy in front of the CA.
#[tokio::test]
async fn transient_failures_are_retried_within_one_order() {
    let port = port::free();
    let request = Arc::new(Mutex::new(Vec::new()));
    let seen = request.clone();
    let inject_failures = move |request: &CaRequest| {
        let mut seen = seen.lock().expect("mutex not poisoned");
        let mut paths = [FINALIZE_PATH, CERTIFICATE_PATH].into_iter();
        let path = paths.find(|path| request.path.starts_with(path))?;
        seen.push(path);
        match (path, seen.iter().filter(|it| **it == path).count()) {
            (FINALIZE_PATH, 1) => Some(CaResponse::problem(403, "orderNotReady")),
            (FINALIZE_PATH, 2) => {
                Some(CaResponse::new(503, "<h1>Busy</h1>").with_header("retry-after", "1"))
            }
            (CERTIFICATE_PATH, 1) => Some(CaResponse::problem(500, "serverInternal")),
            _ => None,
        }
    };
    let orders = Arc::new(AtomicUsize::new(0));
    let order_count = orders.clone();
    let use_crlf = move |request: &CaRequest, response: &mut CaResponse| {
        order_count.fetch_add(is_order_accepted(request, response).into(), Relaxed);
        if request.path.starts_with(CERTIFICATE_PATH) {
            let chain = String::from_utf8_lossy(&response.body).replace('\n', "\r\n");
            response.body = format!("\r\n{}", chain.trim_end()).into_bytes();
        }
    };
    let ca = QuirkyCa::start(port, inject_failures, use_crlf).await;
    let node = acme_node(port, &ca).start().await;
    let trust = ca.trust().await;
    wait_until_trusted(&trust, &node).await;
    let request = request.lock().expect("mutex not poisoned");
    let times = |path: &str| request.iter().filter(|it| **it == path).count();
    assert!(
        times(FINALIZE_PATH) >= 3 && times(CERTIFICATE_PATH) >= 2,
        "{request:?}"
    );
    assert_eq!(orders.load(Relaxed), 1);
    assert!(
        !node.log().contains("no certificate from the CA"),
        "{}",
        node.log()
    );
}

/// Covers ACME Renewal Information (RFC 9773, sections 4.2 and 5).
#[tokio::test]
async fn renewal_follows_ari_and_names_replaced_certificate() {
    const EXPLANATION_URL: &str = "https://ca.example/why";
    const RENEWAL_WINDOW: [&str; 2] = ["2100-01-01T00:00:00Z", "2100-01-01T01:00:00Z"];
    let port = port::free();
    let replaced = Arc::new(Mutex::new(Vec::new()));
    let seen = replaced.clone();
    let before = move |request: &CaRequest| {
        if request.path.starts_with("/renewal/") {
            let [start, end] = RENEWAL_WINDOW;
            let info = json!({"suggestedWindow": {"start": start, "end": end}, "explanationURL": EXPLANATION_URL});
            // Omit `Retry-After`: the RFC asks for it, but not every CA sends it.
            return Some(CaResponse::new(200, info.to_string()));
        }
        if request.path != NEW_ORDER_PATH {
            return None;
        }
        // Reject the second order with `replaces`, since the first has already replaced the
        // certificate.
        let has_replaces = request.payload["replaces"].is_string();
        let accepted = seen.lock().expect("mutex not poisoned").len();
        (has_replaces && accepted == 2).then(|| CaResponse::problem(409, "alreadyReplaced"))
    };
    let accepted = replaced.clone();
    let after = move |request: &CaRequest, response: &mut CaResponse| match request.path.as_str() {
        "/dir" => response.edit_json(|directory| {
            let url = directory["newOrder"]
                .as_str()
                .expect("directory has newOrder");
            directory["renewalInfo"] = json!(url.replace(NEW_ORDER_PATH, "/renewal"));
        }),
        NEW_ORDER_PATH if is_order_accepted(request, response) => {
            let replaces = request.payload.get("replaces").cloned();
            if let Some(replaces) = &replaces {
                response.edit_json(|order| order["replaces"] = replaces.clone());
            }
            let mut accepted = accepted.lock().expect("mutex not poisoned");
            accepted.push(replaces);
        }
        _ => {}
    };
    let ca = QuirkyCa::start(port, before, after).await;
    let node = acme_node(port, &ca).start().await;
    let trust = ca.trust().await;
    let mut current = None;
    for _ in 0..3 {
        eventually("a new certificate is served", async || {
            let leaf = leaf_cert(&trust, &node).await;
            leaf.is_some() && leaf != current
        })
        .await;
        current = leaf_cert(&trust, &node).await;
        eventually("renewal information is fetched", async || {
            certificate_health(&node).await["acme"]["explanation"] == EXPLANATION_URL
        })
        .await;
        node.run_ok(&["certificate", "renew"], "");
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
