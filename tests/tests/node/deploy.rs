//! Tests for the `packaging/deploy` script, with stubs for `tidings`, `systemctl` and
//! `systemd-run`. The system tests run it against the real programs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

const VALID_ENV: &str = "TIDINGS_API_KEY=0123456789abcdef\nSESSION_SECRET='fedcba 9876543210'\n";

/// A temporary directory that holds the stub programs and files for one deployment.
struct FakeHost {
    home: TempDir,
}

/// Stub for `systemd-run`. Loads the environment file and passes on credentials from `credstore`.
const SYSTEMD_RUN_STUB: &str = r#"#!/usr/bin/env bash
echo "systemd-run ${*//$'\n'/ }" >>"$CALLS"
home=$(dirname "$CALLS")
export CREDENTIALS_DIRECTORY="$home/credentials"
mkdir -p "$CREDENTIALS_DIRECTORY"
while :; do
    value=${1#--*=*=}
    case $1 in
        --property=EnvironmentFile=*) file=${value#-} ;;
        --property=LoadCredential=*)
            cp "$home/credstore/${value#*:}" "$CREDENTIALS_DIRECTORY/${value%%:*}" 2>/dev/null ;;
        --setenv=*) export "${1#--setenv=}" ;;
        --*) ;;
        *) break ;;
    esac
    shift
done
set -a
[ ! -f "$file" ] || . "$file"
exec "${@//\$\$/\$}"
"#;

/// Stub that records each call, and fails if the call is listed in the `fails` file.
const RECORDING_STUB: &str = r#"#!/bin/sh
echo "$(basename $0) $*" >>"$CALLS"
if grep -qxF "$(basename $0) $1" "$FAILS"; then echo broken; exit 1; fi
"#;

/// Suffix for `RECORDING_STUB` that makes `systemctl` report the unit state in the `state` file.
const SYSTEMCTL_STUB: &str = r#"
case $1 in
    show) cat "$(dirname "$CALLS")/state" ;;
    cat) cat "$UNIT" ;;
esac
"#;

impl FakeHost {
    /// Creates a host with a healthy node and an existing environment file.
    fn new() -> FakeHost {
        let host = FakeHost {
            home: tempfile::tempdir().expect("create temp dir"),
        };
        for dir in ["bin", "data/store", "backups", "credstore"] {
            fs::create_dir_all(host.path(dir)).expect("create dir");
        }
        host.write_file("config", "");
        host.write_file("environment", "BEFORE=1\n");
        host.write_file("calls", "");
        host.write_file("fails", "");
        host.write_file("state", "active\n");
        host.install_stub("tidings", RECORDING_STUB);
        host.install_stub("systemctl", &format!("{RECORDING_STUB}{SYSTEMCTL_STUB}"));
        host.install_stub("systemd-run", SYSTEMD_RUN_STUB);
        host
    }

    /// Makes the restart with the new environment send `signal` to the script's process group, as a
    /// terminal would.
    fn signal_on_restart(&self, signal: &str) {
        let once = format!(
            "case $1 in restart) grep -q BEFORE \"$(dirname \"$CALLS\")/environment\" \
             || kill -{signal} 0 ;; esac\n"
        );
        self.install_stub(
            "systemctl",
            &format!("{RECORDING_STUB}{SYSTEMCTL_STUB}{once}"),
        );
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write_file(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("write file");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn install_stub(&self, name: &str, text: &str) {
        let path = format!("bin/{name}");
        self.write_file(&path, text);
        let mode = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(&path), mode).expect("set permissions");
    }

    /// Deploys `env_file` while the calls in `fails` fail. Returns the exit code and output.
    fn deploy(&self, env_file: &str, fails: &[&str]) -> (i32, String) {
        self.write_file("new", env_file);
        self.write_file("fails", &(fails.join("\n") + "\n"));
        // Reset signal dispositions: the test runner may ignore signals, and a shell inherits that.
        let mut script = Command::new("env");
        script.arg("--default-signal");
        script.arg(root().join("packaging/deploy"));
        self.run(script)
    }

    /// Runs the deploy script. Returns its exit code (-1 if a signal killed it) and output.
    fn run(&self, mut script: Command) -> (i32, String) {
        for (option, name) in [
            ("--env-file", "new"),
            ("--config", "config"),
            ("--environment", "environment"),
            ("--backups", "backups"),
            ("--data-dir", "data"),
        ] {
            script.arg(option).arg(self.path(name));
        }
        let path = std::env::var("PATH").expect("PATH is set");
        let output = script
            .arg("--required")
            .arg(root().join("packaging/environment.example"))
            .args(["--timeout", "1"])
            .env("PATH", format!("{}:{path}", self.path("bin").display()))
            .env("CALLS", self.path("calls"))
            .env("FAILS", self.path("fails"))
            .env("UNIT", root().join("systemd/tidings.service"))
            .process_group(0)
            .output()
            .expect("run deploy script");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let code = output.status.code().unwrap_or(-1);
        (code, printed + &String::from_utf8_lossy(&output.stderr))
    }

    /// Returns the recorded calls as program and first argument, omitting queries and wrappers.
    fn calls(&self) -> Vec<String> {
        let brief = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
        let calls = self.read("calls");
        let calls = calls.lines().map(brief);
        let is_mutating = |call: &String| {
            let ignored = ["systemctl show", "systemctl cat", "systemctl reset-failed"];
            !ignored.contains(&call.as_str()) && !call.starts_with("systemd-run ")
        };
        calls.filter(is_mutating).collect()
    }

    /// Asserts that the original environment file is in place and no temporary files remain.
    fn assert_unchanged(&self) {
        assert_eq!(self.read("environment"), "BEFORE=1\n");
        assert!(!self.path("environment.before").exists());
        assert!(!self.path("environment.new").exists());
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[test]
fn successful_deploy_runs_all_steps() {
    let host = FakeHost::new();
    let (code, printed) = host.deploy(VALID_ENV, &[]);
    assert_eq!(code, 0, "{printed}");
    assert_eq!(printed.matches('✓').count(), 7, "{printed}");
    assert!(!printed.contains('✗'), "{printed}");
    let calls = [
        "tidings check",
        "tidings backup",
        "tidings migrate",
        "systemctl restart",
        "tidings health",
    ];
    assert_eq!(host.calls(), calls);
    assert_eq!(host.read("environment"), VALID_ENV);
    let mode = fs::metadata(host.path("environment")).expect("file exists");
    assert_eq!(
        mode.permissions().mode() & 0o777,
        0o600,
        "the environment file holds secrets"
    );
    assert!(!host.path("environment.before").exists());
    assert!(!host.path("environment.new").exists());
    // Command lines are world-readable, so they must not contain secrets.
    let calls = host.read("calls");
    assert!(!calls.contains("0123456789abcdef"), "{calls}");
    assert!(!calls.contains("fedcba"), "{calls}");
}

#[test]
fn trader_is_deployed_with_its_own_environment() {
    let host = FakeHost::new();
    host.install_stub("tidings-trader", RECORDING_STUB);
    let deploy = |environment: &str, fails: &str| {
        host.write_file("new", environment);
        host.write_file("fails", fails);
        let mut script = Command::new(root().join("packaging/deploy"));
        script.arg("--trader");
        host.run(script)
    };
    let (code, printed) = deploy("ALPACA_API_KEY=one\n", "");
    assert_eq!((code, printed.matches('✓').count()), (0, 5), "{printed}");
    let calls = [
        "tidings-trader check",
        "systemctl restart",
        "tidings-trader check",
    ];
    assert_eq!(host.calls(), calls);
    let (code, printed) = deploy("ALPACA_API_KEY=two\n", "tidings-trader check\n");
    assert_eq!(code, 1, "{printed}");
    assert_eq!(host.read("environment"), "ALPACA_API_KEY=one\n");
}

#[test]
fn missing_required_variable_aborts_before_any_change() {
    for (env_file, missing) in [
        ("SESSION_SECRET=0123456789abcdef\n", "TIDINGS_API_KEY"),
        (
            "TIDINGS_API_KEY=0123456789abcdef\nSESSION_SECRET=\n",
            "SESSION_SECRET",
        ),
        ("# TIDINGS_API_KEY=x\n", "TIDINGS_API_KEY SESSION_SECRET"),
        ("what is this\n", "line 1"),
    ] {
        let host = FakeHost::new();
        let (code, printed) = host.deploy(env_file, &[]);
        assert_eq!(code, 1, "{printed}");
        assert!(
            printed.contains('✗') && printed.contains(missing),
            "{printed}"
        );
        assert!(printed.contains("nothing was changed"), "{printed}");
        assert!(host.calls().is_empty(), "{:?}", host.calls());
        host.assert_unchanged();
    }
}

#[test]
fn required_variable_is_found_in_large_env_file() {
    let host = FakeHost::new();
    // Larger than a pipe buffer.
    let many = (0..300).map(|n| format!("APP_VARIABLE_{n}={}\n", "x".repeat(400)));
    let many = many.collect::<Vec<_>>().concat();
    let (code, printed) = host.deploy(&(VALID_ENV.to_owned() + &many), &[]);
    assert_eq!(code, 0, "{printed}");
}

#[test]
fn env_file_may_have_multiline_values_and_crlf() {
    let host = FakeHost::new();
    let multiline =
        "# a comment \\\nthat goes on\nA=\"one\ntwo \\\" three\"\nB='four\nfive'\nC=six\\\nseven\n";
    let (code, printed) = host.deploy(&(VALID_ENV.to_owned() + multiline), &["tidings check"]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("✓ "), "env file was not parsed: {printed}");
    let (_, printed) = host.deploy(&VALID_ENV.replace('\n', "\r\n"), &["tidings check"]);
    assert!(printed.contains("✓ "), "env file was not parsed: {printed}");
    let (code, printed) = host.deploy(&(VALID_ENV.to_owned() + "A=\"one\ntwo\n"), &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("line 3"), "{printed}");
}

#[test]
fn systemd_credential_satisfies_required_variable() {
    let host = FakeHost::new();
    for name in ["tidings.auth.api_key", "tidings.auth.secrets"] {
        host.write_file(&format!("credstore/{name}"), "0123456789abcdef\n");
    }
    let (code, printed) = host.deploy("PORT=8080\n", &[]);
    assert_eq!(code, 0, "{printed}");
    assert!(!host.read("calls").contains("0123456789abcdef"));
}

#[test]
fn directory_is_rejected_as_env_file() {
    let host = FakeHost::new();
    fs::create_dir(host.path("new")).expect("create dir");
    let (code, printed) = host.run(Command::new(root().join("packaging/deploy")));
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("is a folder"), "{printed}");
    host.assert_unchanged();
}

#[test]
fn signal_triggers_rollback() {
    for signal in ["HUP", "INT", "TERM"] {
        let host = FakeHost::new();
        host.signal_on_restart(signal);
        let (code, printed) = host.deploy(VALID_ENV, &[]);
        assert_eq!(code, 1, "{signal}: {printed}");
        assert!(
            printed.contains(&format!("✗ interrupted by SIG{signal}"))
                && printed.contains("✓ the node runs as before"),
            "{printed}"
        );
        host.assert_unchanged();
    }
}

#[test]
fn killed_deploy_keeps_its_backup_and_blocks_the_next() {
    for before in ["BEFORE=1\n", ""] {
        let host = FakeHost::new();
        if before.is_empty() {
            fs::remove_file(host.path("environment")).expect("file exists");
        }
        host.signal_on_restart("KILL");
        assert_eq!(host.deploy(VALID_ENV, &[]).0, -1);
        assert_eq!(host.read("environment"), VALID_ENV);
        host.write_file("calls", "");
        let (code, printed) = host.deploy("TIDINGS_API_KEY=another\n", &[]);
        assert_eq!(code, 1, "{printed}");
        assert!(printed.contains("environment.before is there"), "{printed}");
        assert!(host.calls().is_empty(), "{:?}", host.calls());
        assert!(host.path("environment.before").exists());
        assert_eq!(host.read("environment.before"), before);
        assert_eq!(host.read("environment"), VALID_ENV);
    }
}

#[test]
fn concurrent_deploy_is_rejected() {
    let host = FakeHost::new();
    host.write_file("new", VALID_ENV);
    let mut script = Command::new("flock");
    script.arg(host.home.path());
    script.arg(root().join("packaging/deploy"));
    let (code, printed) = host.run(script);
    assert_eq!(code, 75, "{printed}");
    assert!(
        printed.contains("another deployment is under way"),
        "{printed}"
    );
    host.assert_unchanged();
}

#[test]
fn rollback_does_not_stop_activating_node() {
    let host = FakeHost::new();
    host.write_file("state", "activating\n");
    let (_, printed) = host.deploy(VALID_ENV, &["systemctl restart"]);
    assert!(printed.contains("the node runs as before"), "{printed}");
    assert!(!host.calls().contains(&"systemctl stop".to_owned()));
}

#[test]
fn failed_unit_is_reset_before_restart() {
    let host = FakeHost::new();
    host.write_file("state", "failed\n");
    let (code, printed) = host.deploy(VALID_ENV, &[]);
    assert_eq!(code, 0, "{printed}");
    let calls = host.read("calls");
    let position = |call| calls.find(call).unwrap_or_else(|| panic!("no {call}"));
    assert!(position("systemctl reset-failed") < position("systemctl restart"));
}

#[test]
fn environment_is_not_replaced_if_it_cannot_be_backed_up() {
    let host = FakeHost::new();
    host.install_stub("ln", "#!/bin/sh\necho full >&2\nexit 1\n");
    let (code, printed) = host.deploy(VALID_ENV, &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("nothing was changed"), "{printed}");
    host.assert_unchanged();
}

#[test]
fn failed_preflight_step_changes_nothing() {
    for (fails, failure_line) in [
        ("tidings check", "✗ the settings are sound"),
        ("tidings backup", "✗ backup"),
        ("tidings migrate", "✗ migrations"),
    ] {
        let host = FakeHost::new();
        let (code, printed) = host.deploy(VALID_ENV, &[fails]);
        assert_eq!(code, 1, "{printed}");
        assert!(
            printed.contains(failure_line) && printed.contains("broken"),
            "{printed}"
        );
        assert!(!host.calls().contains(&"systemctl restart".to_owned()));
        host.assert_unchanged();
    }
}

#[test]
fn unhealthy_node_is_rolled_back() {
    let host = FakeHost::new();
    // The health check passes only with the old environment.
    host.install_stub(
        "tidings",
        "#!/bin/sh\necho \"tidings $1\" >>\"$CALLS\"\n\
         [ \"$1\" != health ] || grep -q BEFORE \"$(dirname \"$CALLS\")/environment\"\n",
    );
    let (code, printed) = host.deploy(VALID_ENV, &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("✗ healthy within 1 s"), "{printed}");
    assert!(
        printed.contains("✓ the earlier environment is back"),
        "{printed}"
    );
    assert!(printed.contains("✓ the node runs as before"), "{printed}");
    host.assert_unchanged();
    let restarts = host
        .calls()
        .iter()
        .filter(|it| *it == "systemctl restart")
        .count();
    assert_eq!(restarts, 2);
}

#[test]
fn failed_first_deploy_leaves_no_files() {
    let host = FakeHost::new();
    fs::remove_dir(host.path("data/store")).expect("file exists");
    fs::remove_file(host.path("environment")).expect("file exists");
    host.write_file("state", "inactive\n");
    let (code, printed) = host.deploy(VALID_ENV, &["systemctl restart"]);
    assert_eq!(code, 1, "{printed}");
    assert!(
        printed.contains("✓ backup: nothing is there yet"),
        "{printed}"
    );
    assert!(
        printed.contains("✓ the node is stopped, as before"),
        "{printed}"
    );
    for left in ["environment", "environment.before", "environment.new"] {
        assert!(!host.path(left).exists(), "{left}");
    }
}

#[test]
fn failed_rollback_is_reported() {
    let host = FakeHost::new();
    let (code, printed) = host.deploy(VALID_ENV, &["systemctl restart"]);
    assert_eq!(code, 2, "{printed}");
    assert!(printed.contains("✗ the node runs as before"), "{printed}");
    assert!(printed.contains("the backup is "), "{printed}");
    host.assert_unchanged();
}
