//! Checks the memory use of the recovery history.

use super::{CheckContext, Finding};

const CHECK_LABEL: &str = "history";

/// Checks the recovery history's memory use in the running node's health report. Returns no
/// findings without such a report.
pub(super) fn check_history_memory(context: &CheckContext) -> Vec<Finding> {
    let Some(report) = context.node_probe.health_report() else {
        return Vec::new();
    };
    let history = &report.recovery;
    let mut findings = vec![assess_history_memory_usage(history.bytes, history.limit)];
    if let Some(limit) = context.config.recovery.memory {
        findings.extend(assess_space_for_records(history.record_bytes, limit as u64));
    }
    findings
}

/// Warns if a restart could evict records, which get only half of a full history.
fn assess_space_for_records(record_bytes: u64, limit: u64) -> Option<Finding> {
    (record_bytes > limit / 2).then(|| {
        let message = format!(
            "the clients' recovery records take {} KiB, over half of recovery.memory: some \
             clients may not recover after a restart",
            record_bytes >> 10
        );
        let needed_mib = (2 * record_bytes).div_ceil(1 << 20);
        let advice = format!("set recovery.memory to \"auto\", or to at least {needed_mib}MiB");
        Finding::warning(CHECK_LABEL, message).with_advice(advice)
    })
}

/// Warns if the recovery history uses more than 90% of its memory limit, like the
/// `TidingsHistoryFull` alert.
fn assess_history_memory_usage(bytes: u64, limit: u64) -> Finding {
    let usage = format!("using {} of {} KiB", bytes >> 10, limit >> 10);
    if bytes as f64 <= 0.9 * limit as f64 {
        return Finding::ok(CHECK_LABEL, usage);
    }
    let message = format!("{usage}: events are being evicted early, or soon will be");
    Finding::warning(CHECK_LABEL, message)
        .with_advice("raise recovery.memory; see docs/operations.md, Metrics")
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn warns_above_90_percent_of_memory_limit() {
        assert_eq!(
            assess_history_memory_usage(0, 64 << 20).severity,
            Severity::Ok
        );
        assert_eq!(
            assess_history_memory_usage(57 << 20, 64 << 20).severity,
            Severity::Ok
        );
        assert_eq!(
            assess_history_memory_usage(58 << 20, 64 << 20).severity,
            Severity::Warning
        );
    }
}
