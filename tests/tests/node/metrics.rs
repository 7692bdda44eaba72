//! Tests for metrics: stable names, help texts, correct values, and their use in alerts and the
//! dashboard. Also checks that logs contain no secrets.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tidings_tests::cluster::{cluster_node_builder, generate_cluster_key};
use tidings_tests::node::API_KEY;
use tidings_tests::trader::{MockExchange, RunningTrader};
use tidings_tests::{NodeBuilder, RawHttpClient, RunningNode, eventually, tool_path};

fn repo_root() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

fn read_repo_file(path: &str) -> String {
    fs::read_to_string(repo_root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

const CHANGE_STREAM_TOML: &str = "[[mongodb.streams]]\nname = \"s\"\ncollection = \"c\"\n\
                      event = \"e\"\nroom = \"r:{userId}\"\n";

const HOOK_TOML: &str = "[[hooks]]\nurl = \"http://127.0.0.1:1/\"\nevents = [\"e\"]\n\
                    secret = \"0123456789abcdef\"\n";

/// Returns `name type labels` for every metric family of the node and the trader, as pinned in
/// `metrics.txt`. Users' alerts and dashboards depend on these.
fn read_expected_metric_families() -> BTreeSet<String> {
    let list = read_repo_file("tests/golden/metrics.txt");
    list.lines().map(str::to_owned).collect()
}

/// Parses a Prometheus page into `name type labels` entries, asserting that each family has a help
/// text.
fn parse_metric_families(text: &str) -> BTreeSet<String> {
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
async fn start_node_with_all_features() -> RunningNode {
    let key = generate_cluster_key();
    let peer = cluster_node_builder("b", &key).start().await;
    let node = cluster_node_builder("a", &key)
        .with_setting("cluster.seeds", json!([peer.cluster_address()]))
        .with_setting("acme.domains", json!(["localhost"]))
        .with_setting("acme.directory", "https://127.0.0.1:1/dir")
        .with_setting("acme.terms_agreed", true)
        .with_setting("auth.mode", "session")
        .with_setting("mongodb.uri", "mongodb://127.0.0.1:1/app")
        .toml_tables(CHANGE_STREAM_TOML)
        .toml_tables(HOOK_TOML)
        .toml_tables(
            "[[namespaces]]\nname = \"/linked\"\nlinked = true\n[[namespaces]]\nname = \"/\"",
        );
    let node = node.start().await;
    eventually("the node has discovered its peer", async || {
        node.fetch_metrics_page().await.contains("{peer=\"b\"}")
    })
    .await;
    node
}

#[tokio::test]
async fn metric_names_types_and_labels_are_stable() {
    let (exchange, node) = tokio::join!(MockExchange::start(&[]), NodeBuilder::new().start());
    let trader = RunningTrader::start(&node, &exchange).await;
    let trader_metrics = RawHttpClient::get(&trader.address, "/metrics").await;
    let mut actual = parse_metric_families(
        &start_node_with_all_features()
            .await
            .fetch_metrics_page()
            .await,
    );
    actual.extend(parse_metric_families(trader_metrics.text()));
    let expected = read_expected_metric_families();
    let differ: Vec<_> = expected.symmetric_difference(&actual).collect();
    assert!(differ.is_empty(), "{differ:#?}");
}

#[test]
fn alerts_and_dashboard_use_only_existing_metrics() {
    let expected = read_expected_metric_families();
    let actual: BTreeSet<&str> = expected
        .iter()
        .filter_map(|it| it.split(' ').next())
        .collect();
    let rules = "packaging/prometheus/tidings.rules.yml";
    let dashboard = "packaging/grafana/tidings.json";
    let parsed: Value = serde_json::from_str(&read_repo_file(dashboard)).expect("valid JSON");
    assert!(
        parsed["panels"]
            .as_array()
            .expect("dashboard has panels")
            .len()
            > 10
    );
    for file in [rules, dashboard] {
        let text = read_repo_file(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let words = words.filter(|it| it.starts_with("tidings_"));
        let parts = ["_bucket", "_count"];
        let families = words.map(|it| parts.iter().fold(it, |it, part| it.trim_end_matches(part)));
        let named: BTreeSet<&str> = families.collect();
        assert!(named.len() > 8, "{file} names {named:?}");
        let unknown: Vec<_> = named.difference(&actual).collect();
        assert!(unknown.is_empty(), "{file} names {unknown:?}");
    }
    run_promtool(["check", "rules"], rules);
}

#[test]
fn every_alert_rule_passes_its_promtool_test() {
    let cases = "tests/tests/node/alerts.yml";
    run_promtool(["test", "rules"], cases);
    let (rules, cases) = (
        read_repo_file("packaging/prometheus/tidings.rules.yml"),
        read_repo_file(cases),
    );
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
fn run_promtool(args: [&str; 2], file: &str) {
    let checked = Command::new(tool_path("promtool"))
        .args(args)
        .arg(repo_root().join(file))
        .output()
        .expect("failed to run promtool; run `tests/run --setup` first");
    let output =
        String::from_utf8_lossy(&checked.stdout) + String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success(), "{output}");
}

#[tokio::test]
async fn opened_and_closed_connections_are_counted() {
    let node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    let client = node.connect_client(&alice).await;
    let wrong = json!({"sessionID": "nobodys", "userId": "alice"});
    node.client_builder()
        .auth(wrong)
        .expect_connect_error()
        .await;
    drop(client.drop_connection());
    eventually("connects and closes are counted", async || {
        let text = node.fetch_metrics_page().await;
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
    let node = NodeBuilder::new().start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    for room in ["trades", "portfolio"] {
        alice
            .emit_and_await_reply(&format!("subscribe:{room}"), Value::Null)
            .await;
    }
    let nobody = json!({"room": "nobody's", "event": "e", "data": 1});
    node.api_post("emit", nobody).await;
    let live = json!({"broadcast": true, "event": "e", "data": 1});
    node.api_post("emit", live).await;
    node.report_executed_trade("alice", json!({"orderId": "o-1"}))
        .await;
    eventually(
        "two delivered emits and one persisted emit are counted",
        async || {
            let text = node.fetch_metrics_page().await;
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

/// Checks that the reported size of the event history gets close to `recovery.memory` before events
/// are evicted. Uses small events, whose size is dominated by per-event overhead.
#[tokio::test]
async fn history_usage_metric_approaches_limit_before_eviction() {
    const HISTORY_LIMIT_BYTES: u64 = 64 << 10;
    let node = NodeBuilder::new()
        .with_setting("recovery.memory", HISTORY_LIMIT_BYTES)
        .start()
        .await;
    let metric = async |name: &str| {
        let text = node.fetch_metrics_page().await;
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        let value = value.and_then(|value| value.trim().parse::<u64>().ok());
        value.unwrap_or_else(|| panic!("no {name}: {text}"))
    };
    assert_eq!(
        metric("tidings_recovery_limit_bytes ").await,
        HISTORY_LIMIT_BYTES
    );
    let doctor = || node.run_cli(&["doctor"], "").1;
    let output = doctor();
    assert!(output.contains("ok       history"), "{output}");
    let first = async || {
        let path = "/api/v1/rooms/trades%3Aalice/history?limit=1";
        let page = node.api_get(path).await;
        page["events"][0]["args"][0]["n"].clone()
    };
    let mut before = 0;
    for n in 0..1000 {
        node.report_executed_trade("alice", json!({ "n": n })).await;
        if n % 10 == 0 {
            if first().await != 0 {
                break;
            }
            before = metric("tidings_recovery_bytes ").await;
        }
    }
    assert_ne!(first().await, 0, "no event was evicted at {before} bytes");
    assert!(
        before > HISTORY_LIMIT_BYTES * 8 / 10,
        "eviction began at only {before} bytes"
    );
    eventually("history size stays near the limit", async || {
        let now = metric("tidings_recovery_bytes ").await;
        (HISTORY_LIMIT_BYTES * 9 / 10..=HISTORY_LIMIT_BYTES).contains(&now)
    })
    .await;
    let output = doctor();
    assert!(output.contains("warning  history"), "{output}");
    let health = node.fetch_health_report().await;
    assert_eq!(health["recovery"]["limit"], HISTORY_LIMIT_BYTES, "{health}");
}

#[tokio::test]
async fn trace_log_contains_no_secrets() {
    const PASSWORD: &str = "correct horse battery staple";
    const SECRET_EVENT_PAYLOAD: &str = "sell everything at noon";
    let secret = "the secret of all cookies";
    let node = NodeBuilder::new()
        .with_setting("auth.secrets", json!([secret]))
        .with_setting("log.level", "trace")
        .start()
        .await;
    let input = format!("{PASSWORD}\n");
    node.run_cli_expecting_success(&["user", "add", "bob", "--password-stdin"], &input);
    let key =
        node.run_cli_expecting_success(&["key", "create", "shop", "--scope", "emit", "--json"], "");
    let key: Value = serde_json::from_str(&key).expect("valid JSON");
    let key = key["key"].as_str().expect("a key").to_owned();
    let response = node.log_in("bob", PASSWORD).await;
    let cookie = response.cookie();
    let bob = response.json()["sessionID"]
        .as_str()
        .expect("an id")
        .to_owned();
    node.log_in("bob", "hunter2 hunter2").await;

    let alice = node.create_session("alice").await;
    let mut client = node.connect_client(&alice).await;
    client
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    client
        .emit_and_await_reply("nobody:knows", json!(SECRET_EVENT_PAYLOAD))
        .await;
    let by_cookie = node.client_builder().header("Cookie", &cookie);
    let by_cookie = by_cookie.connect().await.expect("connect with cookie");
    let emit =
        json!({"room": "trades:alice", "event": "trade:executed", "data": SECRET_EVENT_PAYLOAD});
    let emit = emit.to_string();
    let response = node
        .request_with_api_key(&key, "POST", "/api/v1/emit", &emit)
        .await;
    assert_eq!(response.status, 202);
    client.expect_event("trade:executed").await;
    let pid = client.recovery_id().expect("client has a pid").to_owned();
    let recovery = client.drop_connection();
    drop(node.reconnect_client(&alice, &recovery).await);
    by_cookie.disconnect().await;
    node.delete_session(&alice).await;

    let log = node.log_output();
    assert!(log.contains(" ready "), "the log has no ready line: {log}");
    let signed = cookie.split_once('=').expect("name and value").1;
    for (label, secret) in [
        ("a password", PASSWORD),
        ("a wrong password", "hunter2 hunter2"),
        ("a payload", SECRET_EVENT_PAYLOAD),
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
