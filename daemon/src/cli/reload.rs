//! `tidings reload`: makes the running daemon reload its configuration.

use super::{CliError, admin, args::TargetNodeArgs};
use crate::{auth::admin_rpc, http::private::reload::ReloadReport};

/// Requests a reload and returns the formatted result.
pub(super) fn run(target: &TargetNodeArgs) -> Result<String, CliError> {
    admin::query_node_and_format_response(target, "POST", admin_rpc::RELOAD_PATH, format_result)
}

fn format_result(report: &ReloadReport) -> String {
    let mut text = match report.applied_settings.join(", ") {
        none if none.is_empty() => "no reloadable settings have changed\n".to_owned(),
        keys => format!("applied: {keys}\n"),
    };
    if let Some(count) = report.ended_membership_count {
        text += &format!("memberships ended: {count}\n");
    }
    if !report.settings_needing_restart.is_empty() {
        let keys = report.settings_needing_restart.join(", ");
        text += &format!("requires a restart: {keys}\n");
    }
    text.extend(
        report
            .access_warnings
            .iter()
            .map(|it| format!("warning: {it}\n")),
    );
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn output_ends_with_access_warnings() {
        let response = json!({"applied": ["channels.a"], "warnings": ["one", "two"]});
        assert_eq!(
            format_result(&admin::parse_response(&response).unwrap()),
            "applied: channels.a\nwarning: one\nwarning: two\n"
        );
    }

    #[test]
    fn output_lists_applied_settings_and_those_needing_restart() {
        let response = json!({"applied": ["http.origins", "channels.a"], "restart": ["node.name"], "endedMemberships": 2});
        assert_eq!(
            format_result(&admin::parse_response(&response).unwrap()),
            "applied: http.origins, channels.a\nmemberships ended: 2\nrequires a restart: node.name\n"
        );
        let nothing = json!({"applied": [], "restart": []});
        assert_eq!(
            format_result(&admin::parse_response(&nothing).unwrap()),
            "no reloadable settings have changed\n"
        );
    }
}
