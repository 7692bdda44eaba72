//! End-to-end tests of the command line: output and exit codes.

#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test, as intended"
)]

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tidings_harness::programs::tidings_binary_path;
use tidings_storage::{Session, Store, StoreConfig};

/// Runs `tidings` with an empty environment.
fn run_tidings(arguments: &[&str], input: &str) -> Output {
    run_tidings_with_env(arguments, input, &[])
}

fn run_tidings_with_env(arguments: &[&str], input: &str, env: &[(&str, &str)]) -> Output {
    let mut child = Command::new(tidings_binary_path())
        .args(arguments)
        .env_clear()
        .envs(env.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The program exits without reading if its arguments are invalid.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

fn exit_code(output: &Output) -> i32 {
    output.status.code().expect("the program was not killed")
}

fn stdout_text(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap()
}

fn stderr_text(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).unwrap()
}

/// Runs a command that must succeed and returns its standard output.
fn run_expecting_success(arguments: &[&str], input: &str) -> String {
    let output = run_tidings(arguments, input);
    assert_eq!(
        exit_code(&output),
        0,
        "{arguments:?}: {}",
        stderr_text(&output)
    );
    stdout_text(&output).to_owned()
}

fn write_file(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn prints_help_and_version() {
    let help = run_expecting_success(&["--help"], "");
    for part in [
        "Getting started",
        "tidings demo",
        "tidings check --config",
        "Exit codes",
    ] {
        assert!(help.contains(part), "{help}");
    }
    let scopes = run_expecting_success(&["key", "create", "--help"], "");
    for scope in ["emit", "read", "admin", "backend"] {
        assert!(scopes.contains(&format!("- {scope}:")), "{scopes}");
    }
    let first_line = format!("tidings {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(run_expecting_success(&["-V"], ""), first_line);
    let long = run_expecting_success(&["--version"], "");
    let rest = long.strip_prefix(&first_line).expect(&long);
    assert!(rest.is_empty() || rest.starts_with("commit "), "{long}");
}

#[test]
fn wrong_usage_exits_64() {
    for arguments in [
        &[][..],
        &["sevre"],
        &["serve", "--confg", "x"],
        &["user", "add"],
        &["key", "create", "shop"],
        &["key", "create", "shop", "--scope", "everything"],
        &["demo", "--port", "65536"],
        &["session", "create", "alice", "--ttl", "soon"],
    ] {
        let output = run_tidings(arguments, "");
        assert_eq!(exit_code(&output), 64, "{arguments:?}");
        assert!(stdout_text(&output).is_empty() && stderr_text(&output).contains("error:"));
    }
}

#[test]
fn invalid_config_exits_64_and_lists_all_problems() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_file(
        dir.path(),
        "tidings.toml",
        "[listen]\npubic = \"0.0.0.0:1\"\n[auth]\nsecrets = [\"hunter2\"]\n",
    );
    for command in ["serve", "check"] {
        let output = run_tidings_with_env(
            &[command, "--config", &file],
            "",
            &[("TIDINGS_ENGINE__PING_TIMEOUT", "0s")],
        );
        assert_eq!(exit_code(&output), 64);
        let message = stderr_text(&output);
        assert!(message.starts_with("tidings: 3 problems in the configuration:\n"));
        for part in [
            "listen.pubic: unknown; did you mean public?",
            "auth.secrets = ***",
            "ping_timeout",
        ] {
            assert!(message.contains(part), "{message}");
        }
        assert!(!message.contains("hunter2"));
    }
    let missing = run_tidings(&["serve", "--config", "/nowhere.toml"], "");
    assert_eq!(exit_code(&missing), 64);
    assert!(stderr_text(&missing).contains("/nowhere.toml"));
}

#[test]
fn check_command_prints_summary_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_file(
        dir.path(),
        "tidings.toml",
        "[node]\nname = \"n1\"\n[auth]\nsecrets = [\"not to be seen by anyone\"]\n\
         [http]\norigins = [\"*\"]\n[channels.news]\nrooms = [\"news:{topic}\"]\nopen = true\n",
    );
    let env = [
        ("TIDINGS_CONFIG", file.as_str()),
        ("TIDINGS_API_KEY", "nor this key of all scopes"),
    ];
    let output = run_tidings_with_env(&["check"], "", &env);
    assert_eq!(exit_code(&output), 0);
    let text = stdout_text(&output);
    for part in [
        "node         n1,",
        "http://[::]:8080/socket.io/",
        "subscribe:news {topic}",
        "joins news:{topic}: recoverable",
        "WARNING      http.origins",
        "***",
    ] {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
    assert!(!text.contains("seen by anyone") && !text.contains("nor this key"));
}

#[test]
fn printed_config_matches_packaged_config_file() {
    let packaged = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/tidings.toml");
    assert_eq!(
        run_expecting_success(&["config"], ""),
        std::fs::read_to_string(packaged).unwrap()
    );
    let dir = tempfile::tempdir().unwrap();
    let file = write_file(
        dir.path(),
        "tidings.toml",
        &run_expecting_success(&["config"], ""),
    );
    assert_eq!(
        run_expecting_success(&["check", "--config", &file], ""),
        run_expecting_success(&["check"], "")
    );
}

#[test]
fn broken_pipe_is_not_an_error() {
    let mut child = Command::new(tidings_binary_path())
        .arg("config")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

/// Runs account commands that must behave the same with and without a running daemon.
fn exercise_account_commands(data_dir: &str) {
    let run = |line: &str, input: &str| {
        let words = line.split(' ').map(|word| word.replace('+', " "));
        let words: Vec<String> = words.collect();
        let words = words.iter().map(String::as_str);
        let words: Vec<&str> = words.chain(["--data-dir", data_dir]).collect();
        run_tidings(&words, input)
    };
    let run_ok = |line: &str, input: &str| {
        let output = run(line, input);
        assert_eq!(exit_code(&output), 0, "{line}: {}", stderr_text(&output));
        stdout_text(&output).to_owned()
    };
    let assert_fails = |line: &str, input: &str, expected_error: &str| {
        let output = run(line, input);
        assert_eq!(
            (exit_code(&output), stderr_text(&output)),
            (1, expected_error),
            "{line}"
        );
    };
    let json = |line: &str| -> Value { serde_json::from_str(&run_ok(line, "")).unwrap() };

    let add = "user add alice --password-stdin";
    assert_eq!(run_ok(add, "a long password\n"), "added alice\n");
    let expected_error = "tidings: user already exists\n";
    assert_fails(add, "another password\n", expected_error);
    let list = run_ok("user list", "");
    assert!(list.starts_with("NAME   CREATED\nalice  20"), "{list}");

    let created = json("session create alice --ttl 8h --json");
    let session = created["sessionID"].as_str().unwrap();
    assert_eq!(created["userId"], "alice");
    assert!(run_ok("session list --user alice", "").contains(session));
    assert!(run_ok("session list", "").contains(session));
    let revoke = format!("session revoke {session}");
    assert_eq!(run_ok(&revoke, ""), "revoked the session\n");
    assert_fails(&revoke, "", "tidings: there is no such session\n");

    run_ok("session create alice", "");
    let passwd = "user passwd alice --password-stdin";
    let changed = run_ok(passwd, "a better password");
    assert_eq!(changed, "changed the password of alice; 1 session ended\n");
    assert_fails(passwd, "\n", "tidings: no password was given\n");
    let removed = run_ok("user remove alice", "");
    assert_eq!(removed, "removed alice; 0 sessions ended\n");

    let key = run_ok("key create my+shop --scope emit,read", "");
    let id = key.split_whitespace().nth(1).unwrap();
    let list = run_ok("key list", "");
    assert!(list.contains(id), "{list}");
    assert!(list.contains("my shop  emit,read"), "{list}");
    assert_eq!(run_ok(&format!("key revoke {id}"), ""), "revoked the key\n");
    assert_eq!(json("key list --json"), serde_json::json!({"keys": []}));
}

#[test]
fn account_commands_work_without_daemon() {
    let dir = tempfile::tempdir().unwrap();
    exercise_account_commands(dir.path().to_str().unwrap());
}

#[test]
fn account_commands_work_with_running_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let _daemon = RunningDaemon::start(dir.path());
    exercise_account_commands(dir.path().to_str().unwrap());
}

#[test]
fn many_sessions_are_listed_in_full() {
    let dir = tempfile::tempdir().unwrap();
    create_sessions(dir.path(), 1_001);
    let _daemon = RunningDaemon::start(dir.path());
    let data_dir = dir.path().to_str().unwrap();
    let list = run_expecting_success(&["session", "list", "--data-dir", data_dir], "");
    assert_eq!(list.lines().count(), 1 + 1_001);
}

#[test]
fn unreachable_node_exits_69() {
    let dir = tempfile::tempdir().unwrap();
    let nowhere = dir.path().join("none");
    let data_dir = nowhere.to_str().unwrap();
    let output = run_tidings(&["user", "list", "--data-dir", data_dir], "");
    assert_eq!(exit_code(&output), 69);
    assert!(stderr_text(&output).contains("no daemon is running and the data directory"));
    assert!(
        !nowhere.exists(),
        "a wrong path must not become an empty node"
    );

    // Simulate a daemon that accepts the connection and then dies.
    let socket = dir.path().join("tidings.sock");
    let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let dies = std::thread::spawn(move || drop(listener.accept().unwrap()));
    let data_dir = dir.path().to_str().unwrap();
    let output = run_tidings(&["user", "list", "--data-dir", data_dir], "");
    dies.join().unwrap();
    assert_eq!(exit_code(&output), 69);
    assert!(
        stderr_text(&output).contains("did not answer"),
        "{}",
        stderr_text(&output)
    );
}

#[test]
fn password_requires_terminal_or_stdin_flag() {
    let output = run_tidings(&["user", "add", "alice"], "a long password\n");
    assert_eq!(exit_code(&output), 64);
    assert!(stderr_text(&output).contains("--password-stdin"));
}

#[tokio::main]
async fn create_sessions(data_dir: &Path, count: usize) {
    let (store, _) = Store::open(StoreConfig::new(data_dir.join("store"))).unwrap();
    for number in 0..count {
        let session = Session {
            claims: None,
            id: format!("session{number}"),
            user: format!("user{number}"),
            created_ms: 0,
            expires_ms: 4_000_000_000_000,
        };
        store.put_session(session).await.unwrap();
    }
    store.close().await.unwrap();
}

/// A running node, killed on drop.
struct RunningDaemon(Child);

impl RunningDaemon {
    fn start(data_dir: &Path) -> Self {
        let mut serve = Command::new(tidings_binary_path());
        serve.arg("serve").env_clear().stderr(Stdio::null());
        serve.env("TIDINGS_NODE__DATA_DIR", data_dir);
        for listener in ["PUBLIC", "PRIVATE"] {
            serve.env(format!("TIDINGS_LISTEN__{listener}"), "127.0.0.1:0");
        }
        let daemon = Self(serve.spawn().unwrap());
        let started_at = Instant::now();
        while UnixStream::connect(data_dir.join("tidings.sock")).is_err() {
            assert!(
                started_at.elapsed() < Duration::from_secs(60),
                "the daemon did not start"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        daemon
    }
}

impl Drop for RunningDaemon {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}
