//! Runs the login page example from `docs/examples/login-page.md` in a browser, served from a
//! separate origin.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use serde_json::json;
use tidings_tests::process::Process;
use tidings_tests::{ClientScript, NodeBuilder, port};

use super::docs::{find_code_block_or_panic, repo_root, write_subscribe_module};
use super::migration_guide::{BROWSER_TIMEOUT, wait_until_port_listens};

#[tokio::test]
async fn example_page_logs_in_and_recovers_after_crash() {
    let port = port::find_free_port();
    let origin = format!("http://127.0.0.1:{port}");
    let node = NodeBuilder::new().env("TIDINGS_HTTP__ORIGINS", &origin);
    let mut node = node.start().await;
    let add = ["user", "add", "alice", "--password-stdin"];
    node.run_cli_expecting_success(&add, "alice's password");

    let dir = tempfile::tempdir().expect("create temp dir");
    let page = find_code_block_or_panic("test", "page").text;
    let page = page.replace("http://127.0.0.1:8080", &node.public_url());
    fs::write(dir.path().join("index.html"), page).expect("write to temp dir");
    write_subscribe_module(dir.path());
    let packages = repo_root().join("tests/node_modules");
    symlink(packages, dir.path().join("node_modules")).expect("create symlink");
    let mut command = Command::new("python3");
    command
        .args(["-m", "http.server", &port.to_string()])
        .args(["--bind", "127.0.0.1"])
        .current_dir(dir.path());
    let mut server = Process::spawn("the web server", command, &dir.path().join("log"));
    wait_until_port_listens(port).await;

    let browser = ClientScript::javascript("browser/example.mjs");
    let browser = browser.args([&*origin, "alice", "alice's password"]);
    let mut browser = browser.run_timeout(BROWSER_TIMEOUT).start();
    browser.wait_for_line("CONNECTED").await;
    node.report_executed_trade("alice", json!({"orderId": "o-1"}))
        .await;
    browser.wait_for_line("SEEN").await;
    node.force_kill();
    browser.wait_for_line("LOST").await;
    node.start_again().await;
    node.report_executed_trade("alice", json!({"orderId": "o-2"}))
        .await;
    browser.wait_for_line("BACK").await;
    node.report_executed_trade("alice", json!({"orderId": "o-3"}))
        .await;
    browser.wait_for_success().await;
    server.force_kill();
}
