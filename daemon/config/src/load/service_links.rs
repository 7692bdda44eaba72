//! PURE: recognizes variables that Kubernetes and Docker inject for a service named `tidings*`.

/// Returns whether a variable is a Kubernetes service link or a Docker container link.
pub(super) fn is_container_injected_var(name: &str, value: &str) -> bool {
    let Some(rest) = name.strip_prefix("TIDINGS_") else {
        return false;
    };
    // Docker re-exports the linked container's own variables, which may look like settings.
    let (head, is_setting) = rest
        .split_once("__")
        .map_or((rest, false), |it| (it.0, true));
    if head.starts_with("ENV_") || head.contains("_ENV_") {
        return true;
    }
    let words: Vec<&str> = rest.split('_').collect();
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    // The service name may have any number of words, so try every suffix.
    (0..words.len()).any(|at| match words[at..] {
        ["SERVICE" | "PORT", _, ..] if at == 0 => true,
        ["SERVICE", "HOST"] => true,
        ["SERVICE", "PORT", ..] => is_port(value),
        ["PORT", port, "TCP" | "UDP" | "SCTP", ..] => is_port(port),
        ["PORT"] => ["tcp://", "udp://", "sctp://"]
            .iter()
            .any(|it| value.starts_with(it)),
        ["NAME"] => !is_setting && value.starts_with('/'),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers the variable formats from the Kubernetes "Service" page (Discovering services) and
    /// from `ToEnv` in moby's `daemon/links/links.go`.
    #[test]
    fn container_injected_vars_are_recognized() {
        for service in [
            "TIDINGS",
            "TIDINGS_API",
            "TIDINGS_LOG",
            "TIDINGS_EU_1_CLUSTER",
        ] {
            for (suffix, value) in [
                ("SERVICE_HOST", "fd00::1"),
                ("SERVICE_PORT", "8081"),
                ("SERVICE_PORT_HTTP_API", "8081"),
                ("PORT", "udp://10.0.0.1:7946"),
                ("PORT_7946_UDP", "udp://10.0.0.1:7946"),
                ("PORT_8081_TCP_PROTO", "tcp"),
                ("PORT_8081_TCP_PORT", "8081"),
                ("PORT_9_SCTP_ADDR", "10.0.0.1"),
                ("PORT_8080_TCP_PORT_END", "8081"),
                ("NAME", "/web/tidings"),
                ("ENV_TIDINGS_CLUSTER__SIZE", "3"),
            ] {
                let name = format!("{service}_{suffix}");
                assert!(is_container_injected_var(&name, value), "{name}");
            }
        }
    }

    #[test]
    fn settings_are_not_mistaken_for_container_injected_vars() {
        for (name, value) in [
            ("TIDINGS_PORT", "8080"),
            ("TIDINGS_LISTEN_PORT", "8080"),
            ("TIDINGS_NODE_NAME", "gw-1"),
            ("TIDINGS_NODE__NAME", "/gw-1"),
            ("TIDINGS_CLUSTER_SEEDS", "a:1"),
            ("TIDINGS_API_KEY", "0123456789abcdef"),
            ("TIDINGS_CHANNELS__MY_ENV_A__CLASS", "live"),
            ("TIDINGS_ENV", "production"),
        ] {
            assert!(!is_container_injected_var(name, value), "{name}");
        }
    }
}
