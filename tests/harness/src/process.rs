//! A child process with captured output, a shutdown timeout, and detection of unexpected exits.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::share::{NodeGuard, count_node, reserve_nodes};

/// Time allowed between SIGTERM and exit before the test fails.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A running child process. Dropping it sends SIGTERM, and fails the test unless it exits cleanly.
pub struct Process {
    /// Name used in failure messages.
    name: String,
    /// `None` once the exit has been observed.
    child: Option<Child>,
    /// File that receives both stdout and stderr.
    log: PathBuf,
    /// Whether SIGTERM has been sent. A later SIGTERM would force an immediate exit.
    is_sigterm_sent: AtomicBool,
    /// Present while the process counts as one of its test's nodes.
    node_guard: Option<NodeGuard>,
}

impl Process {
    /// Starts `command` with its output appended to `log`.
    pub fn spawn(name: &str, mut command: Command, log: &Path) -> Process {
        // A later wait for the share would block the test's clients of this process.
        reserve_nodes(1);
        let out = File::options()
            .create(true)
            .append(true)
            .open(log)
            .unwrap_or_else(|e| panic!("cannot write the log {}: {e}", log.display()));
        let err = out.try_clone().expect("failed to duplicate the log handle");
        let child = command
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .spawn()
            .unwrap_or_else(|e| panic!("cannot start {name} ({command:?}): {e}"));
        Process {
            name: name.to_owned(),
            child: Some(child),
            log: log.to_owned(),
            is_sigterm_sent: AtomicBool::new(false),
            node_guard: None,
        }
    }

    /// Like [`Process::spawn`], for a process that counts towards the limit on running nodes.
    pub fn spawn_node(name: &str, command: Command, log: &Path) -> Process {
        reserve_nodes(1);
        let node_guard = count_node();
        let mut process = Process::spawn(name, command, log);
        process.node_guard = Some(node_guard);
        process
    }

    /// Returns all output so far, including earlier runs with the same log file.
    pub fn log(&self) -> String {
        match fs::read(&self.log) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
            Err(e) => panic!("cannot read the log {}: {e}", self.log.display()),
        }
    }

    /// Returns the process id. Panics if the process was already stopped.
    pub fn id(&self) -> u32 {
        self.child
            .as_ref()
            .expect("process was already stopped")
            .id()
    }

    /// Returns true until the process's exit has been observed.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Panics with the log if the process has exited unexpectedly.
    pub fn assert_alive(&mut self) {
        if self.is_running()
            && let Some(status) = self.try_wait()
        {
            panic!(
                "{} exited unexpectedly ({status}); its log:\n{}",
                self.name,
                self.log()
            );
        }
    }

    /// Calls `probe` with the log until it returns a value. Panics with the log on timeout, or if
    /// the process exits first.
    pub async fn wait_for_log_match<T>(
        &mut self,
        what: &str,
        timeout: Duration,
        mut probe: impl FnMut(&str) -> Option<T>,
    ) -> T {
        let started_at = Instant::now();
        loop {
            if let Some(found) = probe(&self.log()) {
                return found;
            }
            self.assert_alive();
            assert!(
                started_at.elapsed() < timeout,
                "{}: no {what} within {timeout:?}; its log:\n{}",
                self.name,
                self.log()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends SIGTERM without waiting. Also resumes a frozen process, so that it can exit.
    pub fn send_sigterm(&self) {
        self.is_sigterm_sent.store(true, Ordering::Relaxed);
        self.send_signal(Signal::TERM);
        self.send_signal(Signal::CONT);
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn send_sigint(&self) {
        self.send_signal(Signal::INT);
    }

    /// Sends SIGHUP, which requests a configuration reload.
    pub fn send_sighup(&self) {
        self.send_signal(Signal::HUP);
    }

    /// Suspends the process with SIGSTOP. Its sockets stay open.
    pub fn suspend(&self) {
        self.send_signal(Signal::STOP);
        // Signal delivery is asynchronous: wait until every thread has stopped.
        let child = self.child.as_ref().expect("process was already stopped");
        let pid = Pid::from_child(child);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        let started_at = Instant::now();
        while !matches!(waitid(WaitId::Pid(pid), options), Ok(Some(_))) {
            assert!(
                started_at.elapsed() < crate::DEFAULT_TIMEOUT,
                "{} did not stop",
                self.name
            );
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.send_signal(Signal::CONT);
    }

    /// Waits for the process to exit, by itself or after [`Process::send_sigterm`].
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> ExitStatus {
        let started_at = Instant::now();
        loop {
            if let Some(status) = self.try_wait() {
                return status;
            }
            self.kill_and_panic_on_timeout(started_at, timeout);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends SIGTERM and returns the exit status. Panics if the process does not exit within 30 s.
    pub async fn terminate_and_wait(&mut self) -> ExitStatus {
        self.send_sigterm();
        self.wait_for_exit(EXIT_TIMEOUT).await
    }

    /// Kills the process with SIGKILL, so that nothing is flushed.
    pub fn force_kill(&mut self) {
        let mut child = self.child.take().expect("process was already stopped");
        child
            .kill()
            .unwrap_or_else(|e| panic!("cannot kill {}: {e}", self.name));
        child.wait().expect("failed to wait for the killed child");
        self.node_guard = None;
    }

    fn send_signal(&self, signal: Signal) {
        let id = i32::try_from(self.id()).expect("process ids fit");
        let pid = Pid::from_raw(id).expect("process ids are positive");
        // The process may have just exited; its status is checked later.
        let _ = kill_process(pid, signal);
    }

    fn try_wait(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut().expect("process was already stopped");
        let status = child.try_wait().expect("failed to wait for the child");
        if status.is_some() {
            (self.child, self.node_guard) = (None, None);
        }
        status
    }

    fn kill_and_panic_on_timeout(&mut self, started_at: Instant, timeout: Duration) {
        if started_at.elapsed() >= timeout {
            self.force_kill();
            panic!(
                "{} did not exit within {timeout:?}; its log:\n{}",
                self.name,
                self.log()
            );
        }
    }

    /// Stops the process at the end of a test. Returns a description if it crashed, hung or
    /// panicked.
    fn stop_and_describe_failure(&mut self) -> Option<String> {
        if self.child.is_some() {
            if !self.is_sigterm_sent.load(Ordering::Relaxed) {
                if let Some(status) = self.try_wait() {
                    return Some(format!("exited unexpectedly ({status})"));
                }
                self.send_sigterm();
            }
            let started_at = Instant::now();
            let status = loop {
                if let Some(status) = self.try_wait() {
                    break status;
                }
                if started_at.elapsed() >= EXIT_TIMEOUT {
                    self.force_kill();
                    return Some(format!("did not exit within {EXIT_TIMEOUT:?} of SIGTERM"));
                }
                std::thread::sleep(Duration::from_millis(5));
            };
            if !status.success() && !has_only_unconfirmed_events(status, &self.log()) {
                return Some(format!("exited uncleanly after SIGTERM ({status})"));
            }
        }
        self.log()
            .contains("panicked at")
            .then(|| "panicked".to_owned())
    }
}

/// Returns whether a node's last drain failed only for events that no majority had confirmed. The end
/// of a test stops all nodes at once, so a node that has just rejoined has no time for that.
fn has_only_unconfirmed_events(status: ExitStatus, log: &str) -> bool {
    let (_, drain) = log.rsplit_once("draining deadline").unwrap_or_default();
    status.code() == Some(1)
        && drain.contains("have not reached a majority")
        && drain.matches("hand-over incomplete").count() == 1
        && drain
            .lines()
            .any(|it| it.contains("DrainReport") && it.matches(": false").count() == 1)
}

impl Drop for Process {
    fn drop(&mut self) {
        let failure = self.stop_and_describe_failure();
        if std::thread::panicking() {
            eprintln!("--- log of {} ---\n{}\n--- end ---", self.name, self.log());
            if let Some(failure) = failure {
                eprintln!("{} {failure}", self.name);
            }
        } else if let Some(failure) = failure {
            panic!("{} {failure}; its log:\n{}", self.name, self.log());
        }
    }
}

/// Returns the value of `JOURNAL_STREAM` that declares the file `log` to be systemd's journal: its
/// device and inode, as `systemd.exec(5)` specifies.
pub fn journal_stream(log: impl AsRef<Path>) -> String {
    let metadata = fs::metadata(log).expect("the log exists");
    format!("{}:{}", metadata.dev(), metadata.ino())
}

/// Runs a command that fails with several lines of output. Asserts that each line is an error in
/// the journal, and has no prefix if `JOURNAL_STREAM` names another file.
pub async fn assert_failure_has_error_priority(program: &Path, args: &[&str]) {
    let files = [(); 2].map(|()| tempfile::NamedTempFile::new().expect("failed to create a log"));
    let run = async |log: &Path| {
        let mut command = Command::new(program);
        command
            .args(args)
            .env("JOURNAL_STREAM", journal_stream(&files[0]));
        let mut process = Process::spawn("the command", command, log);
        assert!(!process.wait_for_exit(EXIT_TIMEOUT).await.success());
        process.log()
    };
    let (journal, plain) = (run(files[0].path()).await, run(files[1].path()).await);
    assert!(plain.lines().count() > 1, "{plain}");
    let expected: String = plain.lines().flat_map(|line| ["<3>", line, "\n"]).collect();
    assert_eq!(journal, expected);
}
