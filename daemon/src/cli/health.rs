//! `tidings health`: health check of the local node, for container runtimes and deploy scripts.

use serde_json::Value;

use super::{CliError, admin, args::TargetNodeArgs};
use crate::app::admin_rpc;

/// The node reports that it is not serving. Holds its status and reasons.
#[derive(Debug, thiserror::Error)]
#[error("the node is not serving: {0}")]
pub(super) struct UnhealthyError(String);

/// Queries the node's health. Returns the output if the status is `ok` or `degraded`.
pub(super) fn run(target: &TargetNodeArgs) -> Result<String, CliError> {
    let mut report = Value::Null;
    let output =
        admin::query_node_and_format_response(target, "GET", admin_rpc::HEALTH_PATH, |output| {
            report = output.clone();
            format!("{}\n", format_health_summary(output))
        })?;
    if target.json {
        report = serde_json::from_str(&output).unwrap_or_default();
    }
    let mut reasons = report["reasons"].as_array().into_iter().flatten();
    let is_withdrawn = reasons.any(|it| it == crate::http::health::WITHDRAWN_REASON);
    match report["status"].as_str() {
        Some("ok" | "degraded") if !is_withdrawn => Ok(output),
        _ => Err(UnhealthyError(format_health_summary(&report)).into()),
    }
}

/// Returns the status of a health report with its reasons, as in `degraded: no_quorum`.
pub(super) fn format_health_summary(report: &Value) -> String {
    let status = report["status"].as_str().unwrap_or_default();
    let reasons = report["reasons"].as_array().into_iter().flatten();
    let reasons: Vec<&str> = reasons.filter_map(Value::as_str).collect();
    match reasons.is_empty() {
        true => status.to_owned(),
        false => format!("{status}: {}", reasons.join(", ")),
    }
}
