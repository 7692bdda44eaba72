//! A Debian container that runs systemd.
//!
//! Needs root, `systemd-nspawn`, and the files that `tests/run --long` prepares: `.tools/debian`,
//! and the packages in the target directory. The container shares the host's network, so tests must
//! pick free ports.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

/// A Debian root file system that can be booted as a container. Removed on drop.
pub struct DebianContainer {
    dir: TempDir,
    /// The running container, once booted.
    booted_container: Option<BootedContainer>,
}

struct BootedContainer {
    nspawn_process: Child,
    /// Host pid of the container's init process.
    init_pid: u32,
}

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// Exit code, or -1 if the command was killed by a signal.
    pub exit_code: i32,
    /// Standard output followed by standard error.
    pub stdout_and_stderr: String,
}

impl CommandOutput {
    /// Returns the output. Panics unless the exit code is 0.
    pub fn expect_success(self) -> String {
        assert_eq!(self.exit_code, 0, "{}", self.stdout_and_stderr);
        self.stdout_and_stderr
    }
}

impl DebianContainer {
    /// Creates a fresh copy of the base image, without booting it.
    pub fn new() -> DebianContainer {
        let base = workspace_dir().join(".tools/debian");
        assert!(
            base.join("usr/bin/systemctl").exists(),
            "no .tools/debian: `tests/run --long` creates it"
        );
        let dir = tempfile::Builder::new()
            .prefix("tidings-machine-")
            .tempdir()
            .expect("failed to create a temporary directory");
        let machine = DebianContainer {
            dir,
            booted_container: None,
        };
        Command::new("cp")
            .arg("--archive")
            .arg(base.join("."))
            .arg(machine.root_dir())
            .run_and_capture_output()
            .expect_success();
        machine
    }

    /// Returns the host path of the container's root directory.
    pub fn root_dir(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    /// Maps an absolute path in the container to its host path.
    pub fn host_path(&self, path: &str) -> PathBuf {
        self.root_dir().join(path.trim_start_matches('/'))
    }

    /// Writes a file in the container, creating its parent directories.
    pub fn write_file(&self, path: &str, text: &str) {
        let path = self.host_path(path);
        let parent_dir = path.parent().expect("path has no parent directory");
        fs::create_dir_all(parent_dir).expect("failed to create the parent directory");
        fs::write(&path, text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }

    /// Reads a file in the container. Panics if it does not exist.
    pub fn read_file(&self, path: &str) -> String {
        let path = self.host_path(path);
        fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
    }

    /// Boots the container and waits until systemd has finished starting up.
    pub fn boot(&mut self) {
        let log = fs::File::create(self.dir.path().join("console"))
            .expect("failed to create the console log");
        let mut nspawn = Command::new("systemd-nspawn");
        nspawn
            .args(["--quiet", "--keep-unit", "--register=no", "--boot"])
            .args(["--console=pipe", "--directory"])
            .arg(self.root_dir())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("failed to duplicate the log handle"))
            .stderr(log);
        let nspawn_process = nspawn.spawn().expect("failed to run systemd-nspawn");
        let started_at = Instant::now();
        let mut container = BootedContainer {
            nspawn_process,
            init_pid: 0,
        };
        while container.init_pid == 0 {
            self.check_boot_timeout_and_sleep(started_at);
            container.init_pid = first_child_pid(container.nspawn_process.id()).unwrap_or_default();
        }
        self.booted_container = Some(container);
        loop {
            let state = self
                .run(&["systemctl", "is-system-running"])
                .stdout_and_stderr;
            if ["running", "degraded"].contains(&state.trim()) {
                return;
            }
            self.check_boot_timeout_and_sleep(started_at);
        }
    }

    fn check_boot_timeout_and_sleep(&self, started_at: Instant) {
        let console = || fs::read_to_string(self.dir.path().join("console")).unwrap_or_default();
        assert!(
            started_at.elapsed() < BOOT_TIMEOUT,
            "container did not boot:\n{}",
            console()
        );
        std::thread::sleep(Duration::from_millis(100));
    }

    /// Runs a command in the container, or in a chroot if it has not been booted.
    pub fn run(&self, command: &[&str]) -> CommandOutput {
        let mut outer = match &self.booted_container {
            Some(container) => {
                let mut nsenter = Command::new("nsenter");
                nsenter.args(["--target", &container.init_pid.to_string()]);
                nsenter.args(["--mount", "--uts", "--ipc", "--net", "--pid", "--"]);
                nsenter
            }
            None => {
                let mut chroot = Command::new("chroot");
                chroot.arg(self.root_dir());
                chroot
            }
        };
        outer
            .args(command)
            .env_clear()
            .env(
                "PATH",
                "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            )
            .env("DEBIAN_FRONTEND", "noninteractive")
            .run_and_capture_output()
    }

    /// Returns a property of a systemd unit.
    pub fn systemd_unit_property(&self, unit: &str, name: &str) -> String {
        let output = self.run(&["systemctl", "show", "--value", "--property", name, unit]);
        output.expect_success().trim().to_owned()
    }

    /// Returns the host pid of a unit's main process.
    pub fn unit_main_pid(&self, unit: &str) -> u32 {
        let inner = self.systemd_unit_property(unit, "MainPID");
        let init_pid = self
            .booted_container
            .as_ref()
            .expect("container is not booted")
            .init_pid;
        let namespace = |id: &str| fs::read_link(format!("/proc/{id}/ns/pid")).ok();
        let machine_namespace = namespace(&init_pid.to_string());
        let processes = fs::read_dir("/proc")
            .expect("failed to read /proc")
            .flatten();
        let ids = processes.filter_map(|entry| entry.file_name().into_string().ok());
        let mut found = ids.filter(|id| {
            let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
            let line = status.lines().find(|line| line.starts_with("NSpid:"));
            line.and_then(|line| line.split_whitespace().last()) == Some(&inner)
                && namespace(id) == machine_namespace
        });
        let found = found
            .next()
            .unwrap_or_else(|| panic!("no process {inner} of {unit}"));
        found.parse().expect("a process id")
    }

    /// Retries a command until it succeeds. Panics with its last output and the journal after
    /// `within`.
    pub fn retry_until_success(&self, command: &[&str], within: Duration) {
        let started_at = Instant::now();
        loop {
            let result = self.run(command);
            if result.exit_code == 0 {
                return;
            }
            assert!(
                started_at.elapsed() < within,
                "{command:?} did not succeed in time: {}\n{}",
                result.stdout_and_stderr,
                self.service_journal()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the journal of the `tidings` unit.
    pub fn service_journal(&self) -> String {
        let journal = ["journalctl", "--no-pager", "--output=cat", "--unit=tidings"];
        self.run(&journal).stdout_and_stderr
    }

    /// Copies a package into the container and returns its path there; see
    /// [`tidings_package_path`].
    pub fn copy_package(&self, package: &Path) -> String {
        let name = package.file_name().expect("a file").to_string_lossy();
        fs::copy(package, self.host_path("/root").join(&*name))
            .expect("failed to copy the package");
        format!("/root/{name}")
    }
}

impl Default for DebianContainer {
    fn default() -> DebianContainer {
        DebianContainer::new()
    }
}

impl Drop for DebianContainer {
    fn drop(&mut self) {
        if std::thread::panicking() && self.booted_container.is_some() {
            eprintln!(
                "--- service log ---\n{}\n--- end ---",
                self.service_journal()
            );
        }
        if let Some(mut container) = self.booted_container.take() {
            // Killing init kills every process in the container.
            let init_pid = i32::try_from(container.init_pid).ok();
            if let Some(init_pid) = init_pid.and_then(rustix::process::Pid::from_raw) {
                let _ = rustix::process::kill_process(init_pid, rustix::process::Signal::KILL);
            }
            let _ = container.nspawn_process.wait();
        }
    }
}

/// Returns the path of the `tidings` package of this version, built by `tests/run --long`.
pub fn tidings_package_path(version: &str) -> PathBuf {
    package_path("tidings", version)
}

/// Like [`tidings_package_path`], for any program.
pub fn package_path(program: &str, version: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the running test has a path");
    let name = format!("{program}_{version}_");
    let mut dirs = test.ancestors().map(|dir| dir.join("packages"));
    let dir = dirs.find(|dir| dir.is_dir());
    let dir = dir.expect("no packages: `tests/run --long` builds them");
    let files = fs::read_dir(&dir)
        .expect("failed to read the package directory")
        .flatten();
    let mut paths = files.map(|file| file.path());
    let found = paths.find(|path| path.to_string_lossy().contains(&name));
    found.unwrap_or_else(|| panic!("no {name}*.deb in {}", dir.display()))
}

fn workspace_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn first_child_pid(id: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok()
}

trait CommandExt {
    fn run_and_capture_output(&mut self) -> CommandOutput;
}

impl CommandExt for Command {
    fn run_and_capture_output(&mut self) -> CommandOutput {
        let output = self.stdin(Stdio::null()).output();
        let output = output.unwrap_or_else(|e| panic!("cannot run {self:?}: {e}"));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        CommandOutput {
            exit_code: output.status.code().unwrap_or(-1),
            stdout_and_stderr: text(&output.stdout) + &text(&output.stderr),
        }
    }
}
