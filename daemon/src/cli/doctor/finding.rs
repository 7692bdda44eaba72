//! PURE: results of checks and their text format.

use std::fmt::Write;

use serde::Serialize;

/// Severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// No action is needed.
    Ok,
    /// Works now, but may fail or become slow.
    Warning,
    /// Does not work.
    Problem,
    /// Was not checked.
    Skipped,
}

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// Component that was checked.
    #[serde(rename = "about")]
    pub(super) check_label: &'static str,
    #[serde(rename = "mark")]
    pub(super) severity: Severity,
    /// Description of the result.
    #[serde(rename = "what")]
    pub(super) message: String,
    /// Suggested fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) advice: Option<String>,
}

impl Finding {
    fn new(check_label: &'static str, severity: Severity, message: impl Into<String>) -> Self {
        Self {
            check_label,
            severity,
            message: message.into(),
            advice: None,
        }
    }

    pub(super) fn ok(topic: &'static str, message: impl Into<String>) -> Self {
        Self::new(topic, Severity::Ok, message)
    }

    pub(super) fn warning(topic: &'static str, message: impl Into<String>) -> Self {
        Self::new(topic, Severity::Warning, message)
    }

    pub(super) fn problem(topic: &'static str, message: impl Into<String>) -> Self {
        Self::new(topic, Severity::Problem, message)
    }

    pub(super) fn skipped(topic: &'static str, message: impl Into<String>) -> Self {
        Self::new(topic, Severity::Skipped, message)
    }

    pub(super) fn with_advice(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into());
        self
    }
}

/// Formats findings as aligned text, one per line.
pub(super) fn format_report(findings: &[Finding]) -> String {
    let width = findings.iter().map(|it| it.check_label.len()).max();
    let width = width.unwrap_or_default();
    let mut text = String::new();
    for Finding {
        check_label,
        severity,
        message,
        advice,
    } in findings
    {
        let severity = match severity {
            Severity::Ok => "ok",
            Severity::Warning => "warning",
            Severity::Problem => "problem",
            Severity::Skipped => "skipped",
        };
        // Messages from other sources may span several lines.
        let message = message.split_whitespace().collect::<Vec<_>>().join(" ");
        let advice = advice.as_ref().map(|it| format!(" → {it}"));
        let advice = advice.unwrap_or_default();
        writeln!(
            text,
            "{severity:7}  {check_label:width$}  {message}{advice}"
        )
        .expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_one_line_per_finding() {
        let findings = [
            Finding::ok("node", "none runs"),
            Finding::warning("clock", "it is\n late").with_advice("chronyc tracking"),
        ];
        assert_eq!(
            format_report(&findings),
            "ok       node   none runs\n\
             warning  clock  it is late → chronyc tracking\n"
        );
    }
}
