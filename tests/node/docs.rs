//! Tests that the documentation's examples print their documented output and that its links
//! resolve.
//!
//! An example is a fenced block with `test=NAME` after its language. It runs unmodified against a
//! real node, with the test acting as the backend. Its output must match the `prints=NAME` block
//! line by line. `readme` runs the README's examples, `migration_guide` the chat,
//! `example_page` the login page, and `logins` those of `auth.md` and `react.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tempfile::TempDir;

use tidings_tests::node::API_KEY;
use tidings_tests::{
    DEFAULT_TIMEOUT, EngineWsClient, NodeBuilder, RawHttpClient, RunningNode, SessionCreds,
    eventually, port,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

/// Names of all example blocks that a test runs.
const TESTED_EXAMPLE_NAMES: [&str; 73] = [
    "api-node",
    "api-python",
    "auth-auth0",
    "auth-clerk",
    "auth-client",
    "auth-cognito",
    "auth-entra",
    "auth-firebase",
    "auth-forward",
    "auth-keycloak",
    "auth-own-token",
    "auth-permissions",
    "auth-supabase",
    "ban",
    "board-caddy",
    "chat-nginx",
    "chat-page",
    "chat-server",
    "concepts-channels",
    "emitter-node",
    "emitter-python",
    "errors",
    "errors-python",
    "framework-authjs",
    "framework-authjs-app",
    "framework-better-auth",
    "framework-better-auth-app",
    "framework-django",
    "framework-flask",
    "framework-flask-app",
    "framework-passport",
    "framework-passport-app",
    "framework-rails",
    "framework-rails-app",
    "framework-rails-outbox",
    "framework-rails-relay",
    "framework-rails-table",
    "frameworks-backend",
    "frameworks-client",
    "frameworks-settings",
    "frameworks-svelte",
    "frameworks-vue",
    "history-settings",
    "hook-express",
    "hook-fastapi",
    "hook-php",
    "keep-subscribed",
    "link-python",
    "mongodb-built-in",
    "mongodb-events",
    "mongodb-fields",
    "mongodb-restore",
    "moving-limits",
    "native-python",
    "page",
    "quick-start",
    "quick-start-settings",
    "react",
    "recovery",
    "sse-backend",
    "sse-browser",
    "sse-fetch",
    "sse-python",
    "sse-settings",
    "stream-events",
    "stream-python",
    "stream-reader",
    "stream-settings",
    "subscribe",
    "turbo-element",
    "turbo-event",
    "turbo-page",
    "user-channel",
];

#[test]
fn every_doc_example_is_run_by_a_test() {
    let blocks = read_code_blocks();
    let named = |key: &str| -> BTreeSet<String> {
        blocks
            .iter()
            .filter_map(|block| block.attribute_value(key))
            .collect()
    };
    let run = TESTED_EXAMPLE_NAMES
        .iter()
        .map(|name| (*name).to_owned())
        .collect();
    assert_eq!(named("test"), run);
    assert!(named("prints").is_subset(&run));
}

#[test]
fn index_lists_every_page() {
    let docs = repo_root().join("docs");
    let index = docs.join("README.md");
    let text = read_file(&index);
    let links = extract_local_links(&text);
    let listed: BTreeSet<PathBuf> = links.into_iter().map(|link| docs.join(link)).collect();
    let mut unlisted = markdown_page_paths();
    unlisted.retain(|page| page.starts_with(&docs) && *page != index && !listed.contains(page));
    assert!(unlisted.is_empty(), "not in docs/README.md: {unlisted:?}");
}

#[test]
fn no_link_is_broken() {
    let mut dead = Vec::new();
    for page in markdown_page_paths() {
        let text = read_file(&page);
        for link in extract_local_links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let dir = page.parent().expect("page has a parent dir");
            let target = match file {
                "" => page.clone(),
                file => dir.join(file),
            };
            let found = target.exists()
                && (anchor.is_empty() || extract_anchors(&read_file(&target)).contains(anchor));
            if !found {
                dead.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

#[tokio::test]
async fn concepts_channels_are_valid_config() {
    let tables = find_code_block_or_panic("test", "concepts-channels").text;
    let node = NodeBuilder::new().toml_tables(&tables).start().await;
    let mut alice = node.connect_with_new_session("alice").await;
    let response = alice
        .emit_and_await_reply("subscribe:orders", Value::Null)
        .await;
    assert_eq!(response["joined"], json!(["orders:alice"]));
    let response = alice
        .emit_and_await_reply("subscribe:prices", json!({"items": ["tea"]}))
        .await;
    assert_eq!(response["joined"], json!(["tea"]));
    let response = alice
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    assert_eq!(response["error"]["code"], "unknown_event");
}

async fn start_quick_start_node() -> RunningNode {
    let tables = find_code_block_or_panic("test", "quick-start-settings").text;
    NodeBuilder::new().toml_tables(&tables).start().await
}

/// Writes the manual's `subscribe.mjs`, which its JavaScript clients import.
pub(super) fn write_subscribe_module(dir: &Path) {
    let code = find_code_block_or_panic("test", "keep-subscribed").text;
    fs::write(dir.join("subscribe.mjs"), code).expect("write to temp dir");
}

#[tokio::test]
async fn built_in_channel_example_prints_a_trade() {
    let node = NodeBuilder::new().start().await;
    let session = node.create_session("alice").await;
    let mut example = RunningExample::start("subscribe", &node, &session);
    eventually("alice has subscribed", async || {
        node.api_get("/api/v1/rooms/trades%3Aalice").await["count"] == 1
    })
    .await;
    node.report_executed_trade("alice", json!({"orderId": "o-1"}))
        .await;
    example.expect_remaining_lines().await;
}

#[tokio::test]
async fn error_example_distinguishes_transient_from_fatal() {
    let mut node = start_quick_start_node().await;
    let session = node.create_session("alice").await;
    let mut example = RunningExample::start("errors", &node, &session);
    example.expect_output_up_to_line(3).await;
    wait_for_websocket_upgrade(&node).await;
    node.restart().await;
    example.expect_output_up_to_line(7).await;
    node.delete_session(&session).await;
    example.expect_remaining_lines().await;
}

#[tokio::test]
async fn python_error_example_prints_rejection_reason() {
    let node = start_quick_start_node().await;
    let session = node.create_session("alice").await;
    RunningExample::start("errors-python", &node, &session)
        .expect_remaining_lines()
        .await;
}

#[tokio::test]
async fn recovery_example_receives_missed_events() {
    let mut node = start_quick_start_node().await;
    let shipped = |id| json!({"room": "orders:alice", "event": "shipped", "data": {"orderId": id}});
    let mut example = RunningExample::start("recovery", &node, &node.create_session("alice").await);
    example.expect_output_up_to_line(2).await;
    node.api_post("emit", shipped("o-1")).await;
    example.expect_output_up_to_line(3).await;
    wait_for_websocket_upgrade(&node).await;
    assert!(node.terminate_and_wait().await.success());
    node.start_again().await;
    node.api_post("emit", shipped("o-2")).await;
    example.expect_remaining_lines().await;
}

#[tokio::test]
async fn python_linked_server_example_acks_events() {
    let linked = NodeBuilder::new().toml_tables("[[namespaces]]\nname = '/'\nlinked = true");
    let node = linked.with_setting("auth.mode", "backend").start().await;
    let mut server =
        RunningExample::start("link-python", &node, &node.create_session("alice").await);
    server.expect_remaining_lines().await;
    let mut client = EngineWsClient::open(node.public_address(), "/socket.io/")
        .await
        .0;
    client.send("40").await;
    assert!(
        client
            .recv_text_skipping_pings()
            .await
            .starts_with("40{\"sid\"")
    );
    client.send("427[\"echo\",\"hi\",{\"n\":[1]}]").await;
    assert_eq!(
        client.recv_text_skipping_pings().await,
        "437[\"hi\", {\"n\": [1]}]"
    );
}

#[tokio::test]
async fn emitter_examples_print_documented_output() {
    let node = start_quick_start_node().await;
    let session = node.create_session("alice").await;
    for name in ["api-node", "api-python", "emitter-node", "emitter-python"] {
        let mut example = RunningExample::start(name, &node, &session);
        example.expect_remaining_lines().await;
        example.expect_successful_exit().await;
    }
}

#[tokio::test]
async fn hook_server_examples_respond_and_verify_signatures() {
    const SECRET: &str = "what both sides know";
    for name in ["hook-express", "hook-fastapi", "hook-php"] {
        let port = port::find_free_port().to_string();
        let address = format!("127.0.0.1:{port}");
        let hook = format!(
            "[[hooks]]\nurl = 'http://{address}/tidings'\nsecret = '{SECRET}'\n\
             events = ['connect', 'subscribe:trades', 'order:*']\n"
        );
        let node = NodeBuilder::new().toml_tables(&hook).start().await;
        let session = node.create_session("alice").await;
        let env = [("PORT", &*port), ("HOOK_SECRET", SECRET)];
        let _server = RunningExample::start_with_env(name, &node, &session, &env);
        eventually("the server listens", async || {
            tokio::net::TcpStream::connect(&address).await.is_ok()
        })
        .await;
        let mut alice = node.connect_client(&session).await;
        let order = json!({"symbol": "AAPL"});
        assert_eq!(
            alice
                .emit_and_await_reply("order:place", order.clone())
                .await,
            json!({"ok": true}),
            "{name}"
        );
        assert_eq!(alice.expect_event("order:placed").await.args[0], order);
        if name == "hook-php" {
            // PHP reads this number as infinity, which it cannot encode.
            alice
                .send_raw_packet(r#"42["order:place",1e999]"#.into())
                .await;
            assert_eq!(
                alice.expect_event("error").await.args[0]["code"],
                "unavailable"
            );
        }
        let response = alice
            .emit_and_await_reply("subscribe:trades", Value::Null)
            .await;
        assert_eq!(response["ok"], true, "{name}");
        let mut eve = node.connect_with_new_session("eve").await;
        let response = eve
            .emit_and_await_reply("subscribe:trades", Value::Null)
            .await;
        assert_eq!(response["error"]["message"], "no trades for you", "{name}");

        let body = br#"{"events":[]}"#;
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("clock is after the Unix epoch")
            .as_secs();
        let replayed = compute_hook_signature(SECRET, now - 301, body);
        let good = compute_hook_signature(SECRET, now, body);
        for (signature, status) in [
            (&*good, 200),
            (&*replayed, 401),
            (&*good.replace("v1=", "v1=0"), 401),
            ("", 401),
        ] {
            let json = ("Content-Type", "application/json");
            let headers = [("Tidings-Signature", signature), json];
            let response = RawHttpClient::request_on_new_connection(
                &address, "POST", "/tidings", &headers, body,
            )
            .await;
            assert_eq!(response.status, status, "{name} {signature}");
        }
    }
}

/// Computes a hook signature in Python, independently of the node's implementation.
fn compute_hook_signature(secret: &str, at: u64, body: &[u8]) -> String {
    let code = "import hashlib, hmac, sys; a = [x.encode() for x in sys.argv[1:]]; \
                print(hmac.new(a[0], a[1] + b'.' + a[2], hashlib.sha256).hexdigest())";
    let output = std::process::Command::new("python3")
        .args(["-c", code, secret, &at.to_string()])
        .arg(str::from_utf8(body).expect("valid UTF-8"))
        .output()
        .expect("run python3");
    let hex = String::from_utf8(output.stdout).expect("valid UTF-8");
    format!("t={at},v1={}", hex.trim())
}

/// Waits until the only client has upgraded from polling to WebSocket.
async fn wait_for_websocket_upgrade(node: &RunningNode) {
    eventually("the client has upgraded", async || {
        let sockets = node.api_get("/api/v1/sockets").await;
        sockets["sockets"][0]["transport"] == "websocket"
    })
    .await;
}

/// A running documentation example. The process is killed on drop.
struct RunningExample {
    name: String,
    process: Child,
    stdout_lines: Lines<BufReader<ChildStdout>>,
    /// Lines that the documentation says the example prints.
    expected_lines: Vec<String>,
    /// Number of expected lines matched so far.
    matched_line_count: usize,
    /// Temporary directory that holds the example's script and a symlink to `node_modules`.
    _temp_dir: TempDir,
}

impl RunningExample {
    fn start(name: &str, node: &RunningNode, session: &SessionCreds) -> RunningExample {
        RunningExample::start_with_env(name, node, session, &[])
    }

    /// Starts the documentation example `name` against `node`, with the additional environment
    /// variables in `env`.
    fn start_with_env(
        name: &str,
        node: &RunningNode,
        session: &SessionCreds,
        env: &[(&str, &str)],
    ) -> RunningExample {
        let code = find_code_block_or_panic("test", name);
        let expected = find_code_block("prints", name).map(|block| block.text);
        let expected = expected.unwrap_or_default();
        let dir = tempfile::tempdir().expect("create temp dir");
        let (interpreter, file) = match code.language() {
            "js" => (PathBuf::from("node"), "example.mjs"),
            "python" => (repo_root().join(".tools/venv/bin/python"), "example.py"),
            "php" => (PathBuf::from("php"), "example.php"),
            other => panic!("{name} is in {other}, which no test can run"),
        };
        let packages = repo_root().join("tests/node_modules");
        assert!(
            packages.is_dir(),
            "no tests/node_modules: run `tests/run --setup` first"
        );
        std::os::unix::fs::symlink(packages, dir.path().join("node_modules"))
            .expect("write to temp dir");
        // Node.js also searches the parent directory, so the example finds both sets of packages.
        let app = dir.path().join("app");
        fs::create_dir(&app).expect("write to temp dir");
        let own_packages = repo_root().join("target/npm/node_modules");
        std::os::unix::fs::symlink(own_packages, app.join("node_modules"))
            .expect("write to temp dir");
        fs::write(app.join(file), code.text).expect("write to temp dir");
        write_subscribe_module(&app);
        let port = env.iter().find(|(name, _)| *name == "PORT");
        let server_args = port.filter(|_| file.ends_with(".php"));
        let server_args =
            server_args.map(|(_, port)| ["-S".to_owned(), format!("127.0.0.1:{port}")]);
        let mut process = Command::new(&interpreter)
            .args(server_args.into_iter().flatten())
            .arg(file)
            .envs(env.iter().copied())
            .current_dir(app)
            .env("GATEWAY", format!("http://{}", node.public_address()))
            .env("TIDINGS_URL", format!("http://{}", node.private_address()))
            .env("TIDINGS_API_KEY", API_KEY)
            .env("SESSION_ID", &session.session_id)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|e| panic!("cannot run {}: {e}", interpreter.display()));
        let stdout = process.stdout.take().expect("standard output is piped");
        RunningExample {
            name: name.to_owned(),
            process,
            stdout_lines: BufReader::new(stdout).lines(),
            expected_lines: expected
                .lines()
                .map(|line| line.trim_end().to_owned())
                .collect(),
            matched_line_count: 0,
            _temp_dir: dir,
        }
    }

    /// Waits until the example has printed `lines` lines in total, checking each against the
    /// documentation.
    async fn expect_output_up_to_line(&mut self, lines: usize) {
        while self.matched_line_count < lines {
            let expected = self.expected_lines[self.matched_line_count].clone();
            match timeout(DEFAULT_TIMEOUT, self.stdout_lines.next_line()).await {
                Ok(Ok(Some(line))) if line.trim_end() == expected => self.matched_line_count += 1,
                Ok(Ok(Some(line))) => panic!("{} printed {line:?}, not {expected:?}", self.name),
                Ok(_) => {
                    self.panic_with_stderr(&format!("ended before {expected:?}"))
                        .await
                }
                Err(_) => {
                    self.panic_with_stderr(&format!("did not print {expected:?}"))
                        .await
                }
            }
        }
    }

    async fn expect_remaining_lines(&mut self) {
        self.expect_output_up_to_line(self.expected_lines.len())
            .await;
    }

    async fn expect_successful_exit(mut self) {
        let status = timeout(DEFAULT_TIMEOUT, self.process.wait())
            .await
            .expect("example exits before timeout");
        assert!(
            status.expect("wait for child process").success(),
            "{}",
            self.name
        );
    }

    /// Fails the test, including the example's stderr in the message.
    async fn panic_with_stderr(&mut self, problem: &str) {
        let _ = self.process.start_kill();
        let mut errors = String::new();
        if let Some(stderr) = &mut self.process.stderr {
            let _ = stderr.read_to_string(&mut errors).await;
        }
        panic!("{} {problem}; its errors:\n{errors}", self.name);
    }
}

/// A fenced code block in a Markdown page.
pub(super) struct CodeBlock {
    /// Path of the page, relative to the repository root.
    pub(super) page_path: String,
    /// Info string after the opening fence.
    pub(super) fence_info_string: String,
    pub(super) text: String,
}

impl CodeBlock {
    pub(super) fn language(&self) -> &str {
        self.fence_info_string.split(' ').next().unwrap_or_default()
    }

    /// Returns the value of `key=VALUE` in the info string.
    pub(super) fn attribute_value(&self, key: &str) -> Option<String> {
        let words = self.fence_info_string.split(' ').skip(1);
        let mut pairs = words.filter_map(|word| word.split_once('='));
        pairs
            .find(|(found, _)| *found == key)
            .map(|(_, name)| name.to_owned())
    }
}

pub(super) fn find_code_block_or_panic(key: &str, name: &str) -> CodeBlock {
    find_code_block(key, name).unwrap_or_else(|| panic!("no page has a block {key}={name}"))
}

fn find_code_block(key: &str, name: &str) -> Option<CodeBlock> {
    let mut blocks = read_code_blocks().into_iter();
    blocks.find(|block| block.attribute_value(key).as_deref() == Some(name))
}

/// Returns all code blocks in the README and `docs/`.
pub(super) fn read_code_blocks() -> Vec<CodeBlock> {
    let mut blocks = Vec::new();
    let root = repo_root();
    for path in markdown_page_paths() {
        let page = path
            .strip_prefix(&root)
            .expect("page is inside the repository")
            .display();
        let page = page.to_string();
        if page != "README.md" && !page.starts_with("docs/") {
            continue;
        }
        let text = read_file(&path);
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(info) = line.strip_prefix("```") {
                let inside: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
                blocks.push(CodeBlock {
                    page_path: page.clone(),
                    fence_info_string: info.to_owned(),
                    text: inside.join("\n") + "\n",
                });
            }
        }
    }
    blocks
}

/// Returns the paths of all Markdown pages to check.
fn markdown_page_paths() -> Vec<PathBuf> {
    let root = repo_root();
    let mut pages: Vec<PathBuf> = [
        "README.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "bench/README.md",
        "bench/method.md",
    ]
    .iter()
    .map(|page| root.join(page))
    .collect();
    for dir in ["tests/models", "tests/system"] {
        let folders = fs::read_dir(root.join(dir)).expect("read tests dir");
        pages.extend(folders.map(|entry| entry.expect("read dir entry").path().join("README.md")));
    }
    for dir in ["docs", "docs/examples", "tests"] {
        let docs = fs::read_dir(root.join(dir)).expect("read docs dir");
        pages.extend(
            docs.map(|entry| entry.expect("read dir entry").path())
                .filter(|path| path.extension().is_some_and(|extension| extension == "md")),
        );
    }
    pages
}

/// Returns the page's links to files and headings in this repository, skipping code blocks.
fn extract_local_links(text: &str) -> Vec<&str> {
    let prose = text.split("\n```").step_by(2);
    let targets = prose.flat_map(|text| text.split("](").skip(1));
    targets
        .filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
        .filter(|target| !target.contains("://"))
        .collect()
}

/// Returns the page's anchors: heading slugs (lower case, hyphens for spaces, most punctuation
/// removed) and the explicit `<a id>` anchors of moved sections.
fn extract_anchors(text: &str) -> BTreeSet<String> {
    let prose = text.split("\n```").step_by(2);
    let headings = prose
        .flat_map(str::lines)
        .filter(|line| line.starts_with('#'));
    let moved = text.split("<a id=\"").skip(1);
    let moved = moved.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()));
    headings
        .map(|line| {
            let title = line
                .trim_start_matches('#')
                .trim()
                .to_lowercase()
                .replace(' ', "-");
            title
                .chars()
                .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
                .collect()
        })
        .chain(moved)
        .collect()
}

fn read_file(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

pub(super) fn repo_root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("tests dir has a parent").to_owned()
}

#[test]
fn doctor_and_alerts_cite_existing_doc_sections() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let doctor = std::fs::read_dir(root.join("daemon/src/cli/doctor")).expect("directory");
    let files = doctor.map(|entry| entry.expect("an entry").path());
    let others = [
        "daemon/src/cli/doctor.rs",
        "packaging/prometheus/tidings.rules.yml",
    ];
    for file in files.chain(others.map(|path| root.join(path))) {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let text = text
            .replace("\\\n", "")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        let cited = text
            .split("docs/")
            .skip(1)
            .filter_map(|it| it.split_once(".md, "));
        for (page, section) in cited.filter(|(page, _)| !page.contains(' ')) {
            let manual =
                std::fs::read_to_string(root.join(format!("docs/{page}.md"))).expect("a page");
            let headings = manual.lines().filter(|line| line.starts_with("##"));
            let mut headings = headings.map(|line| line.trim_start_matches(['#', ' ']));
            assert!(
                headings.any(|it| section.starts_with(it)),
                "{}: {page}.md, {section:.40}",
                file.display()
            );
        }
    }
}
