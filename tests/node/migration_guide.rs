//! Runs the chat example from `docs/moving.md` in a browser.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use tidings_tests::node::API_KEY;
use tidings_tests::process::Process;
use tidings_tests::{ClientScript, NodeBuilder, RunningNode, eventually, port, tool_path};
use tokio::net::TcpStream;

use super::docs::{find_code_block_or_panic, repo_root};

/// Timeout for browser scripts, generous because the machine may be busy.
pub(super) const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

/// Creates a temporary directory without a leading dot, since Express does not serve files from dot
/// directories.
fn create_chat_dir() -> TempDir {
    let dir = tempfile::Builder::new().prefix("chat").tempdir();
    dir.expect("create temp dir")
}

/// Starts the chat server. Returns its process and port.
async fn start_chat_server(home: &TempDir, node: &RunningNode) -> (Process, u16) {
    let port = port::find_free_port();
    let write = |file: &str, text: &str| {
        fs::write(home.path().join(file), text).expect("write to temp dir");
    };
    let server = find_code_block_or_panic("test", "chat-server").text;
    write("index.js", &server.replace("3000", &port.to_string()));
    write(
        "index.html",
        &find_code_block_or_panic("test", "chat-page").text,
    );
    let modules = home.path().join("node_modules");
    fs::create_dir(&modules).expect("write to temp dir");
    for (name, from) in [
        ("@tidings", "target/npm/node_modules"),
        ("express", "tests/node_modules"),
    ] {
        symlink(repo_root().join(from).join(name), modules.join(name)).expect("create symlink");
    }
    let mut command = Command::new("node");
    command
        .arg("index.js")
        .current_dir(home.path())
        .env("TIDINGS_URL", node.private_url())
        .env("TIDINGS_API_KEY", API_KEY);
    let process = Process::spawn("the chat", command, &home.path().join("log"));
    wait_until_port_listens(port).await;
    (process, port)
}

pub(super) async fn wait_until_port_listens(port: u16) {
    eventually("the server accepts connections", async || {
        TcpStream::connect(("127.0.0.1", port)).await.is_ok()
    })
    .await;
}

/// Runs a browser script in which two users chat from separate windows.
async fn run_browser_chat(port: u16) {
    let url = format!("http://127.0.0.1:{port}/");
    ClientScript::javascript("browser/chat.mjs")
        .arg(url)
        .run_timeout(BROWSER_TIMEOUT)
        .run()
        .await;
}

#[tokio::test]
async fn documented_chat_works() {
    let home = create_chat_dir();
    let node = NodeBuilder::new().start().await;
    let (mut application, port) = start_chat_server(&home, &node).await;
    run_browser_chat(port).await;
    application.force_kill();
}

#[tokio::test]
async fn documented_nginx_config_routes_clients_to_node() {
    let home = create_chat_dir();
    let trusted = json!(["127.0.0.1", "::1"]);
    let node = NodeBuilder::new().with_setting("http.trusted_proxies", trusted);
    let node = node.start().await;
    let (mut application, port) = start_chat_server(&home, &node).await;
    let public = port::find_free_port();
    let server = find_code_block_or_panic("test", "chat-nginx").text;
    let server = server
        .replace("listen 80;", &format!("listen 127.0.0.1:{public};"))
        .replace("127.0.0.1:3000", &format!("127.0.0.1:{port}"))
        .replace("127.0.0.1:8080", node.public_address());
    let path = home.path().display();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {path}/{kind};"))
        .join("\n");
    let settings = format!(
        "daemon off;\npid {path}/pid;\nevents {{}}\nhttp {{\n\
         log_format way '$uri $upstream_addr';\naccess_log {path}/access way;\n{temporary}\n{server}}}\n"
    );
    let file = home.path().join("nginx.conf");
    fs::write(&file, settings).expect("write to temp dir");
    let mut command = Command::new(tool_path("nginx"));
    command.arg("-c").arg(&file);
    let _nginx = Process::spawn("nginx", command, &home.path().join("nginx.log"));
    wait_until_port_listens(public).await;
    run_browser_chat(public).await;
    let access_log = fs::read_to_string(home.path().join("access")).expect("read nginx access log");
    let was_proxied = |path: &str, to: &str| {
        access_log
            .lines()
            .any(|line| line == format!("{path} {to}"))
    };
    let application_address = format!("127.0.0.1:{port}");
    assert!(
        was_proxied("/socket.io/", node.public_address()),
        "{access_log}"
    );
    assert!(
        !was_proxied("/socket.io/", &application_address),
        "{access_log}"
    );
    assert!(
        was_proxied("/socket.io/socket.io.js", &application_address),
        "{access_log}"
    );
    application.force_kill();
}
