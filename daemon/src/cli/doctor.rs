//! `tidings doctor`: diagnoses a node and its host, and suggests fixes.
//!
//! | module | checks |
//! |---|---|
//! | `finding` | PURE: results and their formatting |
//! | `machine` | open file limit, clock and sysctls |
//! | `data_dir` | data directory, disk and store |
//! | `history` | memory use of recoverable rooms |
//! | `link` | presence of linked Socket.IO servers |
//! | `hooks` | reachability of hook URLs |
//! | `ports` | listener addresses |
//! | `certificate` | the `[tls]` files or the stored ACME certificate |
//! | `cluster` | cluster key and seeds |
//! | `mongo` | MongoDB connectivity and privileges |
//!
//! All checks are read-only, and every external request has a timeout.

use std::{io, path::Path, time::Duration};

use serde_json::{Value, json};

use super::{
    CliError,
    admin::{self, ClientError},
    args::Target,
};
use crate::{clock::now_ms, config::Config};

mod certificate;
mod cluster;
mod data_dir;
mod finding;
mod history;
mod hooks;
mod link;
mod machine;
mod mongo;
mod ports;

use finding::{Finding, Severity};

/// Timeout for a check that accesses the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Input shared by all checks.
struct CheckContext {
    config: Config,
    node: NodeProbe,
    now: i64,
}

/// Result of probing the admin socket in the data directory.
enum NodeProbe {
    /// No node is running.
    NotRunning,
    /// The socket is inaccessible, so it is unknown whether a node is running.
    Unknown,
    /// A node is running but returned no health report.
    Unresponsive,
    /// A node is running and returned this health report.
    Responding(Value),
}

impl NodeProbe {
    fn is_running(&self) -> bool {
        matches!(self, Self::Unresponsive | Self::Responding(_))
    }

    fn report(&self) -> Option<&Value> {
        match self {
            Self::Responding(report) => Some(report),
            Self::NotRunning | Self::Unknown | Self::Unresponsive => None,
        }
    }
}

/// Returns the finding for a check that was skipped because it is unknown whether a node is
/// running.
fn skipped(about: &'static str) -> Finding {
    Finding::warning(about, "skipped: cannot determine whether a node is running")
        .with_advice("fix the node problem above first")
}

/// A check that may block on disk I/O.
type BlockingCheck = fn(&CheckContext) -> Vec<Finding>;

/// Runs all checks. Returns the output, and `true` if no problem was found.
pub(super) fn run(target: &Target) -> Result<(String, bool), CliError> {
    let target_node = admin::TargetNode::resolve(target);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.map_err(admin::AdminError::Runtime)?;
    let findings = runtime.block_on(async {
        match &target_node {
            Ok(target_node) => match target_node.settings() {
                Ok(config) => run_checks(config.clone()).await,
                Err(error) => vec![
                    invalid_settings(&error),
                    probe_node(&target_node.socket).await.1,
                ],
            },
            Err(error) => vec![invalid_settings(error)],
        }
    });
    // Do not let a hung disk delay the exit.
    runtime.shutdown_background();
    let is_healthy = findings.iter().all(|it| it.severity != Severity::Problem);
    let text = match target.json {
        true => {
            let count = |mark| findings.iter().filter(|it| it.severity == mark).count();
            let (problems, warnings) = (count(Severity::Problem), count(Severity::Warning));
            let report = json!({
                "problems": problems, "warnings": warnings, "findings": findings,
            });
            format!("{report}\n")
        }
        false => finding::format_report(&findings),
    };
    Ok((text, is_healthy))
}

/// Returns the finding for an invalid configuration.
fn invalid_settings(error: &admin::AdminError) -> Finding {
    Finding::problem("settings", error.to_string()).with_advice(
        "fix the settings; note that secrets which systemd passes only to the service \
         (/etc/credstore) are not visible here; see docs/operations.md, Running",
    )
}

async fn run_checks(config: Config) -> Vec<Finding> {
    let (probe, first) = probe_node(&config.node.admin_socket()).await;
    let context = std::sync::Arc::new(CheckContext {
        config,
        node: probe,
        now: (now_ms() / 1000) as i64,
    });
    let mut findings = vec![first];
    let local: [(&str, BlockingCheck); 5] = [
        ("open files", machine::check_open_files),
        ("machine", machine::check_kernel_and_clock),
        ("data folder", data_dir::check),
        ("ports", ports::check),
        ("certificate", certificate::check),
    ];
    for (about, check) in local {
        let context = context.clone();
        let task = tokio::task::spawn_blocking(move || check(&context));
        match tokio::time::timeout(DISK_TIMEOUT, task).await {
            Ok(Ok(found)) => findings.extend(found),
            _ => findings.push(
                Finding::problem(about, format!("check timed out after {DISK_TIMEOUT:?}"))
                    .with_advice("a disk or network file system is hanging; check dmesg and mount"),
            ),
        }
    }
    findings.extend(history::check(&context));
    findings.extend(link::check(&context));
    findings.extend(hooks::check(&context).await);
    let (cluster, mongo) = tokio::join!(cluster::check(&context), mongo::check(&context));
    findings.extend(cluster);
    findings.extend(mongo);
    findings
}

/// Fetches the node's own health report.
async fn probe_node(socket: &Path) -> (NodeProbe, Finding) {
    const TOPIC: &str = "node";
    match admin::fetch_detailed_health(socket).await {
        Ok(Some(report)) => {
            let status = super::health::summary(&report);
            let finding = match report["status"].as_str().unwrap_or_default() {
                "ok" => Finding::ok(TOPIC, "running and healthy"),
                "degraded" => Finding::warning(
                    TOPIC,
                    format!("running, but a component is failing ({status})"),
                )
                .with_advice("see the findings below and the log"),
                _ => Finding::problem(TOPIC, format!("running, but not serving: {status}"))
                    .with_advice("see the log and docs/operations.md, Health"),
            };
            (NodeProbe::Responding(report), finding)
        }
        Ok(None) => {
            let dir = socket.parent().unwrap_or(socket);
            let message = format!("no node is running in {}", dir.display());
            (NodeProbe::NotRunning, Finding::ok(TOPIC, message))
        }
        Err(error) => {
            let (probe, advice) = classify_client_error(&error);
            (
                probe,
                Finding::problem(TOPIC, error.to_string()).with_advice(advice),
            )
        }
    }
}

/// Maps a failed health request to the node's state and to advice.
fn classify_client_error(error: &ClientError) -> (NodeProbe, &'static str) {
    match error {
        ClientError::NoResponse { .. } => (
            NodeProbe::Unresponsive,
            "the node is hung or suspended; check its log and its threads (top -H), then run \
             systemctl restart tidings; systemd's watchdog does that after 30 s",
        ),
        ClientError::Rejected { .. } => (NodeProbe::Unresponsive, "see the node's log"),
        ClientError::Unreachable { error, .. }
            if error.kind() == io::ErrorKind::PermissionDenied =>
        {
            (NodeProbe::Unknown, "run this as the node's user")
        }
        ClientError::Unreachable { .. } | ClientError::NotRunning(_) => (
            NodeProbe::Unknown,
            "node.data_dir must be a directory owned by the node's user",
        ),
    }
}
