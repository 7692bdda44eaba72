//! Checks the gateway's environment variables by running `tidings doctor`.

use std::{collections::BTreeMap, env, path::PathBuf, process::Stdio};

use serde_json::Value;
use tokio::process::Command;

const NODE_PROGRAM: &str = "tidings";
/// Each variable's name, its label in the report, and the subject of its `doctor` finding.
const CHECKED_VARIABLES: [(&str, &str, &str); 2] = [
    ("DATABASE_URL", "database", "mongodb"),
    ("SESSION_SECRET", "sessions", "settings"),
];

/// Result of checking one variable.
pub(super) struct VariableCheck {
    pub(super) subject: &'static str,
    /// `None` if the check could not be run.
    pub(super) passed: Option<bool>,
    pub(super) detail: String,
}

/// Checks each of the variables.
pub(super) async fn check_variables(variables: &BTreeMap<String, String>) -> Vec<VariableCheck> {
    let given: Vec<(&str, &String)> = CHECKED_VARIABLES
        .iter()
        .filter_map(|(name, ..)| Some((*name, variables.get(*name).filter(|it| !it.is_empty())?)))
        .collect();
    let report = match given.is_empty() {
        true => Ok(Value::Null),
        false => run_doctor(&given).await,
    };
    let found = CHECKED_VARIABLES.iter().map(|(name, subject, about)| {
        let (passed, detail) = match &report {
            _ if !given.iter().any(|(given, _)| given == name) => (None, format!("{name} not set")),
            Err(reason) => (None, reason.clone()),
            Ok(report) => parse_finding(report, about),
        };
        VariableCheck {
            subject,
            passed,
            detail,
        }
    });
    found.collect()
}

/// Runs `tidings doctor` with these variables and a nonexistent data directory.
async fn run_doctor(given: &[(&str, &String)]) -> Result<Value, String> {
    let missing = || format!("`{NODE_PROGRAM}` is not installed here");
    let sibling = env::current_exe().map(|path| path.with_file_name(NODE_PROGRAM));
    let path = env::var_os("PATH").unwrap_or_default();
    let others = env::split_paths(&path).map(|dir| dir.join(NODE_PROGRAM));
    let mut all = sibling.into_iter().chain(others);
    let program: PathBuf = all.find(|it| it.is_file()).ok_or_else(missing)?;
    let unused_dir = env::temp_dir().join(format!("tidings-validate-{}", std::process::id()));
    let output = Command::new(program)
        .args(["doctor", "--json", "--data-dir"])
        .arg(unused_dir)
        .envs(given.iter().copied())
        .stdin(Stdio::null())
        .output()
        .await
        .map_err(|error| error.to_string())?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| format!("`{NODE_PROGRAM} doctor` printed no valid report"))
}

/// Extracts the finding for `about`. A subject without a finding passes, unless the settings are
/// invalid.
fn parse_finding(report: &Value, about: &str) -> (Option<bool>, String) {
    let all = report["findings"].as_array().into_iter().flatten();
    let finding_for = |about: &str| all.clone().find(|it| it["about"] == about);
    match (finding_for(about), finding_for("settings")) {
        (Some(found), _) => {
            let text = found["what"].as_str().unwrap_or_default();
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            (Some(found["mark"] != "problem"), text)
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
    fn unmentioned_check_passes_unless_settings_failed() {
        let finding = |about: &str, mark: &str| json!({"findings": [{"about": about, "mark": mark, "what": "a\n  b"}]});
        let wrong = finding("settings", "problem");
        assert_eq!(
            parse_finding(&wrong, "settings"),
            (Some(false), "a b".into())
        );
        assert_eq!(parse_finding(&wrong, "mongodb").0, None);
        let good = finding("mongodb", "ok");
        assert_eq!(parse_finding(&good, "mongodb").0, Some(true));
        assert_eq!(parse_finding(&good, "settings").0, Some(true));
    }
}
