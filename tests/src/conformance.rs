//! Runs the conformance server.
//!
//! `TIDINGS_REFERENCE=1` runs the reference implementation instead, which validates the tests
//! themselves. `TIDINGS_CLUSTERED=1` runs a cluster of three behind a round-robin load balancer.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::balancer::LoadBalancer;
use crate::cluster::generate_cluster_key;
use crate::port;
use crate::process::Process;

/// Prefix of the log line with the server's listen address.
const LISTENING_LOG_PREFIX: &str = "listening on ";

/// Prefix of the log line with the server's cluster address, printed before the listen address.
const CLUSTER_ADDRESS_LOG_PREFIX: &str = "cluster at ";

/// Time allowed for startup. A debug build on a busy machine is slow.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Handler and timeouts of the conformance server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerProfile {
    /// Setup expected by the official suites: an echo engine, two namespaces, and short timeouts.
    OfficialSuite,
    /// Like `OfficialSuite` with the default timeouts, for tests that are slow on a busy machine.
    SuiteWithDefaultTimeouts,
    /// Pings as often as `OfficialSuite`, but no timeout closes a connection during a test.
    SuiteWithFastPings,
    /// Handler with the control API, for black-box client drivers.
    ControlApi,
}

impl ServerProfile {
    fn name(self) -> &'static str {
        match self {
            ServerProfile::OfficialSuite => "suite",
            ServerProfile::SuiteWithDefaultTimeouts => "patient",
            ServerProfile::SuiteWithFastPings => "lenient",
            ServerProfile::ControlApi => "kit",
        }
    }
}

/// A running conformance server, or a cluster of them behind one address.
pub struct ConformanceServer {
    /// The server processes. Declared first, so that they stop before their log directory is
    /// removed.
    processes: Vec<Process>,
    /// Address for clients, `127.0.0.1:PORT`.
    address: String,
    /// Load balancer in front of a cluster.
    _balancer: Option<LoadBalancer>,
    /// Temporary directory for the logs.
    _dir: TempDir,
}

impl ConformanceServer {
    /// Starts a server with `profile` on a free port.
    pub async fn start(profile: ServerProfile) -> ConformanceServer {
        if is_clustered() {
            return ConformanceServer::start_clustered(profile).await;
        }
        ConformanceServer::start_with_args(profile, &[]).await
    }

    /// Starts a single server with extra arguments.
    pub async fn start_with_args(profile: ServerProfile, args: &[&str]) -> ConformanceServer {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let mut process = spawn_server(profile, args, dir.path(), "log");
        let address = wait_for_logged_address(&mut process, LISTENING_LOG_PREFIX).await;
        ConformanceServer {
            processes: vec![process],
            address,
            _balancer: None,
            _dir: dir,
        }
    }

    /// Starts a cluster of three servers behind a load balancer.
    pub async fn start_clustered(profile: ServerProfile) -> ConformanceServer {
        crate::reserve_nodes(3);
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        fs::write(dir.path().join("key"), generate_cluster_key())
            .expect("failed to write the cluster key");
        let (mut processes, mut addresses) = (Vec::new(), Vec::new());
        let mut seeds: Vec<String> = Vec::new();
        for name in ["n1", "n2", "n3"] {
            let config = format!(
                "[node]\nname = {name:?}\ndata_dir = {:?}\n\
                 [cluster]\nkey = {:?}\nlisten = {:?}\nsize = 1\nseeds = {seeds:?}\n",
                dir.path().join(name),
                dir.path().join("key"),
                port::free_loopback_address(),
            );
            let file = dir.path().join(format!("{name}.toml"));
            fs::write(&file, config).expect("failed to write the configuration");
            let file = file.to_str().expect("a path in UTF-8");
            let log = format!("{name}.log");
            let mut process = spawn_server(profile, &["--config", file], dir.path(), &log);
            addresses.push(wait_for_logged_address(&mut process, LISTENING_LOG_PREFIX).await);
            seeds.push(wait_for_logged_address(&mut process, CLUSTER_ADDRESS_LOG_PREFIX).await);
            processes.push(process);
        }
        let servers: Vec<&str> = addresses.iter().map(String::as_str).collect();
        let balancer = LoadBalancer::start_round_robin(&servers).await;
        ConformanceServer {
            processes,
            address: balancer.address().to_owned(),
            _balancer: Some(balancer),
            _dir: dir,
        }
    }

    /// Returns the address for clients, `127.0.0.1:PORT`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the base URL, `http://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the output of all processes so far.
    pub fn log(&self) -> String {
        self.processes.iter().map(Process::log).collect()
    }

    /// Panics with the log if a server has exited.
    pub fn assert_alive(&mut self) {
        for process in &mut self.processes {
            process.assert_alive();
        }
    }
}

impl Drop for ConformanceServer {
    /// Stops all servers at once. If they were stopped one by one, each would first hand its
    /// history slots over to the others.
    fn drop(&mut self) {
        for process in self.processes.iter().filter(|it| it.is_running()) {
            process.send_sigterm();
        }
    }
}

/// Returns whether the tests run against the reference implementation.
pub fn uses_reference_server() -> bool {
    std::env::var_os("TIDINGS_REFERENCE").is_some_and(|value| value == "1")
}

/// Returns whether the tests run against a cluster of three.
pub fn is_clustered() -> bool {
    std::env::var_os("TIDINGS_CLUSTERED").is_some_and(|value| value == "1")
}

fn spawn_server(profile: ServerProfile, args: &[&str], dir: &Path, log: &str) -> Process {
    let mut command = if uses_reference_server() {
        reference_server_command()
    } else {
        tidings_command()
    };
    command
        .args(["--listen", "127.0.0.1:0", "--profile", profile.name()])
        .args(args);
    command.current_dir(dir);
    Process::spawn_node("the server", command, &dir.join(log))
}

/// Waits for a log line that starts with `prefix`, and returns the address after it.
async fn wait_for_logged_address(process: &mut Process, prefix: &str) -> String {
    let address = |log: &str| {
        let (complete_lines, _) = log.rsplit_once('\n')?;
        let line = complete_lines
            .lines()
            .find_map(|line| line.strip_prefix(prefix))?;
        Some(line.trim().to_owned())
    };
    process
        .wait_for_log_match("address", START_TIMEOUT, address)
        .await
}

fn reference_server_command() -> Command {
    let mut command = Command::new("node");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("reference/server.mjs"));
    command
}

fn tidings_command() -> Command {
    let mut command = Command::new(crate::programs::program_path("conformance"));
    // The server would parse these variables as settings.
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("TIDINGS_")) {
        command.env_remove(name);
    }
    command
}
