//! Checks that linked namespaces have a Socket.IO server.

use super::{CheckContext, Finding};

const CHECK_LABEL: &str = "link";

/// Checks in the running node's health report that a Socket.IO server is linked. Returns no
/// findings without such a report.
pub(super) fn check_linked_servers(context: &CheckContext) -> Vec<Finding> {
    let servers = context
        .node_probe
        .health_report()
        .and_then(|report| report.linked_servers.as_ref());
    let Some(servers) = servers else {
        return Vec::new();
    };
    let (linked, waiting) = (servers.linked.len(), servers.clients_waiting);
    vec![assess_linked_servers(linked, waiting)]
}

/// Warns if no server is linked, like the `TidingsNoBackend` alert.
fn assess_linked_servers(linked: usize, waiting: u64) -> Finding {
    if linked > 0 {
        return Finding::ok(CHECK_LABEL, format!("linked Socket.IO servers: {linked}"));
    }
    let message = match waiting {
        0 => "no Socket.IO server is linked; clients of linked namespaces would have to wait"
            .to_owned(),
        _ => format!("no Socket.IO server is linked, and {waiting} clients are waiting for one"),
    };
    Finding::warning(CHECK_LABEL, message).with_advice(
        "start one with @tidings/socket.io; see docs/moving.md. To serve the built-in channels \
         instead, list / in [[namespaces]]",
    )
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn missing_linked_server_is_a_warning() {
        assert_eq!(assess_linked_servers(1, 0).severity, Severity::Ok);
        assert_eq!(assess_linked_servers(0, 0).severity, Severity::Warning);
        assert_eq!(assess_linked_servers(0, 3).severity, Severity::Warning);
    }
}
