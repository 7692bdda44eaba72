//! Checks the cluster key and the connectivity to the seed nodes.

use std::{net::SocketAddr, os::unix::fs::MetadataExt, path::Path};

use futures_util::future::join_all;
use tidings_cluster::{
    ClusterKey, ProbeError, ProbeResponse,
    address::{can_reach_address_family, resolve_seed},
    probe_cluster_node,
    proto::PROTOCOL_VERSION,
};

use super::{CheckContext, Finding};
use crate::{config::ClusterKeySource, gateway::ListenAddresses};

const CHECK_LABEL: &str = "cluster";

/// Seconds by which a node backdates its cluster certificate. The certificate is reissued after
/// `CERT_RENEWAL_SECS`; see `identity` in the cluster crate.
const CERT_BACKDATE_SECS: i64 = 3600;
const CERT_RENEWAL_SECS: i64 = 8 * 3600;

/// Largest clock difference to a peer that is tolerated without a warning.
const MAX_CLOCK_SKEW_SECS: i64 = 5;

pub(super) async fn check_cluster(context: &CheckContext) -> Vec<Finding> {
    let cluster = &context.config.cluster;
    let Some(source) = &cluster.key else {
        return vec![Finding::ok(
            CHECK_LABEL,
            "not configured; this is a standalone node",
        )];
    };
    let key = match source.load_key() {
        Ok(key) => key,
        Err(error) => {
            return vec![
                Finding::problem(CHECK_LABEL, format!("cluster.key = {source}: {error}"))
                    .with_advice(
                        "copy the key from another node, or create one with tidings cluster key",
                    ),
            ];
        }
    };
    let mut findings = vec![match source {
        ClusterKeySource::File(path) => assess_key_file(path),
        ClusterKeySource::Inline(_) => Finding::ok(CHECK_LABEL, "the inline key is valid"),
    }];
    findings.extend(
        context
            .node_probe
            .health_report()
            .into_iter()
            .flat_map(assess_health_report),
    );
    if cluster.seeds.is_empty() {
        findings.push(Finding::ok(
            CHECK_LABEL,
            "no seeds are configured; other nodes must connect to this one",
        ));
    }
    let reached = cluster
        .seeds
        .iter()
        .map(|seed| check_seed_node(context, &key, seed));
    findings.extend(join_all(reached).await.into_iter().flatten());
    findings
}

/// Converts the running node's health report into findings.
fn assess_health_report(report: &serde_json::Value) -> Vec<Finding> {
    let strings = |key: &str| {
        let items = report[key].as_array().into_iter().flatten();
        items.filter_map(serde_json::Value::as_str)
    };
    let not_joined = strings("joinProblems").map(|cause| {
        Finding::problem(CHECK_LABEL, format!("the node has not joined: {cause}"))
            .with_advice("the node keeps retrying and becomes ready once it reaches another node")
    });
    let faults = strings("reasons").filter_map(|reason| match reason {
        "no_quorum" => Some(
            Finding::problem(
                CHECK_LABEL,
                "the node is cut off from the majority of its cluster",
            )
            .with_advice("start or replace the missing nodes, repair the network between them, or lower cluster.size"),
        ),
        "events_not_kept" => Some(
            Finding::problem(CHECK_LABEL, "recoverable events are not being committed")
                .with_advice("run tidings cluster slots to see which nodes are away, and check the disk"),
        ),
        "peer_unreachable" => Some(
            Finding::problem(
                CHECK_LABEL,
                "a peer is alive, but has no link to or from this node",
            )
            .with_advice("run tidings cluster status to see which peer; UDP must be open in both directions"),
        ),
        _ => None,
    });
    not_joined.chain(faults).collect()
}

fn assess_key_file(path: &Path) -> Finding {
    let label = path.display();
    let mode = path
        .metadata()
        .map_or(0, |metadata| metadata.mode() & 0o777);
    match mode & 0o007 {
        0 => Finding::ok(CHECK_LABEL, format!("the key {label} is readable")),
        _ => Finding::warning(
            CHECK_LABEL,
            format!("the key {label} is accessible to all users (mode {mode:o})"),
        )
        .with_advice(format!(
            "chmod o-rwx {label}; if it may have leaked, create a new key"
        )),
    }
}

async fn check_seed_node(context: &CheckContext, key: &ClusterKey, seed: &str) -> Vec<Finding> {
    let cluster = &context.config.cluster;
    let addresses = match resolve_seed(seed, cluster.listen).await {
        Ok(addresses) => addresses,
        Err(error) => return vec![seed_dns_failure_finding(seed, &error.to_string())],
    };
    let listening = ListenAddresses::read_file(&context.config.node.data_dir).unwrap_or_default();
    let own = cluster
        .advertised_address()
        .or(listening.and_then(|it| it.cluster));
    let is_other = |address: &SocketAddr| Some(*address) != own;
    let others: Vec<_> = addresses.into_iter().filter(is_other).collect();
    if others.is_empty() {
        return vec![Finding::ok(
            CHECK_LABEL,
            format!("{seed} is this node itself"),
        )];
    }
    let reached = others.into_iter().map(async |address| {
        let reached =
            match own.is_none_or(|own| can_reach_address_family(cluster.listen, own, address)) {
                true => probe_cluster_node(key, &cluster.name, address).await,
                false => Err(ProbeError::WrongAddressFamily),
            };
        assess_seed_node_connection(seed, address, &reached, context.now_unix_secs)
    });
    join_all(reached).await
}

fn seed_dns_failure_finding(seed: &str, error: &str) -> Finding {
    Finding::problem(CHECK_LABEL, format!("{seed} does not resolve: {error}"))
        .with_advice("check cluster.seeds and this machine's DNS configuration")
}

fn assess_seed_node_connection(
    seed: &str,
    address: SocketAddr,
    reached: &Result<ProbeResponse, ProbeError>,
    now: i64,
) -> Finding {
    let label = match seed == address.to_string() {
        true => seed.to_owned(),
        false => format!("{seed} ({address})"),
    };
    match reached {
        Ok(reached) if reached.protocol_version != PROTOCOL_VERSION => Finding::problem(
            CHECK_LABEL,
            format!(
                "{label} uses cluster protocol version {}, but this node uses {PROTOCOL_VERSION}",
                reached.protocol_version
            ),
        )
        .with_advice("run the same release on all nodes"),
        Ok(reached) => {
            let skew = reached
                .certificate
                .as_deref()
                .and_then(certificate_issued_at);
            match skew.map_or(0, |issued_at| clock_skew_lower_bound_secs(issued_at, now)) {
                0 => Finding::ok(CHECK_LABEL, format!("{label} is reachable")),
                skew => Finding::warning(
                    CHECK_LABEL,
                    format!(
                        "{label} is reachable, but its clock differs from this one by at least \
                         {skew} s"
                    ),
                )
                .with_advice(
                    "synchronize the clocks of all nodes: timedatectl set-ntp true, or chrony",
                ),
            }
        }
        Err(error) => Finding::problem(CHECK_LABEL, format!("{label}: {error}"))
            .with_advice(error.troubleshooting_hint()),
    }
}

/// Returns when a peer issued its certificate, by the peer's clock.
fn certificate_issued_at(certificate: &[u8]) -> Option<i64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_before.timestamp() + CERT_BACKDATE_SECS)
}

/// Returns a lower bound, in seconds, on the clock skew to a peer whose current certificate was
/// issued at `issued_at`. Returns 0 if that is negligible.
fn clock_skew_lower_bound_secs(issued_at: i64, now: i64) -> i64 {
    let behind = issued_at - now;
    let ahead = now - issued_at - CERT_RENEWAL_SECS;
    match behind.max(ahead) {
        skew if skew > MAX_CLOCK_SKEW_SECS => skew,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn clock_skew_is_derived_from_certificate() {
        assert_eq!(clock_skew_lower_bound_secs(1000, 1000), 0);
        assert_eq!(
            clock_skew_lower_bound_secs(1000, 1000 + CERT_RENEWAL_SECS),
            0
        );
        assert_eq!(clock_skew_lower_bound_secs(1000, 900), 100);
        assert_eq!(
            clock_skew_lower_bound_secs(1000, 1100 + CERT_RENEWAL_SECS),
            100
        );
    }

    #[test]
    fn probe_errors_include_advice() {
        let at: SocketAddr = "10.0.0.1:7946".parse().unwrap();
        let found = |reached| assess_seed_node_connection("a:7946", at, &reached, 0);
        let late = found(Err(ProbeError::Timeout));
        assert_eq!(late.message, "a:7946 (10.0.0.1:7946): no answer within 3 s");
        let other = found(Err(ProbeError::WrongCluster));
        assert!(other.advice.unwrap().starts_with("cluster.name"));
        let later = ProbeResponse {
            protocol_version: PROTOCOL_VERSION + 1,
            certificate: None,
        };
        assert_eq!(found(Ok(later)).severity, Severity::Problem);
    }
}
