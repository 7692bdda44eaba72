//! `tidings doctor`: diagnoses a node and its host, and suggests fixes.
//!
//! | module | checks |
//! |---|---|
//! | `finding` | PURE: results and their formatting |
//! | `machine` | open file limit, clock and sysctls |
//! | `data_dir` | data directory, disk and store |
//! | `failures` | recent refusals, losses and delays |
//! | `history` | memory use of recoverable rooms |
//! | `link` | presence of linked Socket.IO servers |
//! | `redis` | commands that the Redis listeners have refused |
//! | `hooks` | reachability of hook URLs |
//! | `logins` | reachability of key sets and of the route for logins |
//! | `ports` | listener addresses |
//! | `certificate` | the `[tls]` files or the stored ACME certificate |
//! | `cluster` | cluster key, seeds, and the peers' clocks and channels |
//! | `mongo` | MongoDB connectivity, privileges, collections and fields |
//! | `url` | a public address, from the outside; replaces all other checks |
//!
//! All checks are read-only, and every external request has a timeout.

use std::{io, path::Path, time::Duration};

use serde::Serialize;
use tidings_common::clock::now_ms;
use tidings_config::Config;

use super::{
    CliError,
    admin::{self, ClientError},
    args::DoctorArgs,
};
use crate::http::{bodies::health::DetailedHealthBody, health::Status};

mod certificate;
mod cluster;
mod data_dir;
mod failures;
mod finding;
mod history;
mod hooks;
mod link;
mod logins;
mod machine;
mod mongo;
mod ports;
mod redis;
pub(super) mod url;

use finding::{Finding, Severity};

/// Timeout for a check that accesses the disk.
const DISK_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Input shared by all checks.
struct CheckContext {
    config: Config,
    node_probe: NodeProbeResult,
    now_unix_secs: i64,
}

/// The result of all checks.
#[derive(Serialize)]
struct DoctorOutput<'a> {
    problems: usize,
    warnings: usize,
    findings: &'a [Finding],
}

/// Result of probing the admin socket in the data directory.
enum NodeProbeResult {
    /// No node is running.
    NotRunning,
    /// The socket is inaccessible, so it is unknown whether a node is running.
    Unknown,
    /// A node is running but returned no health report.
    Unresponsive,
    /// A node is running and returned this health report.
    Responding(Box<DetailedHealthBody>),
}

impl NodeProbeResult {
    fn is_running(&self) -> bool {
        matches!(self, Self::Unresponsive | Self::Responding(_))
    }

    fn health_report(&self) -> Option<&DetailedHealthBody> {
        match self {
            Self::Responding(report) => Some(report),
            Self::NotRunning | Self::Unknown | Self::Unresponsive => None,
        }
    }
}

/// Returns the finding for a check that was skipped because it is unknown whether a node is
/// running.
fn skipped_check_finding(about: &'static str) -> Finding {
    Finding::warning(about, "skipped: cannot determine whether a node is running")
        .with_advice("fix the node problem above first")
}

/// A check that may block on disk I/O.
type BlockingCheck = fn(&CheckContext) -> Vec<Finding>;

/// Runs all checks. Returns the output, and `true` if no problem was found.
pub(super) fn run(args: &DoctorArgs) -> Result<(String, bool), CliError> {
    let target = &args.target;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.map_err(admin::AdminError::StartRuntime)?;
    let findings = runtime.block_on(async {
        if let Some(address) = &args.url {
            return Box::pin(url::check_url(address, args.origin.as_deref())).await;
        }
        match &admin::TargetNode::resolve(target) {
            Ok(target_node) => match target_node.settings() {
                Ok(config) => run_checks(config.clone()).await,
                Err(error) => vec![
                    invalid_settings_finding(&error),
                    probe_node(&target_node.admin_socket_path).await.1,
                ],
            },
            Err(error) => vec![invalid_settings_finding(error)],
        }
    });
    // Do not let a hung disk delay the exit.
    runtime.shutdown_background();
    let count = |mark| findings.iter().filter(|it| it.severity == mark).count();
    let report = DoctorOutput {
        problems: count(Severity::Problem),
        warnings: count(Severity::Warning),
        findings: &findings,
    };
    let text = admin::format_output(target, &report, |it| finding::format_report(it.findings));
    Ok((text, report.problems == 0))
}

/// Returns the finding for an invalid configuration.
fn invalid_settings_finding(error: &admin::AdminError) -> Finding {
    Finding::problem("settings", error.to_string()).with_advice(
        "fix the settings; note that secrets which systemd passes only to the service \
         (/etc/credstore) are not visible here; see docs/operations.md, Running commands",
    )
}

async fn run_checks(config: Config) -> Vec<Finding> {
    let (probe, first) = probe_node(&config.node.admin_socket_path()).await;
    let context = std::sync::Arc::new(CheckContext {
        config,
        node_probe: probe,
        now_unix_secs: (now_ms() / 1000) as i64,
    });
    let mut findings = vec![first];
    let local: [(&str, BlockingCheck); 5] = [
        ("open files", machine::check_open_file_limit),
        ("machine", machine::check_kernel_and_clock),
        ("data folder", data_dir::check_data_dir),
        ("ports", ports::check_ports),
        ("certificate", certificate::check_certificate),
    ];
    for (about, check) in local {
        let context = context.clone();
        let task = tokio::task::spawn_blocking(move || check(&context));
        match tokio::time::timeout(DISK_CHECK_TIMEOUT, task).await {
            Ok(Ok(found)) => findings.extend(found),
            _ => findings.push(
                Finding::problem(
                    about,
                    format!("check timed out after {DISK_CHECK_TIMEOUT:?}"),
                )
                .with_advice("a disk or network file system is hanging; check dmesg and mount"),
            ),
        }
    }
    let access_warnings = context.config.access_warnings().into_iter();
    findings.extend(access_warnings.map(|it| Finding::warning("access", it)));
    findings.extend(failures::check_recent_failures(&context));
    findings.extend(history::check_history_memory(&context));
    findings.extend(link::check_linked_servers(&context));
    findings.extend(redis::check_refused_commands(&context));
    findings.extend(hooks::check_hooks(&context).await);
    findings.extend(logins::check_logins(&context).await);
    let (cluster, mongo) = tokio::join!(
        cluster::check_cluster(&context),
        mongo::check_mongodb(&context)
    );
    findings.extend(cluster);
    findings.extend(mongo);
    findings
}

/// Fetches the node's own health report.
async fn probe_node(socket: &Path) -> (NodeProbeResult, Finding) {
    const NODE_CHECK_LABEL: &str = "node";
    match admin::fetch_detailed_health(socket).await {
        Ok(Some(report)) => {
            let status = super::health::format_health_summary(&report.status, &report.reasons);
            let finding = match report.status.as_str() {
                it if it == Status::Ok.name() => {
                    Finding::ok(NODE_CHECK_LABEL, "running and healthy")
                }
                it if it == Status::Degraded.name() => Finding::warning(
                    NODE_CHECK_LABEL,
                    format!("running, but a component is failing ({status})"),
                )
                .with_advice("see the findings below and the log"),
                _ => Finding::problem(
                    NODE_CHECK_LABEL,
                    format!("running, but not serving: {status}"),
                )
                .with_advice("see the log and docs/operations.md, Health"),
            };
            (NodeProbeResult::Responding(Box::new(report)), finding)
        }
        Ok(None) => {
            let dir = socket.parent().unwrap_or(socket);
            let message = format!("no node is running in {}", dir.display());
            (
                NodeProbeResult::NotRunning,
                Finding::ok(NODE_CHECK_LABEL, message),
            )
        }
        Err(error) => {
            let (probe, advice) = classify_client_error(&error);
            (
                probe,
                Finding::problem(NODE_CHECK_LABEL, error.to_string()).with_advice(advice),
            )
        }
    }
}

/// Maps a failed health request to the node's state and to advice.
fn classify_client_error(error: &ClientError) -> (NodeProbeResult, &'static str) {
    match error {
        ClientError::NoResponse { .. } => (
            NodeProbeResult::Unresponsive,
            "the node is hung or suspended; check its log and its threads (top -H), then run \
             systemctl restart tidings; systemd's watchdog does that after 30 s",
        ),
        ClientError::Rejected { .. } | ClientError::InvalidResponse(_) => {
            (NodeProbeResult::Unresponsive, "see the node's log")
        }
        ClientError::Unreachable { error, .. }
            if error.kind() == io::ErrorKind::PermissionDenied =>
        {
            (NodeProbeResult::Unknown, "run this as the node's user")
        }
        ClientError::Unreachable { .. } | ClientError::DaemonNotRunning(_) => (
            NodeProbeResult::Unknown,
            "node.data_dir must be a directory owned by the node's user",
        ),
    }
}
