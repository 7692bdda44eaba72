//! Check of the node's variables in an environment, by `tidings doctor`.

use std::{collections::BTreeMap, env, path::PathBuf, process::Stdio};

use serde_json::Value;
use tokio::process::Command;

const PROGRAM: &str = "tidings";
/// The variables, what they are for, and what the program calls that.
const VARIABLES: [(&str, &str, &str); 2] = [
    ("DATABASE_URL", "database", "mongodb"),
    ("SESSION_SECRET", "sessions", "settings"),
];

/// What was found out about a variable.
pub(super) struct Found {
    pub(super) what: &'static str,
    /// None, if nobody could look.
    pub(super) is_good: Option<bool>,
    pub(super) detail: String,
}

/// Looks at each of the variables.
pub(super) async fn look(variables: &BTreeMap<String, String>) -> Vec<Found> {
    let given: Vec<(&str, &String)> = VARIABLES
        .iter()
        .filter_map(|(name, ..)| Some((*name, variables.get(*name).filter(|it| !it.is_empty())?)))
        .collect();
    let said = match given.is_empty() {
        true => Ok(Value::Null),
        false => ask(&given).await,
    };
    let found = VARIABLES.iter().map(|(name, what, about)| {
        let (is_good, detail) = match &said {
            _ if !given.iter().any(|(given, _)| given == name) => (None, format!("{name} not set")),
            Err(why) => (None, why.clone()),
            Ok(said) => read(said, about),
        };
        Found {
            what,
            is_good,
            detail,
        }
    });
    found.collect()
}

/// Has the program look at a node that does not exist yet, with these variables.
async fn ask(given: &[(&str, &String)]) -> Result<Value, String> {
    let missing = || format!("`{PROGRAM}` is not installed here");
    let beside = env::current_exe().map(|path| path.with_file_name(PROGRAM));
    let path = env::var_os("PATH").unwrap_or_default();
    let others = env::split_paths(&path).map(|folder| folder.join(PROGRAM));
    let mut all = beside.into_iter().chain(others);
    let program: PathBuf = all.find(|it| it.is_file()).ok_or_else(missing)?;
    let nowhere = env::temp_dir().join(format!("tidings-validate-{}", std::process::id()));
    let output = Command::new(program)
        .args(["doctor", "--json", "--data-dir"])
        .arg(nowhere)
        .envs(given.iter().copied())
        .stdin(Stdio::null())
        .output()
        .await
        .map_err(|error| error.to_string())?;
    serde_json::from_slice(&output.stdout).map_err(|_| format!("`{PROGRAM} doctor` says nothing"))
}

/// What it says about something; nothing is wrong with settings that it does not mention.
fn read(said: &Value, about: &str) -> (Option<bool>, String) {
    let all = said["findings"].as_array().into_iter().flatten();
    let its = |about: &str| all.clone().find(|it| it["about"] == about);
    match (its(about), its("settings")) {
        (Some(found), _) => {
            let text = found["what"].as_str().unwrap_or_default();
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            (Some(found["mark"] != "problem"), text)
        }
        (None, None) => (Some(true), "the node takes it".into()),
        (None, Some(_)) => (None, "the settings are wrong".into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_not_mentioned_is_good_unless_nobody_looked() {
        let finding = |about: &str, mark: &str| json!({"findings": [{"about": about, "mark": mark, "what": "a\n  b"}]});
        let wrong = finding("settings", "problem");
        assert_eq!(read(&wrong, "settings"), (Some(false), "a b".into()));
        assert_eq!(read(&wrong, "mongodb").0, None);
        let good = finding("mongodb", "ok");
        assert_eq!(read(&good, "mongodb").0, Some(true));
        assert_eq!(read(&good, "settings").0, Some(true));
    }
}
