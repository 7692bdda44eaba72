//! Checks that linked namespaces have a Socket.IO server.

use super::{CheckContext, Finding};

const TOPIC: &str = "link";

/// Checks the running node's report. Returns nothing if there is none.
pub(super) fn check(context: &CheckContext) -> Vec<Finding> {
    let servers = context.node.report().map(|report| &report["backends"]);
    let servers = servers.filter(|servers| servers.is_object());
    let Some(servers) = servers else {
        return Vec::new();
    };
    let linked = servers["linked"].as_array().map_or(0, Vec::len);
    let waiting = servers["clientsWaiting"].as_u64().unwrap_or_default();
    vec![assess_links(linked, waiting)]
}

/// Warns if no server is linked, like the `TidingsNoBackend` alert.
fn assess_links(linked: usize, waiting: u64) -> Finding {
    if linked > 0 {
        return Finding::ok(TOPIC, format!("linked Socket.IO servers: {linked}"));
    }
    let message = match waiting {
        0 => "no Socket.IO server is linked; clients of linked namespaces would have to wait"
            .to_owned(),
        _ => format!("no Socket.IO server is linked, and {waiting} clients are waiting for one"),
    };
    Finding::warning(TOPIC, message)
        .with_advice("start one with @tidings/socket.io; see docs/moving.md")
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn missing_linked_server_is_a_warning() {
        assert_eq!(assess_links(1, 0).severity, Severity::Ok);
        assert_eq!(assess_links(0, 0).severity, Severity::Warning);
        assert_eq!(assess_links(0, 3).severity, Severity::Warning);
    }
}
