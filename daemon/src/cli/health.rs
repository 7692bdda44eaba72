//! `tidings health`: health check of the local node, for container runtimes and deploy scripts.

use super::{CliError, admin, args::TargetNodeArgs};
use crate::{
    auth::admin_rpc,
    http::{
        bodies::health::HealthBody,
        health::{Status, WITHDRAWN_REASON},
    },
};

/// The node reports that it is not serving. Holds its status and reasons.
#[derive(Debug, thiserror::Error)]
#[error("the node is not serving: {0}")]
pub(super) struct UnhealthyError(String);

/// Queries the node's health. Returns the output if the status is `ok` or `degraded`.
pub(super) fn run(target: &TargetNodeArgs) -> Result<String, CliError> {
    let response = admin::send_request_to_running_node(target, "GET", admin_rpc::HEALTH_PATH)?;
    let HealthBody { status, reasons } = admin::parse_response(&response)?;
    let summary = format_health_summary(&status, &reasons);
    let is_serving = status == Status::Ok.name() || status == Status::Degraded.name();
    if !is_serving || reasons.iter().any(|it| it == WITHDRAWN_REASON) {
        return Err(UnhealthyError(summary).into());
    }
    Ok(admin::format_output(target, &response, |_| summary + "\n"))
}

/// Returns the status of a health report with its reasons, as in `degraded: no_quorum`.
pub(super) fn format_health_summary(status: &str, reasons: &[String]) -> String {
    match reasons.is_empty() {
        true => status.to_owned(),
        false => format!("{status}: {}", reasons.join(", ")),
    }
}
