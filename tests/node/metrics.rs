//! Tests for metrics: stable names, help texts, correct values, and their use in alerts and the
//! dashboard. Also checks that logs contain no secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tidings_test_support::golden::assert_matches_generated_page;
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

const LOGINS_TOML: &str = "[auth.jwt]\njwks_url = \"http://127.0.0.1:1/\"\nissuer = \"i\"\n\
                    audience = \"a\"\n[auth.forward]\nurl = \"http://127.0.0.1:1/\"\n";

const METRICS_PAGE_HEADER: &str = "\
# Metrics

<!-- Generated. To update: UPDATE_GOLDEN=1 cargo test -p tidings-tests --test node metrics_match -->

A node serves these metrics at `/metrics` on its private listener, and the trader on its own port.
Names that end in `_total` are counters. The others are gauges, unless they are marked as histograms.
Most metrics of an unused feature are absent. [Operations](operations.md#metrics) covers alerts.
Other pages explain the reasons for [bad health](operations.md#health-reasons) and
[failed recoveries](trouble.md#a-client-does-not-recover), and the labels of [memory](memory.md).
";

/// Headings of `docs/metrics.md`, each with the prefixes of its metrics after `tidings_`. The first
/// takes all other metrics.
const METRICS_PAGE_SECTIONS: [(&str, &[&str]); 10] = [
    ("Clients and events", &[]),
    (
        "Health and resources",
        &["health", "memory", "process", "storage", "uptime"],
    ),
    ("History and recovery", &["evictions", "history", "recover"]),
    ("Cluster", &["cluster"]),
    ("Logins and hooks", &["auth", "hook"]),
    ("Linked servers", &["backend"]),
    ("Redis listeners", &["pubsub", "redis"]),
    ("MongoDB", &["mongodb"]),
    ("Certificates", &["acme", "tls"]),
    ("Trader", &["trader"]),
];

/// Labels whose values depend on the installation, so that the page does not list them.
const OPEN_LABELS: [&str; 5] = ["issuer", "peer", "shard", "stream", "url"];

/// One metric of a Prometheus page.
struct MetricFamily<'a> {
    name: &'a str,
    /// `counter`, `gauge` or `histogram`.
    kind: &'a str,
    help: &'a str,
    /// The values of each label.
    labels: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> MetricFamily<'a> {
    /// Parses what follows `# HELP `, asserting that it has a help text.
    fn parse(text: &'a str) -> Self {
        let (name, rest) = text.split_once(' ').expect("a name");
        let (help, rest) = rest.split_once("\n# TYPE ").expect("TYPE line");
        assert!(help.ends_with('.'), "{name} {help}");
        let (type_line, samples) = rest.split_once('\n').expect("samples after TYPE line");
        let (_, kind) = type_line.split_once(' ').expect("a type");
        let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let parts = samples.split(['{', ',', '}']);
        for (label, value) in parts.filter_map(|it| it.split_once("=\"")) {
            let value = value.trim_end_matches('"');
            labels.entry(label).or_default().insert(value);
        }
        Self {
            name,
            kind,
            help,
            labels,
        }
    }

    /// Returns `name type labels`.
    fn golden_line(&self) -> String {
        let mut words = vec![self.name, self.kind];
        words.extend(self.labels.keys().copied());
        words.join(" ")
    }

    fn section_index(&self) -> usize {
        let name = self.name.trim_start_matches("tidings_");
        METRICS_PAGE_SECTIONS
            .iter()
            .position(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)))
            .unwrap_or(0)
    }

    fn table_row(&self) -> String {
        let Self {
            name, kind, help, ..
        } = *self;
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
        let mark = match kind {
            "histogram" => " (histogram)",
            _ => "",
        };
        let labels = self.labels.iter().filter(|(label, _)| **label != "le");
        let labels = labels.map(|(label, values)| {
            let values: Vec<&str> = values.iter().copied().collect();
            match OPEN_LABELS.contains(label) {
                true => format!("<br>By `{label}`."),
                false => format!("<br>By `{label}`: {}.", values.join(", ")),
            }
        });
        let labels: String = labels.collect();
        format!("| `{name}`{mark} | {help}{labels} |\n")
    }
}

/// Returns `name type labels` for every metric family of the node and the trader, as pinned in
/// `metrics.txt`. Users' alerts and dashboards depend on these.
fn read_expected_metric_families() -> BTreeSet<String> {
    let list = read_repo_file("tests/golden/metrics.txt");
    list.lines().map(str::to_owned).collect()
}

/// Renders `docs/metrics.md`.
fn render_metrics_reference(families: &[MetricFamily<'_>]) -> String {
    let mut page = METRICS_PAGE_HEADER.to_owned();
    for (index, (heading, _)) in METRICS_PAGE_SECTIONS.iter().enumerate() {
        page += &format!("\n## {heading}\n\n");
        page += "| metric | meaning |\n|---|---|\n";
        let members = families.iter().filter(|it| it.section_index() == index);
        page.extend(members.map(MetricFamily::table_row));
    }
    page
}

/// Starts a node that exports every metric family, by enabling clustering, MongoDB, ACME, logins,
/// hooks and linked servers. None of those services need be reachable.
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
        .toml_tables(LOGINS_TOML)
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
async fn metrics_match_the_golden_file_and_the_manual() {
    tidings_tests::reserve_nodes(3);
    let (exchange, node) = tokio::join!(MockExchange::start(&[]), NodeBuilder::new().start());
    let trader = RunningTrader::start(&node, &exchange).await;
    let trader_metrics = RawHttpClient::get(&trader.address, "/metrics").await;
    let full_node = start_node_with_all_features().await;
    let node_metrics = full_node.fetch_metrics_page().await;
    let text = format!("{node_metrics}{}", trader_metrics.text());
    let families = text.split("# HELP ").skip(1).map(MetricFamily::parse);
    let mut families: Vec<_> = families.collect();
    families.sort_by_key(|it| it.name);
    let actual: BTreeSet<_> = families.iter().map(MetricFamily::golden_line).collect();
    let expected = read_expected_metric_families();
    let differ: Vec<_> = expected.symmetric_difference(&actual).collect();
    assert!(differ.is_empty(), "{differ:#?}");
    assert_matches_generated_page("metrics", &render_metrics_reference(&families));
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
        let words = words.filter(|it| it.starts_with("tidings_") || it.starts_with("process_"));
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
fn dashboard_starts_with_health_and_shows_resources_and_recoveries() {
    let dashboard = read_repo_file("packaging/grafana/tidings.json");
    let dashboard: Value = serde_json::from_str(&dashboard).expect("valid JSON");
    let panels = dashboard["panels"].as_array().expect("a list of panels");
    let find_panel = |metric: &str| {
        let mut panels = panels.iter();
        let panel = panels.find(|it| it["targets"].to_string().contains(metric));
        panel.unwrap_or_else(|| panic!("no panel shows {metric}"))
    };
    let health = &find_panel("tidings_health_reason")["gridPos"];
    assert!(health["x"] == 0 && health["y"] == 0, "health at {health}");
    for metric in [
        "process_cpu_seconds_total",
        "process_resident_memory_bytes",
        "tidings_memory_bytes",
        "tidings_memory_limit_bytes",
        "tidings_memory_shed_total",
        "tidings_recoveries_total",
    ] {
        find_panel(metric);
    }
}

#[test]
fn every_alert_rule_passes_its_promtool_test() {
    let cases = "tests/node/alerts.yml";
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
    let live = json!({"room": alice.sid(), "event": "e", "data": 1});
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
