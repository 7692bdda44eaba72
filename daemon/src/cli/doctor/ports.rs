//! Checks that the configured addresses are free, or are in use by the running node.

use std::{
    io,
    net::{Ipv6Addr, SocketAddr},
    process::Command,
};

use tidings_util::sockets::{bind_udp, listen_tcp};

use super::{CheckContext, Finding, NodeProbeResult, skipped_check_finding};
use crate::gateway::ListenAddresses;

const CHECK_LABEL: &str = "ports";

pub(super) fn check_ports(context: &CheckContext) -> Vec<Finding> {
    let config = &context.config;
    let mut configured = vec![
        ("listen.public", "public", config.listen.public),
        ("listen.private", "private", config.listen.private),
    ];
    if let Some(redis) = config.listen.redis {
        configured.push(("listen.redis", "redis", redis));
    }
    if let Some(pubsub) = config.listen.pubsub {
        configured.push(("listen.pubsub", "pubsub", pubsub));
    }
    if let Some(quic) = config.listen.quic {
        configured.push(("listen.quic", "quic", quic));
    }
    if config.cluster.key.is_some() {
        configured.push(("cluster.listen", "cluster", config.cluster.listen));
    }
    if matches!(context.node_probe, NodeProbeResult::Unknown) {
        return vec![skipped_check_finding(CHECK_LABEL)];
    }
    if context.node_probe.is_running() {
        let listening = match ListenAddresses::read_file(&config.node.data_dir) {
            Ok(Some(listening)) => listening,
            Ok(None) => {
                let message = "the node has not reported its listeners yet";
                return vec![
                    Finding::warning(CHECK_LABEL, message)
                        .with_advice("it is still starting; try again"),
                ];
            }
            Err(error) => {
                let message = format!("cannot read the node's listener addresses: {error}");
                return vec![
                    Finding::warning(CHECK_LABEL, message).with_advice("restart the node"),
                ];
            }
        };
        // For the cluster, the node reports its advertised address.
        let cluster = configured
            .iter_mut()
            .find(|(_, name, _)| *name == "cluster");
        if let Some(configured) = cluster {
            let key = match config.cluster.advertise {
                Some(_) => "cluster.advertise",
                None => "cluster.listen",
            };
            // If the settings do not fix the address, any detected one is correct.
            let at = config.cluster.advertised_address().or(listening.cluster);
            *configured = (key, "cluster", at.unwrap_or(configured.2));
        }
        let ours = |(key, name, address): &(&'static str, &str, SocketAddr)| {
            assess_listener(key, *address, bound_listener_address(&listening, name))
        };
        return configured.iter().map(ours).collect();
    }
    let free = |(key, name, address): (&'static str, &str, SocketAddr)| {
        // Bind as the node does: TCP succeeds even while connections of an earlier run linger.
        let bound = match name {
            "cluster" | "quic" => bind_udp(address).map(drop),
            _ => listen_tcp(address, 1).map(drop),
        };
        assess_bind_result(key, address, bound)
    };
    configured
        .into_iter()
        .map(free)
        .chain(check_systemd_socket_unit())
        .collect()
}

/// Reports if systemd has stopped `tidings.socket` because the node repeatedly failed to start.
fn check_systemd_socket_unit() -> Option<Finding> {
    let args = ["show", "--property=Result", "--value", "tidings.socket"];
    let output = Command::new("systemctl").args(args).output().ok()?;
    let hit_trigger_limit = output.stdout.starts_with(b"trigger-limit-hit");
    hit_trigger_limit.then(|| {
        let message = "systemd stopped tidings.socket because the node repeatedly failed to start";
        let advice = "fix the cause, then run systemctl restart tidings.socket tidings";
        Finding::problem(CHECK_LABEL, message).with_advice(advice)
    })
}

/// Returns the address of the named listener, and whether it came from socket activation.
fn bound_listener_address(listening: &ListenAddresses, name: &str) -> Option<(SocketAddr, bool)> {
    let at = match name {
        "public" => Some(listening.public),
        "private" => Some(listening.private),
        "redis" => listening.redis,
        "pubsub" => listening.pubsub,
        "quic" => listening.quic,
        _ => listening.cluster,
    };
    let is_activated = listening
        .socket_activated_listeners
        .iter()
        .any(|is_activated| is_activated == name);
    at.map(|at| (at, is_activated))
}

fn assess_listener(key: &str, configured: SocketAddr, used: Option<(SocketAddr, bool)>) -> Finding {
    const ADDRESS_MISMATCH_ADVICE: &str = "restart the node if its settings have changed since it started; otherwise run this \
         command with the service's environment; see docs/operations.md, Running commands";
    let verb = if key == "cluster.advertise" {
        "advertises"
    } else {
        "listens on"
    };
    match used {
        Some((at, true)) => Finding::ok(
            CHECK_LABEL,
            format!("{key}: systemd listens on {at} for the node"),
        ),
        Some((at, _)) if is_bound_as_configured(at, configured) => {
            Finding::ok(CHECK_LABEL, format!("{key}: the node {verb} {at}"))
        }
        Some((at, _)) => {
            let message = format!("{key} = {configured}, but the node {verb} {at}");
            Finding::warning(CHECK_LABEL, message).with_advice(ADDRESS_MISMATCH_ADVICE)
        }
        None => Finding::warning(CHECK_LABEL, format!("{key} = {configured} is not in use"))
            .with_advice(ADDRESS_MISMATCH_ADVICE),
    }
}

/// Port 0 matches any port, and `[::]` becomes `0.0.0.0` where the kernel has no IPv6.
fn is_bound_as_configured(bound: SocketAddr, configured: SocketAddr) -> bool {
    let is_fallback = configured.ip() == Ipv6Addr::UNSPECIFIED && bound.ip().is_unspecified();
    (bound.ip() == configured.ip() || is_fallback) && [0, bound.port()].contains(&configured.port())
}

fn assess_bind_result(key: &str, address: SocketAddr, bound: io::Result<()>) -> Finding {
    let Err(error) = bound else {
        return Finding::ok(CHECK_LABEL, format!("{key} = {address} is free"));
    };
    let advice = match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "find the process with ss -lnptu sport = :{}; if it is tidings.socket, this is \
             expected",
            address.port()
        ),
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 require privileges; use tidings.socket and see docs/installing.md, \
             Socket activation"
                .to_owned()
        }
        io::ErrorKind::AddrNotAvailable => {
            "this machine has no such address; check ip address, or use [::]".to_owned()
        }
        _ => format!("choose another {key}"),
    };
    Finding::problem(CHECK_LABEL, format!("{key} = {address}: {error}")).with_advice(advice)
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn listener_that_differs_from_settings_is_a_warning() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let mark = |configured: &str, at: &str, is_activated| {
            assess_listener("k", address(configured), Some((address(at), is_activated))).severity
        };
        assert_eq!(mark("127.0.0.1:1", "127.0.0.1:1", false), Severity::Ok);
        assert_eq!(mark("127.0.0.1:0", "127.0.0.1:1", false), Severity::Ok);
        assert_eq!(mark("127.0.0.1:2", "127.0.0.1:1", false), Severity::Warning);
        assert_eq!(mark("127.0.0.1:0", "0.0.0.0:1", false), Severity::Warning);
        assert_eq!(mark("127.0.0.1:2", "0.0.0.0:443", true), Severity::Ok);
        assert_eq!(
            assess_listener("k", address("127.0.0.1:2"), None).severity,
            Severity::Warning
        );
    }
}
