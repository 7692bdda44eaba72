//! Runs the README's commands verbatim, in a private network namespace so that they can use the
//! documented ports.
//!
//! A command block has `run=NAME` after its language. `cargo` and `npm` are stubbed to reuse the
//! binaries and packages that are already there.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tidings_tests::{mongod, node, trader};

use super::docs::{block, blocks, root};

/// Names of the README's command blocks. All are run except `gate`, which runs this test suite.
const TESTED_BLOCKS: [&str; 7] = [
    "client", "demo", "emit", "gate", "node", "session", "settings",
];

/// Placeholder for the session id in the README.
const SESSION_ID_PLACEHOLDER: &str = "m4VbAKZW…";

/// Stub for `cargo` that uses the prebuilt binaries.
const CARGO_STUB: &str = r#"
case "$*" in
    "install --locked --path daemon") ;;
    "build --release -p tidings-trader") mkdir -p target/release && ln -s "$TRADER" target/release ;;
    "run --release -- "*) shift 3 && exec "$TIDINGS" "$@" ;;
    *) echo "cargo $*: not known here" >&2 && exit 99 ;;
esac
"#;

/// Stub for `npm` that links the installed packages. `tests/package` checks the real packaging.
const NPM_STUB: &str = r#"
case "$*" in
    "init --yes") echo '{}' >package.json ;;
    "install socket.io-client" | "install express") ln -s "$PACKAGES" node_modules ;;
    "pack ../tidings/packaging/socket.io") touch tidings-socket.io-0.1.0.tgz ;;
    "install express@4 ./tidings-socket.io-0.1.0.tgz")
        mkdir node_modules
        ln -s "$PACKAGES/express" "$MADE/@tidings" node_modules
        ;;
    *) echo "npm $*: not known here" >&2 && exit 99 ;;
esac
"#;

/// Shell options and helper functions prepended to every script.
const PRELUDE: &str = r#"
set -euo pipefail
ip link set lo up
within() { timeout 60 bash -c "until $1; do sleep 0.05; done" || { echo "never: $1" >&2; exit 1; }; }
answers() { within "curl -sf -o /dev/null http://127.0.0.1:$1"; }
ends() { pkill -TERM -P "$1"; wait "$1"; }
"#;

#[test]
fn every_command_is_run() {
    let shell = blocks()
        .into_iter()
        .filter(|block| block.page == "README.md" && block.language() == "sh");
    let named: Vec<_> = shell.map(|block| block.attribute("run")).collect();
    let run = TESTED_BLOCKS.iter().map(|name| Some((*name).to_owned()));
    let named: BTreeSet<_> = named.into_iter().collect();
    assert_eq!(named, run.collect::<BTreeSet<_>>());
    let gate = commands("gate");
    let program = gate.split_whitespace().next().expect("a command");
    let metadata = fs::metadata(root().join(program)).expect("file exists");
    assert!(metadata.permissions().mode() & 0o111 != 0);
}

#[test]
fn demo_prints_url_and_users() {
    let demo = commands("demo");
    let output = Sandbox::new().run(&format!(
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
    let sandbox = Sandbox::new();
    sandbox.write("client.mjs", &block("test", "quick-start").text);
    let (node, serve) = split_last_line(&commands("node"));
    let output = sandbox.run(&format!(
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
        {{ {client}
        }} >printed &
        client=$!
        within "grep -q joined printed"
        {emit}
        within "grep -q executed printed"
        ends $client || true
        ends $node
        echo
        cat printed
        "#,
        session = commands("session"),
        client = commands("client").replace(SESSION_ID_PLACEHOLDER, "$SHOWN"),
        emit = commands("emit"),
    ));
    let expected = block("prints", "quick-start").text;
    assert!(output.ends_with(&expected), "{output}\nnot\n{expected}");
}

#[test]
fn settings_commands_work() {
    let (commands, serve) = split_last_line(&commands("settings"));
    let sandbox = Sandbox::new();
    sandbox.run(&format!(
        r#"
        export TIDINGS_NODE__DATA_DIR=./data
        {commands}
        {{ {serve}
        }} >log 2>&1 &
        answers 8080/health
        ends $!
        "#
    ));
    let settings = sandbox.read("tidings.toml");
    assert!(settings.contains("[limits]"), "{settings}");
}

#[test]
fn cluster_settings_are_valid_config() {
    let sandbox = Sandbox::new();
    let settings = block("test", "quick-start-cluster").text;
    sandbox.write("tidings.toml", &settings.replace("/etc/tidings/", "./"));
    let output =
        sandbox.run("tidings cluster key cluster.key\ntidings check --config tidings.toml");
    assert!(output.contains("gw-1"), "{output}");
}

/// Returns the text of the block marked `run=NAME`.
fn commands(name: &str) -> String {
    block("run", name).text
}

/// Splits a block into its setup commands and its last, long-running command.
fn split_last_line(commands: &str) -> (String, String) {
    let (before, last) = commands.trim_end().rsplit_once('\n').expect("several");
    (before.to_owned(), last.to_owned())
}

/// A temporary home directory for running documented commands in isolated namespaces.
pub(super) struct Sandbox(TempDir);

impl Sandbox {
    pub(super) fn new() -> Sandbox {
        let sandbox = Sandbox(tempfile::tempdir().expect("create temp dir"));
        fs::create_dir(sandbox.path().join("bin")).expect("write to temp dir");
        sandbox.install_stub("cargo", CARGO_STUB);
        sandbox.install_stub("npm", NPM_STUB);
        for program in [node::binary(), trader::binary()] {
            let name = program.file_name().expect("binary has a file name");
            symlink(&program, sandbox.path().join("bin").join(name)).expect("write to temp dir");
        }
        sandbox
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path().join(name), text).expect("write to temp dir");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
    }

    fn install_stub(&self, name: &str, script: &str) {
        let name = format!("bin/{name}");
        self.write(&name, &format!("#!/bin/bash\nset -e\n{script}"));
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path().join(name), executable).expect("set permissions");
    }

    /// Runs `script`, asserts that it succeeds and returns its stdout. Processes that it started
    /// are killed when it exits.
    pub(super) fn run(&self, script: &str) -> String {
        let path = std::env::var("PATH").expect("PATH is set");
        let output = Command::new("unshare")
            .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(["bash", "-c", &format!("{PRELUDE}{script}")])
            .current_dir(self.path())
            .env("PATH", format!("{}/bin:{path}", self.path().display()))
            .env("HOME", self.path())
            .env("TMPDIR", self.path())
            .env("TIDINGS", node::binary())
            .env("TRADER", trader::binary())
            .env("MONGOD", mongod::binary())
            .env("PACKAGES", root().join("tests/node_modules"))
            .env("MADE", root().join("target/npm/node_modules"))
            .stdin(Stdio::null())
            .output()
            .expect("unshare can be run");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let log = fs::read_to_string(self.path().join("log")).unwrap_or_default();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{}\n{printed}\n{errors}\n--- log ---\n{log}",
            output.status
        );
        printed
    }
}
