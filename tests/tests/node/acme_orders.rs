//! Orders at CAs that take their time, stumble, or want to know what is renewed: each is followed to its
//! certificate, and no other is made.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tidings_tests::quirky_ca::Asked;
use tidings_tests::{Node, OddCa, RunningNode, Said, eventually, port};

use crate::acme::{asking, certificate, has_metric, is_trusted, leaf};

/// Where Pebble takes orders, shows them, is asked to issue, and has certificates.
const NEW: &str = "/order-plz";
const ORDER: &str = "/my-order/";
const FINALIZE: &str = "/finalize-order/";
const CERTIFICATE: &str = "/certZ/";

/// A node that this CA can look at.
fn at(port: u16, ca: &OddCa) -> Node {
    asking(Node::new(), &ca.directory(), &ca.authority())
        .config("listen.public", format!("127.0.0.1:{port}"))
}

/// Whether the CA has taken an order. It refuses some nonces on purpose, and is then asked once more.
fn is_taken(asked: &Asked, said: &Said) -> bool {
    asked.path == NEW && said.status == 201
}

/// What of the certificate `tidings doctor` says.
fn doctor(node: &RunningNode) -> String {
    let (_, said, _) = node.command(&["doctor"], "");
    let is_about_it = |line: &&str| line.split_whitespace().nth(1) == Some("certificate");
    let line = said.lines().find(is_about_it);
    line.expect("it looks at it").to_owned()
}

/// Company CAs have people look at orders, and some issue in batches: RFC 8555, section 7.4, has such
/// an order "processing".
#[tokio::test]
async fn an_order_that_takes_long_is_followed_over_restarts() {
    let port = port::free();
    let (orders, issues) = (
        Arc::new(AtomicUsize::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let (counted, issued) = (orders.clone(), issues.clone());
    let slow = move |asked: &Asked, said: &mut Said| {
        counted.fetch_add(is_taken(asked, said).into(), Relaxed);
        let is_order = asked.path.starts_with(ORDER) || asked.path.starts_with(FINALIZE);
        if is_order && !issued.load(Relaxed) {
            said.change(|order| {
                if order["status"] == "valid" {
                    order["status"] = json!("processing");
                    order["certificate"].take();
                }
            });
            said.set("retry-after", "1");
        }
    };
    let ca = OddCa::start(port, |_| None, slow).await;
    let mut node = at(port, &ca).start().await;
    let waits = async |node: &RunningNode| {
        eventually("it waits for the CA", async || {
            let said = certificate(node).await;
            let waits = said["acme"]["waitsFor"].as_str().unwrap_or_default();
            waits.starts_with("the CA to issue the certificate")
        })
        .await;
    };
    waits(&node).await;
    let said = certificate(&node).await;
    assert_eq!(said["acme"]["status"], "ok", "{said}");
    let said = doctor(&node);
    assert!(
        said.contains("none yet: the node waits for the CA"),
        "{said}"
    );
    let kept = node.data_dir().join("acme/order.json");
    let about = fs::metadata(&kept).expect("the order is kept");
    assert_eq!(about.permissions().mode() & 0o777, 0o600);
    let file = node.data_dir().with_extension("backup");
    let file = file.to_str().expect("a path in UTF-8");
    node.does(&["backup", file], "");
    let restored = Node::new();
    restored.does(&["restore", file], "");
    let restored = fs::read(restored.data_dir().join("acme/order.json"));
    let order = fs::read(&kept).expect("the order is kept");
    assert_eq!(restored.expect("a backup has it"), order);

    node.restart().await;
    waits(&node).await;
    issues.store(true, Relaxed);
    let trust = ca.trust().await;
    is_trusted(&trust, &node).await;
    assert_eq!(orders.load(Relaxed), 1);
    assert!(!kept.exists());
    let said = certificate(&node).await;
    assert_eq!(said["acme"]["waitsFor"], Value::Null, "{said}");
    assert!(has_metric(&node, "tidings_acme_failures 0").await);
}

/// RFC 8555, section 7.4: the order's state says what to do after `orderNotReady`. What stands in front
/// of a CA answers 503 with a page for people.
#[tokio::test]
async fn failures_that_pass_cost_no_other_order() {
    let port = port::free();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = asked.clone();
    let stumbles = move |asked: &Asked| {
        let mut seen = seen.lock().expect("nothing panics while it is held");
        let mut paths = [FINALIZE, CERTIFICATE].into_iter();
        let path = paths.find(|path| asked.path.starts_with(path))?;
        seen.push(path);
        match (path, seen.iter().filter(|it| **it == path).count()) {
            (FINALIZE, 1) => Some(Said::problem(403, "orderNotReady")),
            (FINALIZE, 2) => Some(Said::new(503, "<h1>Busy</h1>").with("retry-after", "1")),
            (CERTIFICATE, 1) => Some(Said::problem(500, "serverInternal")),
            _ => None,
        }
    };
    let orders = Arc::new(AtomicUsize::new(0));
    let counted = orders.clone();
    let windows = move |asked: &Asked, said: &mut Said| {
        counted.fetch_add(is_taken(asked, said).into(), Relaxed);
        if asked.path.starts_with(CERTIFICATE) {
            let chain = String::from_utf8_lossy(&said.body).replace('\n', "\r\n");
            said.body = format!("\r\n{}", chain.trim_end()).into_bytes();
        }
    };
    let ca = OddCa::start(port, stumbles, windows).await;
    let node = at(port, &ca).start().await;
    let trust = ca.trust().await;
    is_trusted(&trust, &node).await;
    let asked = asked.lock().expect("nothing panics while it is held");
    let times = |path: &str| asked.iter().filter(|it| **it == path).count();
    assert!(times(FINALIZE) >= 3 && times(CERTIFICATE) >= 2, "{asked:?}");
    assert_eq!(orders.load(Relaxed), 1);
    assert!(
        !node.log().contains("no certificate from the CA"),
        "{}",
        node.log()
    );
}

/// RFC 9773, sections 4.2 and 5.
#[tokio::test]
async fn a_renewal_comes_when_the_ca_says_and_names_what_it_replaces() {
    const WHY: &str = "https://ca.example/why";
    const WINDOW: [&str; 2] = ["2100-01-01T00:00:00Z", "2100-01-01T01:00:00Z"];
    let port = port::free();
    let replaced = Arc::new(Mutex::new(Vec::new()));
    let seen = replaced.clone();
    let before = move |asked: &Asked| {
        if asked.path.starts_with("/renewal/") {
            let [start, end] = WINDOW;
            let info =
                json!({"suggestedWindow": {"start": start, "end": end}, "explanationURL": WHY});
            // Not all send the header that the section wants.
            return Some(Said::new(200, info.to_string()));
        }
        if asked.path != NEW {
            return None;
        }
        // The second that names one: by then the first has replaced it.
        let names_one = asked.payload["replaces"].is_string();
        let taken = seen.lock().expect("nothing panics while it is held").len();
        (names_one && taken == 2).then(|| Said::problem(409, "alreadyReplaced"))
    };
    let taken = replaced.clone();
    let after = move |asked: &Asked, said: &mut Said| match asked.path.as_str() {
        "/dir" => said.change(|directory| {
            let url = directory["newOrder"].as_str().expect("it takes orders");
            directory["renewalInfo"] = json!(url.replace(NEW, "/renewal"));
        }),
        NEW if is_taken(asked, said) => {
            let replaces = asked.payload.get("replaces").cloned();
            if let Some(replaces) = &replaces {
                said.change(|order| order["replaces"] = replaces.clone());
            }
            let mut taken = taken.lock().expect("nothing panics while it is held");
            taken.push(replaces);
        }
        _ => {}
    };
    let ca = OddCa::start(port, before, after).await;
    let node = at(port, &ca).start().await;
    let trust = ca.trust().await;
    let mut shown = None;
    for _ in 0..3 {
        eventually("another one is shown", async || {
            let leaf = leaf(&trust, &node).await;
            leaf.is_some() && leaf != shown
        })
        .await;
        shown = leaf(&trust, &node).await;
        eventually("the CA was asked when to renew", async || {
            certificate(&node).await["acme"]["explanation"] == WHY
        })
        .await;
        node.does(&["certificate", "renew"], "");
    }
    eventually("the order without it is made", async || {
        replaced
            .lock()
            .expect("nothing panics while it is held")
            .len()
            >= 3
    })
    .await;
    let replaced = replaced.lock().expect("nothing panics while it is held");
    let [first, second, without, ..] = &replaced[..] else {
        panic!("{replaced:?}");
    };
    assert!(first.is_none() && without.is_none(), "{replaced:?}");
    assert!(second.is_some(), "{replaced:?}");
}
