//! Checks the gateway's environment variables by running `tidings doctor`.

use std::{collections::BTreeMap, env, path::PathBuf, process::Stdio};

use serde::Deserialize;
use tokio::process::Command;

const GATEWAY_EXECUTABLE_NAME: &str = "tidings";
/// Environment variables to check. Each entry has the variable's name, its label in the validation
/// report, and the subject of its `tidings doctor` finding.
const CHECKED_ENV_VARS: [(&str, &str, &str); 2] = [
    ("DATABASE_URL", "database", "mongodb"),
    ("SESSION_SECRET", "sessions", "settings"),
];

/// Error from running `tidings doctor`.
#[derive(Debug, thiserror::Error)]
enum DoctorError {
    #[error("`{GATEWAY_EXECUTABLE_NAME}` is not installed here")]
    NotInstalled,
    #[error(transparent)]
    NotStarted(#[from] std::io::Error),
    #[error("`{GATEWAY_EXECUTABLE_NAME} doctor` printed no valid report")]
    InvalidReport,
}

/// The part of the output of `tidings doctor --json` that the check reads.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DoctorReport {
    findings: Vec<Finding>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Finding {
    about: String,
    mark: String,
    what: String,
}

/// Result of checking one of the gateway's environment variables.
pub(super) struct EnvVarCheckResult {
    pub(super) report_label: &'static str,
    /// Whether the variable is valid. `None` if the check could not be run.
    pub(super) has_passed: Option<bool>,
    pub(super) detail: String,
}

/// Checks the values in `variables` of the gateway's environment variables, with one result for
/// each of `CHECKED_ENV_VARS`.
pub(super) async fn check_gateway_env_vars(
    variables: &BTreeMap<String, String>,
) -> Vec<EnvVarCheckResult> {
    let given: Vec<(&str, &String)> = CHECKED_ENV_VARS
        .iter()
        .filter_map(|(name, ..)| Some((*name, variables.get(*name).filter(|it| !it.is_empty())?)))
        .collect();
    let report = match given.is_empty() {
        true => Ok(DoctorReport::default()),
        false => run_doctor_command(&given).await,
    };
    let found = CHECKED_ENV_VARS.iter().map(|(name, report_label, about)| {
        let (has_passed, detail) = match &report {
            _ if !given.iter().any(|(given, _)| given == name) => (None, format!("{name} not set")),
            Err(reason) => (None, reason.to_string()),
            Ok(report) => parse_doctor_finding(report, about),
        };
        EnvVarCheckResult {
            report_label,
            has_passed,
            detail,
        }
    });
    found.collect()
}

/// Runs `tidings doctor` with the `given` environment variables and a nonexistent data directory.
async fn run_doctor_command(given: &[(&str, &String)]) -> Result<DoctorReport, DoctorError> {
    let sibling = env::current_exe().map(|path| path.with_file_name(GATEWAY_EXECUTABLE_NAME));
    let path = env::var_os("PATH").unwrap_or_default();
    let others = env::split_paths(&path).map(|dir| dir.join(GATEWAY_EXECUTABLE_NAME));
    let mut all = sibling.into_iter().chain(others);
    let program: PathBuf = all
        .find(|it| it.is_file())
        .ok_or(DoctorError::NotInstalled)?;
    let unused_dir = env::temp_dir().join(format!("tidings-validate-{}", std::process::id()));
    let output = Command::new(program)
        .args(["doctor", "--json", "--data-dir"])
        .arg(unused_dir)
        .envs(given.iter().copied())
        .stdin(Stdio::null())
        .output()
        .await?;
    serde_json::from_slice(&output.stdout).map_err(|_| DoctorError::InvalidReport)
}

/// Returns whether the subject `about` passed in a `tidings doctor` report, with a detail message.
/// A subject without a finding passes, unless the settings are invalid.
fn parse_doctor_finding(report: &DoctorReport, about: &str) -> (Option<bool>, String) {
    let finding_for = |about: &str| report.findings.iter().find(|it| it.about == about);
    match (finding_for(about), finding_for("settings")) {
        (Some(found), _) => {
            let text = found.what.split_whitespace().collect::<Vec<_>>().join(" ");
            (Some(found.mark != "problem"), text)
        }
        (None, None) => (Some(true), "accepted by the node".into()),
        (None, Some(_)) => (None, "the settings are invalid".into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn check_without_doctor_finding_passes_unless_settings_are_invalid() {
        let finding = |about: &str, mark: &str| {
            let report = json!({"findings": [{"about": about, "mark": mark, "what": "a\n  b"}]});
            DoctorReport::deserialize(report).unwrap()
        };
        let wrong = finding("settings", "problem");
        assert_eq!(
            parse_doctor_finding(&wrong, "settings"),
            (Some(false), "a b".into())
        );
        assert_eq!(parse_doctor_finding(&wrong, "mongodb").0, None);
        let good = finding("mongodb", "ok");
        assert_eq!(parse_doctor_finding(&good, "mongodb").0, Some(true));
        assert_eq!(parse_doctor_finding(&good, "settings").0, Some(true));
    }
}
