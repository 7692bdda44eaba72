//! Tests for the priorities of lines in systemd's journal. `sd-daemon(3)` defines the prefixes.

use serde_json::Value;
use tidings_harness::{
    NodeBuilder,
    process::{assert_failure_has_error_priority, journal_stream},
    programs::tidings_binary_path,
};

/// Returns a node that takes `file` for the journal. Its output goes to the file `log`.
fn node_with_journal(file: &str) -> NodeBuilder {
    let node = NodeBuilder::new();
    let stream = journal_stream(node.write_file(file, ""));
    node.env("JOURNAL_STREAM", &stream)
}

/// Makes a node log a warning and an error, and returns its log.
async fn log_at_each_level(node: NodeBuilder) -> String {
    let mut node = node.start().await;
    node.set_config_value("node.shards", 7);
    assert!(node.reload_config().0.success());
    node.set_config_value("http.orgins", "");
    node.write_config_and_sighup();
    node.wait_for_log("reload failed").await;
    assert!(node.terminate_and_wait().await.success());
    node.log_output()
}

#[tokio::test]
async fn events_have_the_priority_of_their_level() {
    for format in ["text", "json"] {
        let node = node_with_journal("log").with_setting("log.format", format);
        let log = log_at_each_level(node).await;
        for (level, prefix) in [("ERROR", "<3>"), ("WARN", "<4>"), ("INFO", "<6>")] {
            let line = log.lines().find(|line| line.contains(level)).expect(level);
            let event = line.strip_prefix(prefix).expect(line);
            let is_json = serde_json::from_str::<Value>(event).is_ok();
            assert_eq!(is_json, format == "json", "{line}");
        }
    }
}

#[tokio::test]
async fn redirected_log_has_no_priorities() {
    let log = log_at_each_level(node_with_journal("elsewhere")).await;
    assert!(!log.lines().any(|line| line.starts_with('<')), "{log}");
}

#[tokio::test]
async fn failed_start_is_an_error() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let node = node_with_journal("log").with_setting("listen.public", address);
    let (status, log) = node.run_until_exit().await;
    assert!(!status.success());
    assert!(log.contains("\n<3>tidings: "), "{log}");
}

#[tokio::test]
async fn invalid_settings_and_usage_are_errors() {
    let node = NodeBuilder::new();
    let file = node.write_file("invalid.toml", "auth.mode = 'maybe'\nlog.format = 'xml'");
    for flag in ["--config", "--confg"] {
        assert_failure_has_error_priority(&tidings_binary_path(), &["serve", flag, &file]).await;
    }
}
