//! End-to-end tests of `tidings demo` and its page in headless Chromium, including a restart.

use std::path::{Path, PathBuf};
use std::process::{Command as StdCommand, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tidings_tests::node::tidings_binary_path;
use tidings_tests::process::Process;
use tidings_tests::sio::SioClientBuilder;
use tidings_tests::{ClientScript, RawHttpClient, create_tmpfs_dir, port};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

/// Timeout for browser scripts, generous because the machine may be busy.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

/// A `tidings demo` process running in a temporary directory.
struct RunningDemo {
    process: Process,
    temp_dir: TempDir,
    /// Port of the demo page. The API listens on the next one.
    page_port: u16,
}

impl RunningDemo {
    async fn start() -> RunningDemo {
        RunningDemo::start_from_binary(&tidings_binary_path()).await
    }

    /// Starts the demo from the binary at `program`.
    async fn start_from_binary(program: &Path) -> RunningDemo {
        let temp_dir = create_tmpfs_dir("tidings-demo-");
        let page_port = find_free_port_pair();
        let process = spawn_demo_process(program, &temp_dir, page_port);
        let mut demo = RunningDemo {
            process,
            temp_dir,
            page_port,
        };
        assert_eq!(demo.wait_for_public_port().await, page_port);
        demo
    }

    async fn restart(&mut self) {
        assert!(
            self.process.terminate_and_wait().await.success(),
            "{}",
            self.process.log()
        );
        self.process = spawn_demo_process(&tidings_binary_path(), &self.temp_dir, self.page_port);
        assert_eq!(self.wait_for_public_port().await, self.page_port);
    }

    /// Kills the trader through its pid file, as the demo instructs users to.
    fn kill_trader(&self) {
        let path = self.temp_dir.path().join("tidings-demo/trader/pid");
        let pid = std::fs::read_to_string(path).expect("read trader pid file");
        let pid = Pid::from_raw(pid.parse().expect("a number")).expect("valid pid");
        kill_process(pid, Signal::KILL).expect("process is running");
    }

    async fn wait_for_public_port(&mut self) -> u16 {
        let path = self.temp_dir.path().join("tidings-demo/listening.json");
        self.process
            .wait_for_log_match("listening.json", Duration::from_secs(30), |log| {
                // The welcome text is printed after the file is written.
                log.find("Ctrl-C stops the demo")?;
                let file: Value = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
                file["public"].as_str()?.rsplit_once(':')?.1.parse().ok()
            })
            .await
    }
}

fn spawn_demo_process(program: &Path, home: &TempDir, port: u16) -> Process {
    let _ = std::fs::remove_file(home.path().join("tidings-demo/listening.json"));
    let mut command = StdCommand::new(program);
    command.args(["demo", "--port", &port.to_string()]);
    command.env("TMPDIR", home.path()).current_dir(home.path());
    // Skip spreading disconnects over several seconds, since there is only one client.
    command.env("TIDINGS_DRAIN__SPREAD", "0s");
    Process::spawn_node("tidings demo", command, &home.path().join("log"))
}

/// Reserves two adjacent ports, and returns the first.
fn find_free_port_pair() -> u16 {
    loop {
        let (first, second) = (port::find_free_port(), port::find_free_port());
        if second == first + 1 {
            return first;
        }
    }
}

fn tests_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

#[tokio::test]
async fn demo_runs_without_trader_binary() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let program = dir.path().join("tidings");
    // Copy in a child process. If this process had the file open for writing, a fork in another
    // test could inherit the descriptor, and running the copy would fail with ETXTBSY.
    let mut copy = Command::new("cp");
    let copied = copy.arg(tidings_binary_path()).arg(&program).status().await;
    assert!(copied.expect("run cp").success());
    let demo = RunningDemo::start_from_binary(&program).await;
    let log = demo.process.log();
    assert!(log.contains("cargo build -p tidings-trader"), "{log}");
    let listening =
        std::fs::read_to_string(demo.temp_dir.path().join("tidings-demo/listening.json"));
    assert!(!listening.expect("read listening.json").contains("0.0.0.0"));
    let address = format!("127.0.0.1:{}", demo.page_port);
    let login = br#"{"username": "alice", "password": "alice-demo"}"#;
    let headers = [("Content-Type", "application/json")];
    let login =
        RawHttpClient::request_on_new_connection(&address, "POST", "/auth/login", &headers, login)
            .await;
    let client = SioClientBuilder::new(&address)
        .auth(login.json())
        .connect()
        .await;
    let mut client = client.expect("connect");
    // The page treats this error as "no trader".
    let ack = client.emit_and_await_reply("order:list", Value::Null).await;
    assert_eq!(ack["error"]["code"], "unknown_event", "{ack}");
}

#[tokio::test]
async fn demo_page_survives_restart() {
    tidings_tests::reserve_cores(2);
    let mut demo = RunningDemo::start().await;
    let log = demo.process.log();
    assert!(
        log.contains("alice") && log.contains("alice-demo"),
        "the demo did not print its login:\n{log}"
    );
    let screenshots = tests_dir().join("../target/screenshots");
    let screenshots = screenshots.to_str().expect("UTF-8 path");
    let url = format!("http://127.0.0.1:{}/", demo.page_port);
    let mut child = Command::new("node")
        .arg(Path::new("browser/demo.mjs"))
        .args([url.as_str(), "alice-demo", screenshots])
        .current_dir(tests_dir())
        .env("TMPDIR", demo.temp_dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("node can be started");
    let mut input = child.stdin.take().expect("stdio is piped");
    let mut lines = BufReader::new(child.stdout.take().expect("stdio is piped")).lines();
    let mut output = String::new();
    let watching = async {
        while let Ok(Some(line)) = lines.next_line().await {
            output.push_str(&line);
            output.push('\n');
            match line.as_str() {
                "RESTART-NOW" => demo.restart().await,
                "KILL-NOW" => demo.kill_trader(),
                _ => continue,
            }
            input
                .write_all(b"done\n")
                .await
                .expect("write to browser script");
        }
        child.wait().await.expect("wait for child process")
    };
    let status = timeout(BROWSER_TIMEOUT, watching).await;
    assert!(
        matches!(status, Ok(status) if status.success()),
        "{status:?}:\n{output}"
    );
    // The page recovered the missed events instead of merely reloading its state.
    assert!(output.contains("came back: recovered"), "{output}");
}

#[tokio::test]
async fn demo_client_conforms_to_protocol() {
    ClientScript::javascript("browser/client.mjs")
        .run_timeout(BROWSER_TIMEOUT)
        .run()
        .await;
}
