//! Reports the commands that the Redis listeners have refused.

use super::{CheckContext, Finding};
use crate::redis::RefusedCommandBody;

const CHECK_LABEL: &str = "redis";

/// Age from which a refusal counts as resolved.
const MAX_AGE_SECONDS: u64 = 24 * 3600;

pub(super) fn check_refused_commands(context: &CheckContext) -> Vec<Finding> {
    let report = context.node_probe.health_report();
    let refused = report.iter().flat_map(|it| &it.refused_redis_commands);
    refused.filter_map(assess_refusals).collect()
}

fn assess_refusals(refused: &RefusedCommandBody) -> Option<Finding> {
    let message = format!(
        "listen.{} refused {} ({} in total, last {} s ago)",
        refused.listener, refused.command, refused.count, refused.seconds_ago
    );
    (refused.seconds_ago < MAX_AGE_SECONDS)
        .then(|| Finding::warning(CHECK_LABEL, message).with_advice(refused.remedy.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_for_a_day() {
        for (seconds_ago, warns) in [(86_399, true), (86_400, false)] {
            let refused = RefusedCommandBody {
                seconds_ago,
                ..Default::default()
            };
            assert_eq!(assess_refusals(&refused).is_some(), warns);
        }
    }
}
