//! Tests for metrics: stable names, help texts, correct values, and their use in alerts and the
//! dashboard. Also checks that logs contain no secrets.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tidings_tests::cluster::{cluster_node, new_key};
use tidings_tests::node::API_KEY;
use tidings_tests::trader::{Exchange, Trader};
use tidings_tests::{Node, RawHttp, RunningNode, eventually, tool_path};

fn root() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

const STREAM_CONFIG: &str = "[[mongodb.streams]]\nname = \"s\"\ncollection = \"c\"\n\
                      event = \"e\"\nroom = \"r:{userId}\"\n";

const HOOK_CONFIG: &str = "[[hooks]]\nurl = \"http://127.0.0.1:1/\"\nevents = [\"e\"]\n\
                    secret = \"0123456789abcdef\"\n";

/// Returns `name type labels` for every metric family of both programs, as pinned in `metrics.txt`.
/// Users' alerts and dashboards depend on these.
fn expected_families() -> BTreeSet<String> {
    let list = read("tests/golden/metrics.txt");
    list.lines().map(str::to_owned).collect()
}

/// Parses a Prometheus page into `name type labels` entries, asserting that each family has a help
/// text.
fn families(text: &str) -> BTreeSet<String> {
    let families = text.split("# HELP ").skip(1).map(|family| {
        let (help, rest) = family.split_once("\n# TYPE ").expect("TYPE line");
        assert!(help.contains(' ') && help.ends_with('.'), "{help}");
        let (kind, samples) = rest.split_once('\n').expect("samples after TYPE line");
        let labels = samples
            .split(['{', ','])
            .filter_map(|it| it.split_once("=\""));
        let labels: BTreeSet<&str> = labels.map(|(name, _)| name).collect();
        let words = [kind].into_iter().chain(labels);
        words.collect::<Vec<_>>().join(" ")
    });
    families.collect()
}

/// Starts a node that exports every metric family, by enabling clustering, MongoDB, ACME, hooks and
/// linked servers. MongoDB and the CA need not be reachable.
async fn node_with_all_features() -> RunningNode {
    let key = new_key();
    let peer = cluster_node("b", &key).start().await;
    let node = cluster_node("a", &key)
        .config("cluster.seeds", json!([peer.cluster_address()]))
        .config("acme.domains", json!(["localhost"]))
        .config("acme.directory", "https://127.0.0.1:1/dir")
        .config("acme.terms_agreed", true)
        .config("auth.mode", "session")
        .config("mongodb.uri", "mongodb://127.0.0.1:1/app")
        .tables(STREAM_CONFIG)
        .tables(HOOK_CONFIG)
        .tables("[[namespaces]]\nname = \"/linked\"\nlinked = true\n[[namespaces]]\nname = \"/\"");
    let node = node.start().await;
    eventually("the node has discovered its peer", async || {
        node.metrics().await.contains("{peer=\"b\"}")
    })
    .await;
    node
}

#[tokio::test]
async fn metric_names_types_and_labels_are_stable() {
    let (exchange, node) = tokio::join!(Exchange::start(&[]), Node::new().start());
    let trader = Trader::start(&node, &exchange).await;
    let trader_metrics = RawHttp::get(&trader.address, "/metrics").await;
    let mut actual = families(&node_with_all_features().await.metrics().await);
    actual.extend(families(trader_metrics.text()));
    let expected = expected_families();
    let differ: Vec<_> = expected.symmetric_difference(&actual).collect();
    assert!(differ.is_empty(), "{differ:#?}");
}

#[test]
fn alerts_and_dashboard_use_only_existing_metrics() {
    let expected = expected_families();
    let actual: BTreeSet<&str> = expected
        .iter()
        .filter_map(|it| it.split(' ').next())
        .collect();
    let rules = "packaging/prometheus/tidings.rules.yml";
    let dashboard = "packaging/grafana/tidings.json";
    let parsed: Value = serde_json::from_str(&read(dashboard)).expect("valid JSON");
    assert!(
        parsed["panels"]
            .as_array()
            .expect("dashboard has panels")
            .len()
            > 10
    );
    for file in [rules, dashboard] {
        let text = read(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let words = words.filter(|it| it.starts_with("tidings_"));
        let parts = ["_bucket", "_count"];
        let families = words.map(|it| parts.iter().fold(it, |it, part| it.trim_end_matches(part)));
        let named: BTreeSet<&str> = families.collect();
        assert!(named.len() > 8, "{file} names {named:?}");
        let unknown: Vec<_> = named.difference(&actual).collect();
        assert!(unknown.is_empty(), "{file} names {unknown:?}");
    }
    promtool(["check", "rules"], rules);
}

#[test]
fn every_alert_rule_passes_its_promtool_test() {
    let cases = "tests/tests/node/alerts.yml";
    promtool(["test", "rules"], cases);
    let (rules, cases) = (read("packaging/prometheus/tidings.rules.yml"), read(cases));
    let alerts = rules
        .lines()
        .filter_map(|it| it.trim().strip_prefix("- alert: "));
    // `promtool` compares the full annotation text, so require a case with a summary for each
    // alert.
    let texts = cases.split("alertname: ").skip(1);
    let texts = texts.filter(|it| it.contains("summary: "));
    let tested: BTreeSet<_> = texts.filter_map(|it| it.lines().next()).collect();
    let untested: Vec<_> = alerts.filter(|it| !tested.contains(it)).collect();
    assert!(
        untested.is_empty(),
        "alerts without a test case: {untested:?}"
    );
}

#[track_caller]
fn promtool(args: [&str; 2], file: &str) {
    let checked = Command::new(tool_path("promtool"))
        .args(args)
        .arg(root().join(file))
        .output()
        .expect("failed to run promtool; run `tests/run --setup` first");
    let output =
        String::from_utf8_lossy(&checked.stdout) + String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success(), "{output}");
}

#[tokio::test]
async fn connects_and_closes_are_counted() {
    let node = Node::new().start().await;
    let alice = node.session("alice").await;
    let client = node.connect(&alice).await;
    let wrong = json!({"sessionID": "nobodys", "userId": "alice"});
    node.client().auth(wrong).connect_error().await;
    drop(client.drop_connection());
    eventually("connects and closes are counted", async || {
        let text = node.metrics().await;
        let has = |line: &str| text.lines().any(|it| it == line);
        has("tidings_connects_total{outcome=\"accepted\"} 1")
            && has("tidings_connects_total{outcome=\"refused\"} 1")
            && has("tidings_connects_total{outcome=\"put_off\"} 0")
            && text.lines().any(|line| {
                let count = line.strip_prefix("tidings_closes_total{reason=\"transport_close\"} ");
                count.is_some_and(|count| count != "0")
            })
    })
    .await;
}

#[tokio::test]
async fn emit_latency_is_recorded() {
    let node = Node::new().start().await;
    let mut alice = node.connect_new_session("alice").await;
    for room in ["trades", "portfolio"] {
        alice.call(&format!("subscribe:{room}"), Value::Null).await;
    }
    let nobody = json!({"room": "nobody's", "event": "e", "data": 1});
    node.post("emit", nobody).await;
    let live = json!({"broadcast": true, "event": "e", "data": 1});
    node.post("emit", live).await;
    node.post_trade("alice", json!({"orderId": "o-1"})).await;
    eventually(
        "two delivered emits and one persisted emit are counted",
        async || {
            let text = node.metrics().await;
            let has = |line: &str| text.lines().any(|it| it == line);
            has("tidings_emit_write_seconds_count 2")
                && has("tidings_emit_write_seconds_bucket{le=\"10\"} 2")
                && has("tidings_emit_write_seconds_bucket{le=\"+Inf\"} 2")
                && has("tidings_emit_keep_seconds_count 1")
                && !has("tidings_emit_keep_seconds_sum 0")
        },
    )
    .await;
}

/// Uses small events, whose size is dominated by per-event overhead.
#[tokio::test]
async fn history_usage_nears_limit_before_eviction() {
    const LIMIT: u64 = 64 << 10;
    let node = Node::new().config("recovery.memory", LIMIT).start().await;
    let metric = async |name: &str| {
        let text = node.metrics().await;
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        let value = value.and_then(|value| value.trim().parse::<u64>().ok());
        value.unwrap_or_else(|| panic!("no {name}: {text}"))
    };
    assert_eq!(metric("tidings_recovery_limit_bytes ").await, LIMIT);
    let doctor = || node.command(&["doctor"], "").1;
    let output = doctor();
    assert!(output.contains("ok       history"), "{output}");
    let first = async || {
        let path = "/api/v1/rooms/trades%3Aalice/history?limit=1";
        let page = node.get(path).await;
        page["events"][0]["args"][0]["n"].clone()
    };
    let mut before = 0;
    for n in 0..1000 {
        node.post_trade("alice", json!({ "n": n })).await;
        if n % 10 == 0 {
            if first().await != 0 {
                break;
            }
            before = metric("tidings_recovery_bytes ").await;
        }
    }
    assert_ne!(first().await, 0, "no event was evicted at {before} bytes");
    assert!(
        before > LIMIT * 8 / 10,
        "eviction began at only {before} bytes"
    );
    eventually("history size stays near the limit", async || {
        let now = metric("tidings_recovery_bytes ").await;
        (LIMIT * 9 / 10..=LIMIT).contains(&now)
    })
    .await;
    let output = doctor();
    assert!(output.contains("warning  history"), "{output}");
    let health = node.health().await;
    assert_eq!(health["recovery"]["limit"], LIMIT, "{health}");
}

#[tokio::test]
async fn trace_log_contains_no_secrets() {
    const PASSWORD: &str = "correct horse battery staple";
    const PAYLOAD: &str = "sell everything at noon";
    let secret = "the secret of all cookies";
    let node = Node::new()
        .config("auth.secrets", json!([secret]))
        .config("log.level", "trace")
        .start()
        .await;
    let input = format!("{PASSWORD}\n");
    node.run_ok(&["user", "add", "bob", "--password-stdin"], &input);
    let key = node.run_ok(&["key", "create", "shop", "--scope", "emit", "--json"], "");
    let key: Value = serde_json::from_str(&key).expect("valid JSON");
    let key = key["key"].as_str().expect("a key").to_owned();
    let response = node.log_in("bob", PASSWORD).await;
    let cookie = response.cookie();
    let bob = response.json()["sessionID"]
        .as_str()
        .expect("an id")
        .to_owned();
    node.log_in("bob", "hunter2 hunter2").await;

    let alice = node.session("alice").await;
    let mut client = node.connect(&alice).await;
    client.call("subscribe:trades", Value::Null).await;
    client.call("nobody:knows", json!(PAYLOAD)).await;
    let by_cookie = node.client().header("Cookie", &cookie);
    let by_cookie = by_cookie.connect().await.expect("connect with cookie");
    let emit = json!({"room": "trades:alice", "event": "trade:executed", "data": PAYLOAD});
    let emit = emit.to_string();
    let response = node
        .request_with_key(&key, "POST", "/api/v1/emit", &emit)
        .await;
    assert_eq!(response.status, 202);
    client.expect("trade:executed").await;
    let pid = client.pid().expect("client has a pid").to_owned();
    let recovery = client.drop_connection();
    drop(node.reconnect(&alice, &recovery).await);
    by_cookie.disconnect().await;
    node.end_session(&alice).await;

    let log = node.log();
    assert!(log.contains(" ready "), "the log has no ready line: {log}");
    let signed = cookie.split_once('=').expect("name and value").1;
    for (label, secret) in [
        ("a password", PASSWORD),
        ("a wrong password", "hunter2 hunter2"),
        ("a payload", PAYLOAD),
        ("a session's id", &alice.session_id),
        ("a session's id of a login", &bob),
        ("a cookie", signed),
        ("a cookie's secret", secret),
        ("an API key", &key),
        ("the configured API key", API_KEY),
        ("a connection's pid", &pid),
    ] {
        let line = log.lines().find(|line| line.contains(secret));
        assert_eq!(line, None, "{label} is in the log");
    }
}
