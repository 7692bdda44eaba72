//! Tests for the `packaging/deploy` script, with stubs for `tidings`, `systemctl` and
//! `systemd-run`. The system tests run it against the real programs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use tidings_tests::{eventually, programs::tidings_binary_path};

const VALID_ENV_FILE: &str =
    "TIDINGS_API_KEY=0123456789abcdef\nSESSION_SECRET='fedcba 9876543210'\n";

/// A temporary directory that holds the stub programs and files for one deployment.
struct FakeHost {
    temp_dir: TempDir,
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
const CALL_RECORDING_STUB: &str = r#"#!/bin/sh
echo "$(basename $0) $*" >>"$CALLS"
if grep -qxF "$(basename $0) $1" "$FAILS"; then echo broken; exit 1; fi
"#;

/// Shell code appended to `CALL_RECORDING_STUB` to make the fake `systemctl` report the unit state
/// in the `state` file.
const SYSTEMCTL_STUB_SUFFIX: &str = r#"
case $1 in
    show) cat "$(dirname "$CALLS")/state" ;;
    cat) cat "$UNIT" ;;
esac
"#;

impl FakeHost {
    /// Creates a host with a healthy node and an existing environment file.
    fn new() -> FakeHost {
        let host = FakeHost {
            temp_dir: tempfile::tempdir().expect("create temp dir"),
        };
        for dir in ["bin", "data/store", "backups", "credstore"] {
            fs::create_dir_all(host.file_path(dir)).expect("create dir");
        }
        host.write_file("config", "");
        host.write_file("environment", "BEFORE=1\n");
        host.write_file("calls", "");
        host.write_file("fails", "");
        host.write_file("state", "active\n");
        host.install_stub("tidings", CALL_RECORDING_STUB);
        host.install_stub(
            "systemctl",
            &format!("{CALL_RECORDING_STUB}{SYSTEMCTL_STUB_SUFFIX}"),
        );
        host.install_stub("systemd-run", SYSTEMD_RUN_STUB);
        host
    }

    /// Makes the fake `systemctl restart` send `signal` to the deploy script's process group, as a
    /// terminal would, once the new environment file is in place.
    fn inject_signal_on_restart(&self, signal: &str) {
        let once = format!(
            "case $1 in restart) grep -q BEFORE \"$(dirname \"$CALLS\")/environment\" \
             || kill -{signal} 0 ;; esac\n"
        );
        self.install_stub(
            "systemctl",
            &format!("{CALL_RECORDING_STUB}{SYSTEMCTL_STUB_SUFFIX}{once}"),
        );
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join(name)
    }

    fn write_file(&self, name: &str, text: &str) {
        fs::write(self.file_path(name), text).expect("write file");
    }

    fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.file_path(name)).unwrap_or_default()
    }

    fn install_stub(&self, name: &str, text: &str) {
        let path = format!("bin/{name}");
        // The real program builds the call of `systemd-run`.
        let forward = "\n[ \"$1\" != run-as-service ] || exec \"$REAL_TIDINGS\" \"$@\"\n";
        self.write_file(&path, &text.replacen('\n', forward, 1));
        let mode = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.file_path(&path), mode).expect("set permissions");
    }

    /// Runs the deploy script with `env_file` as the new environment, making the stub calls listed
    /// in `fails` fail. Returns the exit code and output.
    fn deploy_env_file(&self, env_file: &str, fails: &[&str]) -> (i32, String) {
        self.write_file("new", env_file);
        self.write_file("fails", &(fails.join("\n") + "\n"));
        // Reset signal dispositions: the test runner may ignore signals, and a shell inherits that.
        let mut script = Command::new("env");
        script.arg("--default-signal");
        script.arg(repo_root().join("packaging/deploy"));
        self.run_deploy_script(script)
    }

    /// Runs the deploy script. Returns its exit code (-1 if a signal killed it) and output.
    fn run_deploy_script(&self, mut script: Command) -> (i32, String) {
        for (option, name) in [
            ("--env-file", "new"),
            ("--config", "config"),
            ("--environment", "environment"),
            ("--backups", "backups"),
            ("--data-dir", "data"),
        ] {
            if option != "--data-dir" || self.file_path(name).exists() {
                script.arg(option).arg(self.file_path(name));
            }
        }
        let path = std::env::var("PATH").expect("PATH is set");
        let output = script
            .arg("--required")
            .arg(repo_root().join("packaging/environment.example"))
            .args(["--timeout", "1"])
            .env(
                "PATH",
                format!("{}:{path}", self.file_path("bin").display()),
            )
            .env("CALLS", self.file_path("calls"))
            .env("REAL_TIDINGS", tidings_binary_path())
            .env("FAILS", self.file_path("fails"))
            .env("UNIT", repo_root().join("systemd/tidings.service"))
            .process_group(0)
            .output()
            .expect("run deploy script");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let code = output.status.code().unwrap_or(-1);
        (code, printed + &String::from_utf8_lossy(&output.stderr))
    }

    /// Returns the recorded calls of the stub programs, each as program and first argument. Omits
    /// `systemd-run`, and `systemctl show`, `cat` and `reset-failed`.
    fn recorded_calls(&self) -> Vec<String> {
        let brief = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
        let calls = self.read_file("calls");
        let calls = calls.lines().map(brief);
        let is_mutating = |call: &String| {
            let ignored = ["systemctl show", "systemctl cat", "systemctl reset-failed"];
            !ignored.contains(&call.as_str()) && !call.starts_with("systemd-run ")
        };
        calls.filter(is_mutating).collect()
    }

    /// Asserts that the original environment file is in place and no temporary files remain.
    fn assert_env_file_unchanged(&self) {
        assert_eq!(self.read_file("environment"), "BEFORE=1\n");
        assert!(!self.file_path("environment.before").exists());
        assert!(!self.file_path("environment.new").exists());
    }
}

fn repo_root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[test]
fn successful_deploy_runs_all_steps() {
    let host = FakeHost::new();
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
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
    assert_eq!(host.recorded_calls(), calls);
    assert_eq!(host.read_file("environment"), VALID_ENV_FILE);
    let mode = fs::metadata(host.file_path("environment")).expect("file exists");
    assert_eq!(
        mode.permissions().mode() & 0o777,
        0o600,
        "the environment file holds secrets"
    );
    assert!(!host.file_path("environment.before").exists());
    assert!(!host.file_path("environment.new").exists());
    // Command lines are world-readable, so they must not contain secrets.
    let calls = host.read_file("calls");
    assert!(!calls.contains("0123456789abcdef"), "{calls}");
    assert!(!calls.contains("fedcba"), "{calls}");
}

#[test]
fn trader_is_deployed_with_its_own_environment() {
    let host = FakeHost::new();
    host.install_stub("tidings-trader", CALL_RECORDING_STUB);
    let deploy = |environment: &str, fails: &str| {
        host.write_file("new", environment);
        host.write_file("fails", fails);
        let mut script = Command::new(repo_root().join("packaging/deploy"));
        script.arg("--trader");
        host.run_deploy_script(script)
    };
    let (code, printed) = deploy("ALPACA_API_KEY=one\n", "");
    assert_eq!((code, printed.matches('✓').count()), (0, 5), "{printed}");
    let calls = [
        "tidings-trader check",
        "systemctl restart",
        "tidings-trader check",
    ];
    assert_eq!(host.recorded_calls(), calls);
    let (code, printed) = deploy("ALPACA_API_KEY=two\n", "tidings-trader check\n");
    assert_eq!(code, 1, "{printed}");
    assert_eq!(host.read_file("environment"), "ALPACA_API_KEY=one\n");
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
        let (code, printed) = host.deploy_env_file(env_file, &[]);
        assert_eq!(code, 1, "{printed}");
        assert!(
            printed.contains('✗') && printed.contains(missing),
            "{printed}"
        );
        assert!(printed.contains("nothing was changed"), "{printed}");
        assert!(
            host.recorded_calls().is_empty(),
            "{:?}",
            host.recorded_calls()
        );
        host.assert_env_file_unchanged();
    }
}

#[test]
fn required_variable_is_found_in_large_env_file() {
    let host = FakeHost::new();
    // Larger than a pipe buffer.
    let many = (0..300).map(|n| format!("APP_VARIABLE_{n}={}\n", "x".repeat(400)));
    let many = many.collect::<Vec<_>>().concat();
    let (code, printed) = host.deploy_env_file(&(VALID_ENV_FILE.to_owned() + &many), &[]);
    assert_eq!(code, 0, "{printed}");
}

#[test]
fn env_file_may_have_multiline_values_and_crlf() {
    let host = FakeHost::new();
    let multiline =
        "# a comment \\\nthat goes on\nA=\"one\ntwo \\\" three\"\nB='four\nfive'\nC=six\\\nseven\n";
    let (code, printed) =
        host.deploy_env_file(&(VALID_ENV_FILE.to_owned() + multiline), &["tidings check"]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("✓ "), "env file was not parsed: {printed}");
    let (_, printed) =
        host.deploy_env_file(&VALID_ENV_FILE.replace('\n', "\r\n"), &["tidings check"]);
    assert!(printed.contains("✓ "), "env file was not parsed: {printed}");
    let (code, printed) =
        host.deploy_env_file(&(VALID_ENV_FILE.to_owned() + "A=\"one\ntwo\n"), &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("line 3"), "{printed}");
}

#[test]
fn systemd_credential_satisfies_required_variable() {
    let host = FakeHost::new();
    for name in ["tidings.auth.api_key", "tidings.auth.secrets"] {
        host.write_file(&format!("credstore/{name}"), "0123456789abcdef\n");
    }
    let (code, printed) = host.deploy_env_file("PORT=8080\n", &[]);
    assert_eq!(code, 0, "{printed}");
    assert!(!host.read_file("calls").contains("0123456789abcdef"));
}

#[test]
fn directory_is_rejected_as_env_file() {
    let host = FakeHost::new();
    fs::create_dir(host.file_path("new")).expect("create dir");
    let (code, printed) =
        host.run_deploy_script(Command::new(repo_root().join("packaging/deploy")));
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("is a directory"), "{printed}");
    host.assert_env_file_unchanged();
}

#[test]
fn signal_triggers_rollback() {
    for signal in ["HUP", "INT", "TERM"] {
        let host = FakeHost::new();
        host.inject_signal_on_restart(signal);
        let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
        assert_eq!(code, 1, "{signal}: {printed}");
        assert!(
            printed.contains(&format!("✗ interrupted by SIG{signal}"))
                && printed.contains("✓ the node runs as before"),
            "{printed}"
        );
        host.assert_env_file_unchanged();
    }
}

#[test]
fn killed_deploy_keeps_backup_and_blocks_next_deploy() {
    for before in ["BEFORE=1\n", ""] {
        let host = FakeHost::new();
        if before.is_empty() {
            fs::remove_file(host.file_path("environment")).expect("file exists");
        }
        host.inject_signal_on_restart("KILL");
        assert_eq!(host.deploy_env_file(VALID_ENV_FILE, &[]).0, -1);
        assert_eq!(host.read_file("environment"), VALID_ENV_FILE);
        host.write_file("calls", "");
        let (code, printed) = host.deploy_env_file("TIDINGS_API_KEY=another\n", &[]);
        assert_eq!(code, 1, "{printed}");
        assert!(printed.contains("environment.before exists"), "{printed}");
        assert!(
            host.recorded_calls().is_empty(),
            "{:?}",
            host.recorded_calls()
        );
        assert!(host.file_path("environment.before").exists());
        assert_eq!(host.read_file("environment.before"), before);
        assert_eq!(host.read_file("environment"), VALID_ENV_FILE);
    }
}

#[test]
fn concurrent_deploy_is_rejected() {
    let host = FakeHost::new();
    host.write_file("new", VALID_ENV_FILE);
    let mut script = Command::new("flock");
    script.arg(host.temp_dir.path());
    script.arg(repo_root().join("packaging/deploy"));
    let (code, printed) = host.run_deploy_script(script);
    assert_eq!(code, 75, "{printed}");
    assert!(
        printed.contains("another deployment is in progress"),
        "{printed}"
    );
    host.assert_env_file_unchanged();
}

#[test]
fn rollback_does_not_stop_activating_node() {
    let host = FakeHost::new();
    host.write_file("state", "activating\n");
    let (_, printed) = host.deploy_env_file(VALID_ENV_FILE, &["systemctl restart"]);
    assert!(printed.contains("the node runs as before"), "{printed}");
    assert!(!host.recorded_calls().contains(&"systemctl stop".to_owned()));
}

#[test]
fn failed_unit_is_reset_before_restart() {
    let host = FakeHost::new();
    host.write_file("state", "failed\n");
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
    assert_eq!(code, 0, "{printed}");
    let calls = host.read_file("calls");
    let position = |call| calls.find(call).unwrap_or_else(|| panic!("no {call}"));
    assert!(position("systemctl reset-failed") < position("systemctl restart"));
}

#[test]
fn environment_is_not_replaced_if_it_cannot_be_backed_up() {
    let host = FakeHost::new();
    host.install_stub("ln", "#!/bin/sh\necho full >&2\nexit 1\n");
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("nothing was changed"), "{printed}");
    host.assert_env_file_unchanged();
}

#[test]
fn failed_preflight_step_changes_nothing() {
    for (fails, failure_line) in [
        ("tidings check", "✗ the settings are valid"),
        ("tidings backup", "✗ backup"),
        ("tidings migrate", "✗ migrations"),
    ] {
        let host = FakeHost::new();
        let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[fails]);
        assert_eq!(code, 1, "{printed}");
        assert!(
            printed.contains(failure_line) && printed.contains("broken"),
            "{printed}"
        );
        assert!(
            !host
                .recorded_calls()
                .contains(&"systemctl restart".to_owned())
        );
        host.assert_env_file_unchanged();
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
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("✗ healthy within 1 s"), "{printed}");
    assert!(
        printed.contains("✓ the previous environment is restored"),
        "{printed}"
    );
    assert!(printed.contains("✓ the node runs as before"), "{printed}");
    host.assert_env_file_unchanged();
    let restarts = host
        .recorded_calls()
        .iter()
        .filter(|it| *it == "systemctl restart")
        .count();
    assert_eq!(restarts, 2);
}

#[test]
fn failed_first_deploy_leaves_no_files() {
    let host = FakeHost::new();
    fs::remove_dir(host.file_path("data/store")).expect("file exists");
    fs::remove_file(host.file_path("environment")).expect("file exists");
    host.write_file("state", "inactive\n");
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &["systemctl restart"]);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("✓ backup: no data yet"), "{printed}");
    assert!(
        printed.contains("✓ the node is stopped, as before"),
        "{printed}"
    );
    for left in ["environment", "environment.before", "environment.new"] {
        assert!(!host.file_path(left).exists(), "{left}");
    }
}

#[test]
fn failed_rollback_is_reported() {
    let host = FakeHost::new();
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &["systemctl restart"]);
    assert_eq!(code, 2, "{printed}");
    assert!(printed.contains("✗ the node runs as before"), "{printed}");
    assert!(printed.contains("the backup is "), "{printed}");
    host.assert_env_file_unchanged();
}

#[test]
fn only_check_enters_the_sandbox() {
    let host = FakeHost::new();
    assert_eq!(host.deploy_env_file(VALID_ENV_FILE, &[]).0, 0);
    let calls = host.read_file("calls");
    let sandboxed = calls
        .lines()
        .filter(|it| it.contains("ProtectSystem=strict"));
    let commands: Vec<_> = sandboxed
        .filter_map(|it| it.rsplit(" -- ").next())
        .collect();
    assert_eq!(commands, ["tidings check"]);
}

#[test]
fn failure_to_set_up_the_unit_is_explained() {
    let host = FakeHost::new();
    host.install_stub("systemd-run", "#!/bin/sh\nexit 226\n");
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
    assert_eq!(code, 1, "{printed}");
    assert!(
        printed.contains("journalctl -u tidings-command-"),
        "{printed}"
    );
}

#[tokio::test]
async fn transient_unit_is_stopped_when_its_caller_is_killed() {
    let host = FakeHost::new();
    host.install_stub("systemd-run", "#!/bin/sh\nkill -KILL 0\n");
    assert_eq!(host.deploy_env_file(VALID_ENV_FILE, &[]).0, -1);
    let is_stopped = async || {
        host.read_file("calls")
            .contains("systemctl stop tidings-command-")
    };
    eventually("the unit is stopped", is_stopped).await;
}

#[test]
fn data_dir_defaults_to_the_configured_one() {
    let host = FakeHost::new();
    let dir = host.file_path("other data");
    fs::rename(host.file_path("data"), &dir).expect("rename dir");
    host.write_file("config", &format!("node.data_dir = {dir:?}"));
    let check = r#"[ "$1" != check ] || "$REAL_TIDINGS" check --config "${CALLS%/*}/config""#;
    host.install_stub("tidings", &format!("{CALL_RECORDING_STUB}{check}\n"));
    let (code, printed) = host.deploy_env_file(VALID_ENV_FILE, &[]);
    assert_eq!(code, 0, "{printed}");
    let calls = host.read_file("calls");
    assert!(
        calls.contains("\ntidings backup ") && calls.ends_with("\ntidings health\n"),
        "{calls}"
    );
}
