//! Checks the memory use of the recovery history.

use super::{CheckContext, Finding};

const TOPIC: &str = "history";

/// Checks the running node's report. Returns nothing if there is none.
pub(super) fn check(context: &CheckContext) -> Vec<Finding> {
    let Some(report) = context.node.report() else {
        return Vec::new();
    };
    let field = |key: &str| report["recovery"][key].as_u64();
    let (Some(bytes), Some(limit)) = (field("bytes"), field("limit")) else {
        // The node still runs an earlier version that does not report this.
        return Vec::new();
    };
    vec![assess_memory(bytes, limit)]
}

/// Warns above 90% of the limit, like the `TidingsHistoryFull` alert.
fn assess_memory(bytes: u64, limit: u64) -> Finding {
    let usage = format!("using {} of {} KiB", bytes >> 10, limit >> 10);
    if bytes as f64 <= 0.9 * limit as f64 {
        return Finding::ok(TOPIC, usage);
    }
    let message = format!("{usage}: events are being evicted early, or soon will be");
    Finding::warning(TOPIC, message)
        .with_advice("raise recovery.memory; see docs/operations.md, Metrics")
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn warns_above_90_percent_of_memory_limit() {
        assert_eq!(assess_memory(0, 64 << 20).severity, Severity::Ok);
        assert_eq!(assess_memory(57 << 20, 64 << 20).severity, Severity::Ok);
        assert_eq!(
            assess_memory(58 << 20, 64 << 20).severity,
            Severity::Warning
        );
    }
}
