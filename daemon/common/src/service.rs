//! Runs a command with the user, secrets and sandbox of a systemd service.
//!
//! Both programs and the packaging scripts use this module. The command runs in a transient unit,
//! so systemd itself reads the environment files and decrypts the credentials.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        process::CommandExt,
    },
    path::Path,
    process::{self, Child, Command, ExitCode, Stdio},
};

pub mod data_dir;
mod notify;
mod unit;

pub use notify::notify_systemd;
pub use unit::{Access, ServiceUnit};

/// Variable that marks the transient unit. The prefix `TIDINGS_` is reserved for settings.
const TRANSIENT_UNIT_VAR: &str = "IN_TIDINGS_UNIT";

/// Paths that exist when systemd is running and reachable over D-Bus.
const SYSTEMD_MARKER_PATHS: [&str; 2] = ["/run/systemd/system", "/run/dbus/system_bus_socket"];

/// Mount point for a program that the sandbox might hide, such as one in a home directory.
const SANDBOXED_PROGRAM_PATH: &str = "/run/tidings-command";

/// Exit codes with which systemd reports that it could not set up a process (`systemd.exec(5)`).
const SETUP_EXIT_CODES: std::ops::RangeInclusive<u8> = 200..=245;

/// Failure to start a command in a transient unit.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// systemd does not know the service.
    #[error("cannot read the unit {0}.service")]
    UnknownUnit(String),
    /// A process could not be started.
    #[error("cannot run the command through systemd-run: {0}")]
    Spawn(#[from] io::Error),
    /// systemd could not apply the service's settings.
    #[error(
        "systemd cannot set up the service's user, credentials or sandbox (status {code}); \
         `journalctl -u {unit}` has the reason"
    )]
    Setup {
        /// Name of the transient unit.
        unit: String,
        /// Exit code that identifies the failed step.
        code: u8,
    },
}

/// Returns whether [`run`] started this process.
pub fn is_in_transient_unit() -> bool {
    env::var_os(TRANSIENT_UNIT_VAR).is_some()
}

/// Returns the service `name` if this process can enter it, which takes root and a running systemd.
pub fn find_enterable(name: &str) -> Option<ServiceUnit> {
    let can_enter = rustix::process::geteuid().is_root()
        && !is_in_transient_unit()
        && SYSTEMD_MARKER_PATHS.iter().all(|it| Path::new(it).exists());
    can_enter.then(|| read_unit(name).ok())?
}

/// Reads the unit file and the drop-ins of the service `name`.
pub fn read_unit(name: &str) -> Result<ServiceUnit, ServiceError> {
    let output = Command::new("systemctl")
        .args(["cat", &format!("{name}.service")])
        .output();
    let output = output.ok().filter(|it| it.status.success());
    let output = output.ok_or_else(|| ServiceError::UnknownUnit(name.to_owned()))?;
    Ok(ServiceUnit::parse(
        name,
        &String::from_utf8_lossy(&output.stdout),
    ))
}

/// Runs the current program with `args` as the service, and returns its exit code.
pub fn run_current_program(
    mut unit: ServiceUnit,
    access: Access,
    args: &[OsString],
) -> Result<ExitCode, ServiceError> {
    let program = env::current_exe()?;
    let mut command = if access == Access::Sandbox && !program.starts_with("/usr") {
        let mount = format!(
            "{}:{SANDBOXED_PROGRAM_PATH}",
            unit::quote(&program.to_string_lossy())
        );
        unit.add("BindReadOnlyPaths", &mount);
        // systemd-run looks for its program outside the sandbox.
        vec!["env".into(), SANDBOXED_PROGRAM_PATH.into()]
    } else {
        vec![program.into_os_string()]
    };
    command.extend_from_slice(args);
    run(&unit, access, &command)
}

/// Runs `command` as the service, and returns its exit code. It is stopped if this process dies.
pub fn run(
    unit: &ServiceUnit,
    access: Access,
    command: &[OsString],
) -> Result<ExitCode, ServiceError> {
    let name = format!(
        "tidings-command-{}-{}.service",
        process::id(),
        crate::clock::now_ms()
    );
    let mut run = Command::new("systemd-run");
    run.args(["--quiet", "--wait", "--collect", "--pipe"]);
    run.arg(format!("--unit={name}"));
    run.arg("--description=tidings command run by root");
    run.arg(format!("--setenv={TRANSIENT_UNIT_VAR}=1"));
    if let Ok(stream) = env::var("JOURNAL_STREAM") {
        // The command inherits standard error, and needs this to give its lines their priority.
        run.arg(format!("--setenv=JOURNAL_STREAM={stream}"));
    }
    if access != Access::Sandbox {
        // Together with `--pipe`, this uses a pty only on a terminal, for password prompts.
        run.arg("--pty");
    }
    if access == Access::Root {
        run.arg("--same-dir");
    }
    run.args(
        unit.properties(access, &name)
            .iter()
            .map(|it| format!("--property={it}")),
    );
    run.arg("--")
        .args(command.iter().map(|it| escape_dollars(it)));

    let _guard = OrphanGuard::spawn(&name)?;
    match run.status()?.code().and_then(|it| u8::try_from(it).ok()) {
        Some(code) if SETUP_EXIT_CODES.contains(&code) => {
            Err(ServiceError::Setup { unit: name, code })
        }
        code => Ok(code.map_or(ExitCode::FAILURE, ExitCode::from)),
    }
}

/// A process that stops a unit if this process is killed, which systemd-run does not do.
struct OrphanGuard(Child);

impl OrphanGuard {
    fn spawn(unit: &str) -> io::Result<Self> {
        // `read` returns when the pipe closes. The retry covers a unit that did not exist yet.
        let script = r#"read -r _; systemctl stop "$0" || { sleep 5; systemctl stop "$0"; }"#;
        Command::new("/bin/sh")
            .args(["-c", script, unit])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C and `timeout` signal the caller's whole group.
            .process_group(0)
            .spawn()
            .map(Self)
    }
}

impl Drop for OrphanGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Doubles each `$`, which systemd would otherwise expand as a variable.
fn escape_dollars(arg: &OsStr) -> OsString {
    let bytes = arg.as_bytes().iter();
    let doubled = bytes.flat_map(|byte| std::iter::repeat_n(*byte, 1 + usize::from(*byte == b'$')));
    OsString::from_vec(doubled.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dollar_signs_are_escaped_for_systemd() {
        assert_eq!(escape_dollars("a$b$$".as_ref()), "a$$b$$$$");
    }
}
