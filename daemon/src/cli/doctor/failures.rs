//! Reports what has recently failed for the node's clients and applications.

use super::{CheckContext, Finding};

const CHECK_LABEL: &str = "failures";

pub(super) fn check_recent_failures(context: &CheckContext) -> Vec<Finding> {
    let report = context.node_probe.health_report();
    let failures = report.iter().flat_map(|it| &it.recent_failures);
    failures
        .map(|it| Finding::warning(CHECK_LABEL, &it.message).with_advice(&it.remedy))
        .collect()
}
