//! Runs JavaScript and Python client scripts as child processes.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::node::{API_KEY, RunningNode, SessionCreds};
use crate::{create_tmpfs_dir, eventually_within};

const DEFAULT_SCRIPT_TIMEOUT: Duration = Duration::from_secs(120);

/// Keeps V8 from optimising the WebAssembly parser of `fetch`, which costs 0.3 s of CPU per script.
const NODE_FLAGS: &[&str] = &["--liftoff-only"];

/// Builder for a client script. The test fails with the script's output unless it exits with 0 in
/// time.
pub struct ClientScript {
    /// Interpreter, script and arguments.
    command: Command,
    /// Name used in failure messages.
    name: String,
    /// Time that the script may run.
    run_timeout: Duration,
    /// The script's `TMPDIR`.
    temp_dir: TempDir,
}

impl ClientScript {
    /// Creates a Node.js script from a file in `tests/clients`, or a path relative to `tests`.
    pub fn javascript(file: &str) -> ClientScript {
        assert!(
            tests_dir().join("node_modules").is_dir(),
            "no tests/node_modules: run `tests/run --setup` first"
        );
        ClientScript::with_interpreter(Path::new("node"), NODE_FLAGS, file)
    }

    /// Creates a Python script from a file in `tests/clients`.
    pub fn python(file: &str) -> ClientScript {
        let python = tests_dir().join("../.tools/venv/bin/python");
        assert!(
            python.exists(),
            "no .tools/venv: run `tests/run --setup` first"
        );
        ClientScript::with_interpreter(&python, &[], file)
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl AsRef<str>) -> ClientScript {
        self.name.push_str(&format!(" {}", arg.as_ref()));
        self.command.arg(arg.as_ref());
        self
    }

    /// Adds arguments.
    pub fn args<'a>(self, args: impl IntoIterator<Item = &'a str>) -> ClientScript {
        args.into_iter().fold(self, ClientScript::arg)
    }

    /// Sets an environment variable. It does not appear in failure messages, so it may hold
    /// credentials.
    pub fn env(mut self, name: &str, value: &str) -> ClientScript {
        self.command.env(name, value);
        self
    }

    /// Passes a session and the node's private API URL and key in the environment variables that
    /// scripts read.
    pub fn with_session(self, node: &RunningNode, session: &SessionCreds) -> ClientScript {
        self.env("TIDINGS_SESSION", &session.auth_payload().to_string())
            .env("TIDINGS_API", &node.private_url())
            .env("TIDINGS_API_KEY", API_KEY)
    }

    /// Overrides the timeout.
    pub fn run_timeout(mut self, deadline: Duration) -> ClientScript {
        self.run_timeout = deadline;
        self
    }

    /// Runs the script to completion and returns its stdout.
    pub async fn run(mut self) -> String {
        self.command.stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(self.run_timeout, self.command.output())
            .await
            .unwrap_or_else(|_| panic!("{} took longer than {:?}", self.name, self.run_timeout))
            .unwrap_or_else(|e| panic!("cannot run {}: {e}", self.name));
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "{} failed ({}):\n{stdout}{}",
            self.name,
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        stdout
    }

    /// Runs the script while the test goes on; see [`BackgroundScript`].
    pub fn spawn(self) -> BackgroundScript {
        BackgroundScript {
            run_timeout: self.run_timeout,
            task: tokio::spawn(self.run()),
        }
    }

    /// Starts the script for interactive use; see [`RunningScript`].
    pub fn start(mut self) -> RunningScript {
        let mut child = self
            .command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|e| panic!("cannot run {}: {e}", self.name));
        let input = child.stdin.take().expect("stdin is piped");
        let output = child.stdout.take().expect("stdout is piped");
        let mut errors = child.stderr.take().expect("stderr is piped");
        let stderr_task = tokio::spawn(async move {
            let mut text = Vec::new();
            // Keep whatever was read, even after an error.
            let _ = errors.read_to_end(&mut text).await;
            String::from_utf8_lossy(&text).into_owned()
        });
        RunningScript {
            child,
            stdin: Some(input),
            unread_stdout_lines: BufReader::new(output).lines(),
            stdout_so_far: String::new(),
            stderr_task,
            name: self.name,
            wait_timeout: self.run_timeout,
            _temp_dir: self.temp_dir,
        }
    }

    fn with_interpreter(interpreter: &Path, options: &[&str], file: &str) -> ClientScript {
        let dir = tests_dir();
        let candidates = [dir.join("clients").join(file), dir.join(file)];
        let path = candidates
            .iter()
            .find(|path| path.is_file())
            .unwrap_or_else(|| panic!("no script {file} in tests/clients or tests"));
        let mut command = Command::new(interpreter);
        command.args(options).arg(path).current_dir(&dir);
        let temp_dir = create_tmpfs_dir("tidings-client-");
        command.env("TMPDIR", temp_dir.path());
        ClientScript {
            command,
            name: file.to_owned(),
            run_timeout: DEFAULT_SCRIPT_TIMEOUT,
            temp_dir,
        }
    }
}

/// A script that runs without input, and that a test observes through a node.
pub struct BackgroundScript {
    /// Runs the script, and panics with its output if it fails.
    task: JoinHandle<String>,
    run_timeout: Duration,
}

impl BackgroundScript {
    /// Waits for `condition` as long as the script runs. On a busy machine, an interpreter can take
    /// longer to start than `eventually` waits.
    pub async fn wait_until<R>(&self, what: &str, mut condition: impl FnMut() -> R)
    where
        R: Future<Output = bool>,
    {
        eventually_within(self.run_timeout, what, || {
            assert!(!self.task.is_finished(), "the script ended before: {what}");
            condition()
        })
        .await;
    }

    /// Waits for the script to exit successfully, and returns its stdout.
    pub async fn finish(self) -> String {
        self.task.await.expect("the script succeeds")
    }
}

/// A running script that exchanges lines with the test over stdin and stdout. Killed on drop.
pub struct RunningScript {
    child: Child,
    stdin: Option<ChildStdin>,
    /// Unread lines of stdout.
    unread_stdout_lines: Lines<BufReader<ChildStdout>>,
    /// Lines of stdout read so far.
    stdout_so_far: String,
    /// Task that returns the script's stderr once it exits.
    stderr_task: JoinHandle<String>,
    /// Name used in failure messages.
    name: String,
    /// Timeout for each wait.
    wait_timeout: Duration,
    /// The script's `TMPDIR`, removed after the script is killed.
    _temp_dir: TempDir,
}

impl RunningScript {
    /// Waits for a line that starts with `prefix`, and returns the rest of it. Panics with all
    /// output if the script exits first.
    pub async fn wait_for_line(&mut self, prefix: &str) -> String {
        loop {
            let line = timeout(self.wait_timeout, self.unread_stdout_lines.next_line()).await;
            let line = line.unwrap_or_else(|_| {
                let (name, deadline) = (&self.name, self.wait_timeout);
                panic!(
                    "{name} did not print {prefix} within {deadline:?}:\n{}",
                    self.stdout_so_far
                )
            });
            let Some(line) = line.expect("failed to read the script's output") else {
                self.panic_with_output(&format!("exited without printing {prefix}"))
                    .await;
            };
            self.stdout_so_far.push_str(&line);
            self.stdout_so_far.push('\n');
            if let Some(rest) = line.strip_prefix(prefix) {
                return rest.trim().to_owned();
            }
        }
    }

    /// Writes a line to the script's stdin.
    pub async fn send_line(&mut self, line: &str) {
        let line = format!("{line}\n");
        // If the script has exited, the next wait for its output fails the test.
        if let Some(input) = &mut self.stdin {
            let _ = input.write_all(line.as_bytes()).await;
        }
    }

    /// Closes the script's stdin.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Kills the script with SIGKILL.
    pub fn force_kill(&mut self) {
        self.send_signal(Signal::KILL);
    }

    /// Sends SIGTERM, as a process manager would.
    pub fn terminate(&mut self) {
        self.send_signal(Signal::TERM);
    }

    /// Stops the script with SIGSTOP.
    pub fn suspend(&self) {
        self.send_signal(Signal::STOP);
    }

    /// Resumes the script after [`RunningScript::suspend`].
    pub fn resume(&self) {
        self.send_signal(Signal::CONT);
    }

    fn send_signal(&self, signal: Signal) {
        let id = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()));
        let _ = kill_process(id.expect("script has already exited"), signal);
    }

    /// Awaits `future`, and fails the test immediately if the script exits first.
    pub async fn await_or_fail_on_exit<T>(&mut self, future: impl Future<Output = T>) -> T {
        tokio::select! {
            output = future => return output,
            _ = self.child.wait() => {}
        }
        self.panic_with_output("exited too early").await
    }

    /// Waits for the script to exit, and fails the test unless it succeeded.
    pub async fn wait_for_success(mut self) {
        let status = self.wait_for_exit().await;
        if !status.success() {
            self.panic_with_output(&format!("failed ({status})")).await;
        }
    }

    async fn wait_for_exit(&mut self) -> ExitStatus {
        let exit = timeout(self.wait_timeout, self.child.wait()).await;
        let status = exit.unwrap_or_else(|_| {
            let (name, deadline) = (&self.name, self.wait_timeout);
            panic!(
                "{name} did not exit within {deadline:?}:\n{}",
                self.stdout_so_far
            )
        });
        status.expect("failed to wait for the script")
    }

    async fn panic_with_output(&mut self, reason: &str) -> ! {
        self.wait_for_exit().await;
        while let Ok(Some(line)) = self.unread_stdout_lines.next_line().await {
            self.stdout_so_far.push_str(&line);
            self.stdout_so_far.push('\n');
        }
        let stderr = (&mut self.stderr_task).await.unwrap_or_default();
        panic!("{} {reason}:\n{}{stderr}", self.name, self.stdout_so_far);
    }
}

fn tests_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}
