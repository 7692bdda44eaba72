//! Tests that `tidings doctor` detects each kind of problem, gives advice and changes nothing.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::ExitStatus;

use mongodb::bson::doc;
use serde_json::{Value, json};
use tidings_tests::cluster::{cluster_node_builder, generate_cluster_key};
use tidings_tests::port;
use tidings_tests::{Certificate, Mongod, NodeBuilder, RunningNode, eventually};

/// Parses the output of `tidings doctor --json` into one line per finding:
/// `severity topic message → advice`. Asserts that every finding other than `ok` has advice.
fn parse_finding_lines(report: &str) -> Vec<String> {
    let report: Value = serde_json::from_str(report).unwrap_or_else(|e| panic!("{e}: {report}"));
    let findings = report["findings"].as_array().expect("findings array");
    let text = |it: &Value, key: &str| it[key].as_str().unwrap_or_default().to_owned();
    let line = |it: &Value| {
        let [mark, about, what] = ["mark", "about", "what"].map(|key| text(it, key));
        format!("{mark} {about} {what} → {}", text(it, "advice"))
    };
    let lines: Vec<_> = findings.iter().map(line).collect();
    for line in lines.iter().filter(|line| !line.starts_with("ok ")) {
        assert!(!line.ends_with("→ "), "finding has no advice: {line}");
    }
    lines
}

fn run_doctor(node: &NodeBuilder) -> (ExitStatus, Vec<String>) {
    let (status, out, err) = node.run_cli(&["doctor", "--json"], "");
    assert_eq!(err, "");
    (status, parse_finding_lines(&out))
}

/// Asserts that a finding matches `pattern`: a prefix, then fragments separated by ` … ` that may
/// appear in any order.
#[track_caller]
fn assert_finding(lines: &[String], pattern: &str) {
    let (prefix, parts) = pattern.split_once(" … ").unwrap_or((pattern, ""));
    let has_all = |line: &&String| parts.split(" … ").all(|part| line.contains(part));
    let mut found = lines.iter().filter(|line| line.starts_with(prefix));
    assert!(
        found.any(|line| has_all(&line)),
        "no {pattern:?} in {lines:#?}"
    );
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set permissions");
}

#[tokio::test]
async fn healthy_node_has_no_problems() {
    let node = NodeBuilder::new().start().await;
    let out = node.run_cli_expecting_success(&["doctor"], "");
    assert!(out.starts_with("ok "), "{out}");
    assert!(!out.contains("problem "), "{out}");
    let (_, out, _) = node.run_cli(&["doctor", "--json"], "");
    let lines = parse_finding_lines(&out);
    assert_finding(&lines, "ok node running and healthy");
    assert_finding(&lines, "ok store the node reports it as healthy");
    assert_finding(
        &lines,
        &format!("ok ports listen.public … {}", node.public_address()),
    );
    assert_finding(&lines, "ok clock");
}

/// Checks that CLI commands reach a running node even if the config file is invalid. The file may
/// be half edited, or lack secrets that systemd passes only to the service.
#[tokio::test]
async fn commands_reach_running_node_despite_invalid_config() {
    let mut node = NodeBuilder::new().start().await;
    let temp_dir = tempfile::tempdir().expect("create temp dir");
    let path = |name: &str| {
        temp_dir
            .path()
            .join(name)
            .to_str()
            .expect("UTF-8")
            .to_owned()
    };
    let (file, backup) = (path("bad.toml"), path("backup"));
    let dir = node.data_dir();
    let text = format!("[node]\ndata_dir = {dir:?}\n[cluster]\nseeds = [\"127.0.0.1:1\"]\n");
    std::fs::write(&file, text).expect("write file");
    let commands: [&[&str]; 4] = [
        &["health"],
        &["user", "list"],
        &["backup", &backup],
        &["reload"],
    ];
    for args in commands {
        node.run_cli_expecting_success(&[args, &["--config", &file]].concat(), "");
    }
    let args = ["doctor", "--json", "--config", &file];
    let (status, out, _) = node.run_cli(&args, "");
    assert_eq!(status.code(), Some(1), "{out}");
    let found = parse_finding_lines(&out);
    assert_finding(&found, "problem settings … cluster.seeds … /etc/credstore");
    assert_finding(&found, "ok node");
    node.force_kill();
    for args in commands {
        let (status, out, error) = node.run_cli(&[args, &["--config", &file]].concat(), "");
        assert_eq!(status.code(), Some(64), "{args:?}: {out}{error}");
        assert!(error.contains("cluster.seeds"), "{args:?}: {error}");
    }
}

/// Checks that CLI commands fail if the given config file is missing. Falling back to the default
/// data directory could reach a different node.
#[tokio::test]
async fn commands_fail_when_config_file_is_missing() {
    let node = NodeBuilder::new().start().await;
    let dir = node.data_dir();
    let dir = dir.to_str().expect("UTF-8");
    let missing_config = "/nowhere/tidings.toml";
    let commands: [&[&str]; 5] = [
        &["health"],
        &["key", "create", "shop", "--scope", "emit"],
        &["user", "list"],
        &["backup", "/nowhere/backup"],
        &["reload"],
    ];
    for args in commands {
        let (status, out, error) =
            node.run_cli(&[args, &["--config", missing_config]].concat(), "");
        assert_eq!(status.code(), Some(64), "{args:?}: {out}{error}");
        assert!(error.contains(missing_config), "{args:?}: {error}");
    }
    let (_, out, _) = node.run_cli(&["doctor", "--json", "--config", missing_config], "");
    let found = parse_finding_lines(&out);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_finding(&found, "problem settings … /nowhere/tidings.toml");
    node.run_cli_expecting_success(
        &["health", "--config", missing_config, "--data-dir", dir],
        "",
    );
}

#[tokio::test]
async fn reports_busy_ports_dir_permissions_and_leftover_store_files() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("bind to a free port");
    let address = taken.local_addr().expect("socket is bound").to_string();
    let node = NodeBuilder::new().with_setting("listen.private", address.as_str());
    let dir = node.data_dir();
    fs::create_dir_all(dir.join("store/sled")).expect("create dir");
    chmod(&dir, 0o777);
    fs::create_dir(dir.join("store.kept-2026-01-01T00:00:00Z")).expect("create dir");
    fs::write(dir.join("store/sled/db"), "").expect("write file");
    let (status, found) = run_doctor(&node);
    assert_eq!(status.code(), Some(1));
    assert_finding(&found, "ok node no node is running");
    assert_finding(
        &found,
        &format!("problem ports listen.private … {address} … ss -lnptu"),
    );
    assert_finding(&found, "warning data folder … mode 777 … chmod go-w");
    assert_finding(&found, "warning store found 1 copies");
    fs::create_dir(dir.join("store.restoring")).expect("create dir");
    let (_, found) = run_doctor(&node);
    assert_finding(&found, "warning store … store.restoring … delete it");
    fs::write(dir.join("store/damaged"), "").expect("write file");
    let (_, found) = run_doctor(&node);
    assert_finding(
        &found,
        "problem store corruption was detected … tidings restore",
    );
}

/// Runs `doctor` with a config that has only the node's data directory and a different listen
/// address.
fn run_doctor_with_other_config(node: &RunningNode) -> Vec<String> {
    let dir = node.data_dir();
    let text = format!("listen.public = '127.0.0.1:1'\nnode.data_dir = {dir:?}\n");
    let edited = tempfile::NamedTempFile::new().expect("create temp file");
    fs::write(edited.path(), text).expect("write file");
    let edited = edited.path().to_str().expect("UTF-8");
    let (_, out, _) = node.run_cli(&["doctor", "--json", "--config", edited], "");
    parse_finding_lines(&out)
}

/// Checks that `doctor` reports a hung node, and a config that differs from the running node's. A
/// hung node still owns its ports and store, so they must not be reported as conflicts.
#[tokio::test]
async fn reports_hung_node_and_config_drift() {
    let node = NodeBuilder::new().start().await;
    let warning = "warning ports listen.public = 127.0.0.1:1, but the node listens on";
    let warning = format!("{warning} … {} … restart the node", node.public_address());
    assert_finding(&run_doctor_with_other_config(&node), &warning);
    node.suspend();
    let (status, out, _) = node.run_cli(&["doctor", "--json"], "");
    assert_eq!(status.code(), Some(1), "{out}");
    let found = parse_finding_lines(&out);
    assert_finding(&found, "problem node … did not answer … systemctl restart");
    assert_finding(&found, "ok ports listen.public: the node listens on");
    assert_finding(&found, "ok store in use by a running node");
    assert!(!out.contains("as the node's user"), "{out}");
    node.resume();
}

#[tokio::test]
async fn recognizes_advertised_cluster_address() {
    let cluster_port = port::find_free_port();
    let advertised = format!("127.0.0.1:{cluster_port}");
    let node = cluster_node_builder("a", &generate_cluster_key())
        .with_setting("cluster.listen", format!("0.0.0.0:{cluster_port}"))
        .with_setting("cluster.advertise", advertised.as_str())
        .start()
        .await;
    let (_, out, _) = node.run_cli(&["doctor", "--json"], "");
    let found = parse_finding_lines(&out);
    assert_finding(
        &found,
        &format!("ok ports cluster.advertise: the node advertises … {advertised}"),
    );
}

/// Checks that `doctor` ignores the addresses in a `listening.json` left by an earlier run while
/// the node is still starting.
#[tokio::test]
async fn ignores_stale_addresses_while_node_starts() {
    let node = cluster_node_builder("a", &generate_cluster_key());
    let dir = node.data_dir();
    fs::create_dir_all(&dir).expect("create dir");
    let file = dir.join("listening.json");
    let file = file.to_str().expect("UTF-8");
    let stale = r#"{"public":"127.0.0.1:1","private":"127.0.0.1:2"}"#;
    let wrapper = format!("echo '{stale}' > \"$0\"; exec \"$@\"");
    // An unreachable seed delays startup.
    let node = node
        .with_setting("cluster.seeds", json!([port::free_loopback_address()]))
        .wrapper_command(&["sh", "-c", &wrapper, file])
        .start_without_waiting();
    eventually("doctor reports that the node is starting", async || {
        // Omit the cluster settings, or `doctor` would also wait for the unreachable seed.
        let found = run_doctor_with_other_config(&node);
        let stale = "listens on 127.0.0.1:1 ";
        assert!(!found.iter().any(|line| line.contains(stale)), "{found:#?}");
        let starting = "has not reported its listeners yet";
        found.iter().any(|line| line.contains(starting))
    })
    .await;
}

/// Checks that `doctor` skips the port and store checks if it cannot access the data directory,
/// since it then cannot know whether a node is running.
#[tokio::test]
async fn skips_port_and_store_checks_without_data_dir_access() {
    let node = NodeBuilder::new();
    let dir = node.data_dir();
    fs::write(&dir, "no folder").expect("write file");
    let (status, found) = run_doctor(&node);
    assert_eq!(status.code(), Some(1));
    assert_finding(&found, "problem node … must be a directory");
    assert_finding(&found, "warning ports skipped");
}

#[tokio::test]
async fn reports_unclean_shutdown() {
    let mut node = NodeBuilder::new().start().await;
    node.force_kill();
    let out = node.run_cli_expecting_success(&["doctor", "--json"], "");
    assert_finding(
        &parse_finding_lines(&out),
        "warning store not closed cleanly by the last run",
    );
    node.start_again().await;
}

#[tokio::test]
async fn reports_expiring_certificates_and_world_readable_keys() {
    let with = |certificate: &Certificate, key: &str| {
        let node = NodeBuilder::new();
        let cert = node.write_file("chain.pem", &certificate.chain_pem);
        let key = node.write_file("key.pem", key);
        chmod(Path::new(&key), 0o600);
        node.with_setting("tls.cert", cert)
            .with_setting("tls.key", key)
    };
    let good = Certificate::new();
    let node = with(&good, &good.key_pem);
    assert_finding(&run_doctor(&node).1, "ok certificate valid until");
    chmod(Path::new(&node.write_file("key.pem", &good.key_pem)), 0o644);
    assert_finding(
        &run_doctor(&node).1,
        "warning certificate tls.key … accessible to all users … chmod o-rwx",
    );
    let expiring = Certificate::valid_for_days(80, 3);
    assert_finding(
        &run_doctor(&with(&expiring, &expiring.key_pem)).1,
        "warning certificate expires at",
    );
    let expired = Certificate::valid_between(-80, -1);
    let (status, found) = run_doctor(&with(&expired, &expired.key_pem));
    assert_finding(&found, "problem certificate expired at");
    assert_eq!(status.code(), Some(1));
    let early = Certificate::valid_between(1, 80);
    let (status, found) = run_doctor(&with(&early, &early.key_pem));
    assert_finding(&found, "problem certificate not valid before … clock");
    assert_eq!(status.code(), Some(1));
    let found = run_doctor(&with(&good, &expired.key_pem)).1;
    assert_finding(
        &found,
        "problem certificate tls.cert and tls.key cannot be used together",
    );
    let acme_node = NodeBuilder::new()
        .with_setting("acme.domains", json!(["a.example"]))
        .with_setting("acme.terms_agreed", true);
    assert_finding(&run_doctor(&acme_node).1, "ok certificate none yet");
}

#[tokio::test]
async fn probes_cluster_seeds_without_side_effects() {
    let (key, unused_port) = (generate_cluster_key(), port::find_free_port());
    let one = cluster_node_builder("a", &key).start().await;
    let seeds = json!([one.cluster_address(), format!("127.0.0.1:{unused_port}")]);
    let joining_node = |key: &str| {
        cluster_node_builder("b", key)
            .with_setting("cluster.listen", "127.0.0.1:7946")
            .with_setting("cluster.seeds", seeds.clone())
    };
    let (status, found) = run_doctor(&joining_node(&key));
    assert_eq!(status.code(), Some(1));
    let address = one.cluster_address();
    assert_finding(&found, &format!("ok cluster … {address} … is reachable"));
    assert_finding(
        &found,
        "problem cluster 127.0.0.1 … no answer within 3 s … UDP",
    );
    assert_finding(&found, "ok net.core.");
    assert!(
        !one.log_output().contains("was refused"),
        "{}",
        one.log_output()
    );
    let found = run_doctor(&joining_node(&key).with_setting("cluster.name", "other")).1;
    assert_finding(
        &found,
        &format!("problem cluster … {address} … another cluster … cluster.name"),
    );
    let found = run_doctor(&joining_node(&key).with_setting("cluster.seeds", json!(["[::1]:1"]))).1;
    assert_finding(&found, "problem cluster [::1]:1 … address family");
    let found = run_doctor(&joining_node(&generate_cluster_key())).1;
    assert_finding(
        &found,
        &format!("problem cluster … {address} … handshake failed … cluster.key"),
    );
}

#[tokio::test]
async fn reports_unreachable_mongodb_and_missing_privileges() {
    let unreachable =
        NodeBuilder::new().with_setting("mongodb.uri", "mongodb://u:secret-word@127.0.0.1:1/app");
    let (status, found) = run_doctor(&unreachable);
    assert_eq!(status.code(), Some(1));
    assert_finding(&found, "problem mongodb … cannot be reached … no firewall");
    assert!(!found.join("").contains("secret-word"));

    let mongod = Mongod::start_with_auth().await;
    let roles = vec![doc! { "role": "read", "db": "app" }];
    mongod
        .add_user("app", "reader", "reader-password", roles)
        .await;
    let uri = |who: &str, database: &str| {
        format!(
            "mongodb://{who}@{}/{database}?authSource=app",
            mongod.address()
        )
    };
    let node = |uri: String| NodeBuilder::new().with_setting("mongodb.uri", uri);
    let found = run_doctor(&node(uri("reader:reader-password", "app"))).1;
    assert_finding(&found, "ok mongodb all  … privileges");
    let streams = "[[mongodb.streams]]\nname = 's'\ncollection = 'c'\nevent = 'e'\nroom = 'r'\n";
    let found = run_doctor(&node(uri("reader:reader-password", "app")).toml_tables(streams)).1;
    let missing =
        "problem mongodb missing privilege insert on app.tidings_leases … streams … readWrite";
    assert_finding(&found, missing);
    let found = run_doctor(&node(uri("reader:reader-password", "other"))).1;
    assert_finding(
        &found,
        "problem mongodb missing privilege find on other.sessions … logins",
    );
    let found = run_doctor(&node(uri("reader:wrong", "app"))).1;
    assert_finding(&found, "problem mongodb access was refused … password");
    let open = node(format!("mongodb://{}/app", mongod.address()));
    let found = run_doctor(&open).1;
    assert_finding(
        &found,
        "problem mongodb missing privilege find on app.sessions",
    );
}

#[tokio::test]
async fn reports_snapshot_filters_that_match_no_document() {
    let mongod = Mongod::start_standalone().await;
    let database = mongod.database("app").await;
    let put = async |collection: &str, document| {
        let documents = database.collection(collection);
        documents
            .insert_one(document)
            .await
            .expect("insert document");
    };
    put("portfolios", doc! { "user_id": "alice", "cash": 5 }).await;
    put("trades", doc! { "userId": "alice" }).await;
    let node = NodeBuilder::new()
        .with_setting("mongodb.uri", format!("mongodb://{}/app", mongod.address()));
    let (status, found) = run_doctor(&node);
    assert!(status.success(), "{found:#?}");
    let missing = "warning mongodb no document in app.portfolios has the field userId";
    let named = format!("{missing} … channels.portfolio.snapshot");
    assert_finding(&found, &named);
    // No warning for watchlists (empty collection) or trades (correct field).
    let named = |line: &&String| line.contains("has the field");
    assert_eq!(found.iter().filter(named).count(), 1, "{found:#?}");

    put("watchlists", doc! { "userId": true, "symbols": [] }).await;
    let found = run_doctor(&node).1;
    assert_finding(
        &found,
        "warning mongodb the filter userId={user} matches no document in app.watchlists",
    );
    let named = |line: &&String| line.contains("matches no document");
    assert_eq!(found.iter().filter(named).count(), 1, "{found:#?}");
}
