//! Runs the README's commands verbatim, in a private network namespace so that they can use the
//! documented ports.
//!
//! A command block has `run=NAME` after its language. `cargo` and `npm` are stubbed to reuse the
//! binaries and packages that are already there. The container commands are not run.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tidings_tests::{mongod, node, trader};

use super::docs::{find_code_block_or_panic, read_code_blocks, repo_root};

/// Names of the README's command blocks. All are run except `gate`, which `tests/run` runs.
const COMMAND_BLOCK_NAMES: [&str; 7] = [
    "client", "demo", "emit", "gate", "node", "session", "stream",
];

/// Placeholder for the session id in the README.
const SESSION_ID_PLACEHOLDER: &str = "m4VbAKZW…";

/// Stub for `cargo` that uses the prebuilt binaries.
const CARGO_STUB: &str = r#"
case "$*" in
    "install --locked --debug --path daemon") ;;
    "build --release -p tidings-trader") mkdir -p target/release && ln -s "$TRADER" target/release ;;
    "run -- "*) shift 2 && exec "$TIDINGS" "$@" ;;
    *) echo "cargo $*: not known here" >&2 && exit 99 ;;
esac
"#;

/// Stub for `npm` that links the installed packages. `tests/scripts/package` checks the real packaging.
const NPM_STUB: &str = r#"
case "$*" in
    "init --yes") echo '{}' >package.json ;;
    "install socket.io-client") ln -s "$PACKAGES" node_modules ;;
    "install socket.io-client jsonwebtoken") ln -s "$PACKAGES" node_modules ;;
    "pack ../tidings/packaging/emitter") touch tidings-emitter-0.6.0.tgz ;;
    "install express "*"./tidings-emitter-0.6.0.tgz")
        mkdir node_modules
        ln -s "$PACKAGES/express" "$PACKAGES/jsonwebtoken" "$PACKAGES/socket.io-client" node_modules
        ln -s "$MADE/@tidings" node_modules
        ;;
    "pack ../tidings/packaging/socket.io") touch tidings-socket.io-0.6.0.tgz ;;
    "install express@4 ./tidings-socket.io-0.6.0.tgz")
        mkdir node_modules
        ln -s "$PACKAGES/express" "$MADE/@tidings" node_modules
        ;;
    *) echo "npm $*: not known here" >&2 && exit 99 ;;
esac
"#;

/// Shell options and helper functions prepended to every script.
const SHELL_PRELUDE: &str = r#"
set -euo pipefail
ip link set lo up
within() { timeout 60 bash -c "until $1; do sleep 0.05; done" || { echo "never: $1" >&2; exit 1; }; }
answers() { within "curl -sf -o /dev/null http://127.0.0.1:$1"; }
ends() { pkill -TERM -P "$1"; wait "$1"; }
"#;

#[test]
fn every_readme_shell_block_is_covered() {
    let shell = read_code_blocks()
        .into_iter()
        .filter(|block| block.page_path == "README.md" && block.language() == "sh")
        .filter(|block| block.attribute_value("needs").as_deref() != Some("podman"));
    let named: Vec<_> = shell.map(|block| block.attribute_value("run")).collect();
    let run = COMMAND_BLOCK_NAMES
        .iter()
        .map(|name| Some((*name).to_owned()));
    let named: BTreeSet<_> = named.into_iter().collect();
    assert_eq!(named, run.collect::<BTreeSet<_>>());
    let gate = read_command_block("gate");
    let command = gate.split('#').next().expect("a command").trim();
    let parts = fs::read_to_string(repo_root().join("tests/scripts/gate.sh")).expect("file exists");
    // That script runs `cargo test` past its first failure.
    let wrapped = command.replace("cargo test", "tests/scripts/cargo-test");
    assert!(parts.contains(&wrapped), "tests/run does not run {command}");
}

#[test]
fn demo_prints_url_and_users() {
    let demo = read_command_block("demo");
    let output = ShellSandbox::new().run_script(&format!(
        r#"
        {{ {demo}
        }} >said 2>&1 &
        answers 8080/
        within "grep -q Ctrl-C said"
        ends $! || true
        cat said
        "#
    ));
    assert!(output.contains("http://127.0.0.1:8080/"), "{output}");
    assert!(output.contains("alice   alice-demo"), "{output}");
}

#[test]
fn quick_start_prints_documented_output() {
    let sandbox = ShellSandbox::new();
    sandbox.write_file(
        "client.mjs",
        &find_code_block_or_panic("test", "quick-start").text,
    );
    sandbox.write_file(
        "tidings.toml",
        &find_code_block_or_panic("test", "quick-start-settings").text,
    );
    let (node, serve) = split_last_line(&read_command_block("node"));
    let (login, stream) = split_last_line(&read_command_block("stream"));
    let output = sandbox.run_script(&format!(
        r#"
        export TIDINGS_NODE__DATA_DIR=./data
        {node}
        {{ {serve}
        }} >log 2>&1 &
        node=$!
        answers 8080/health
        {{ {session}
        }} >session
        SHOWN=$(grep -o '"sessionID":"[^"]*' session | cut -d '"' -f 4)
        {login}
        {{ {stream}
        }} >streamed &
        stream=$!
        within "grep -q joined streamed"
        {emit}
        within "grep -q shipped streamed"
        ends $stream || true
        {{ {client}
        }} >printed &
        client=$!
        within "grep -q joined printed"
        {emit}
        within "grep -q shipped printed"
        ends $client || true
        ends $node
        echo
        cat printed
        "#,
        session = read_command_block("session"),
        client = read_command_block("client"),
        login = login.replace(SESSION_ID_PLACEHOLDER, "$SHOWN"),
        emit = read_command_block("emit"),
    ));
    let expected = find_code_block_or_panic("prints", "quick-start").text;
    assert!(output.ends_with(&expected), "{output}\nnot\n{expected}");
    let streamed = sandbox.read_file("streamed");
    let event = find_code_block_or_panic("shows", "stream").text;
    assert!(streamed.contains(&event), "{streamed}\nlacks\n{event}");
}

/// Returns the text of the block marked `run=NAME`.
fn read_command_block(name: &str) -> String {
    find_code_block_or_panic("run", name).text
}

/// Splits a block into its setup commands and its last, long-running command.
fn split_last_line(commands: &str) -> (String, String) {
    let (before, last) = commands.trim_end().rsplit_once('\n').expect("several");
    (before.to_owned(), last.to_owned())
}

/// A temporary home directory for running documented commands in isolated namespaces.
pub(super) struct ShellSandbox(TempDir);

impl ShellSandbox {
    pub(super) fn new() -> ShellSandbox {
        tidings_tests::reserve_nodes(3);
        let sandbox = ShellSandbox(tempfile::tempdir().expect("create temp dir"));
        fs::create_dir(sandbox.home_path().join("bin")).expect("write to temp dir");
        sandbox.install_stub("cargo", CARGO_STUB);
        sandbox.install_stub("npm", NPM_STUB);
        for program in [node::tidings_binary_path(), trader::trader_binary_path()] {
            let name = program.file_name().expect("binary has a file name");
            symlink(&program, sandbox.home_path().join("bin").join(name))
                .expect("write to temp dir");
        }
        sandbox
    }

    pub(super) fn home_path(&self) -> &Path {
        self.0.path()
    }

    fn write_file(&self, name: &str, text: &str) {
        fs::write(self.home_path().join(name), text).expect("write to temp dir");
    }

    fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.home_path().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
    }

    fn install_stub(&self, name: &str, script: &str) {
        let name = format!("bin/{name}");
        self.write_file(&name, &format!("#!/bin/bash\nset -e\n{script}"));
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.home_path().join(name), executable).expect("set permissions");
    }

    /// Runs `script`, asserts that it succeeds and returns its stdout. Processes that it started
    /// are killed when it exits.
    pub(super) fn run_script(&self, script: &str) -> String {
        let path = std::env::var("PATH").expect("PATH is set");
        let output = Command::new("unshare")
            .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(["bash", "-c", &format!("{SHELL_PRELUDE}{script}")])
            .current_dir(self.home_path())
            .env("PATH", format!("{}/bin:{path}", self.home_path().display()))
            .env("HOME", self.home_path())
            .env("TMPDIR", self.home_path())
            .env("TIDINGS", node::tidings_binary_path())
            .env("TRADER", trader::trader_binary_path())
            .env("MONGOD", mongod::mongod_binary_path())
            .env("PACKAGES", repo_root().join("tests/node_modules"))
            .env("MADE", repo_root().join("target/npm/node_modules"))
            .stdin(Stdio::null())
            .output()
            .expect("unshare can be run");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let log = fs::read_to_string(self.home_path().join("log")).unwrap_or_default();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{}\n{printed}\n{errors}\n--- log ---\n{log}",
            output.status
        );
        printed
    }
}
