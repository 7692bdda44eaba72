//! Checks the cluster key, the connectivity to the seed nodes, and the links, clocks and channels
//! of the other nodes.

use std::{net::SocketAddr, ops::RangeInclusive, os::unix::fs::MetadataExt, path::Path};

use futures_util::future::join_all;
use tidings_cluster::{
    ClusterKey, ProbeError, ProbeResponse,
    address::{can_reach_address_family, resolve_seed},
    link_quality::MIN_SUPPORTED_MBIT_PER_SEC,
    probe_cluster_node,
    proto::PROTOCOL_VERSION,
};
use tidings_common::clock::now_ms;
use tidings_config::ClusterKeySource;
use tidings_dataplane::peers::clock_offset::ClockOffset;

use super::{CheckContext, Finding};
use crate::{
    auth::admin_rpc::CLUSTER_STATUS_PATH,
    cli::{
        admin,
        cluster::{
            describe_differing_channels, describe_missing_nodes, describe_unsupported_links,
            format_percentage,
        },
    },
    gateway::ListenAddresses,
    http::bodies::{cluster::ClusterBody, health::DetailedHealthBody},
};

const CHECK_LABEL: &str = "cluster";
const JOIN_ADVICE: &str = "the nodes keep retrying; see docs/trouble.md, A node does not join";

/// Seconds by which a node backdates its cluster certificate; see `identity` in the cluster crate.
const CERT_BACKDATE_SECS: i64 = 3600;
/// Maximum age of the certificate that a node presents.
const CERT_MAX_AGE_SECS: i64 = 1;

/// Largest clock difference that is tolerated when it is estimated from a peer's certificate.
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
    let (seeds, peers) = tokio::join!(join_all(reached), check_peers(context, &key));
    findings.extend(seeds.into_iter().flatten().chain(peers));
    findings
}

/// Checks the running node's links, and compares its peers' channels and clocks with its own.
async fn check_peers(context: &CheckContext, key: &ClusterKey) -> Vec<Finding> {
    let Some(health) = context.node_probe.health_report() else {
        return Vec::new();
    };
    let socket = context.config.node.admin_socket_path();
    let status: ClusterBody = match admin::fetch_report(&socket, CLUSTER_STATUS_PATH).await {
        Ok(status) => status.unwrap_or_default(),
        Err(error) => {
            let message = format!("cannot list the peers: {error}");
            return vec![Finding::warning(CHECK_LABEL, message).with_advice("see the node's log")];
        }
    };
    let missing = describe_missing_nodes(&status).map(|message| {
        Finding::warning(CHECK_LABEL, message)
            .with_advice("start or replace the missing nodes, or lower cluster.size")
    });
    let channels = describe_differing_channels(&status)
        .into_iter()
        .map(|difference| {
            Finding::warning(CHECK_LABEL, difference)
                .with_advice("give all nodes the same [channels], and reload or restart them")
        });
    // A peer that is listed as dead or left may have restarted with a clock that keeps it out.
    let peers = status.peers.iter().flatten();
    let clocks = peers.map(async |peer| {
        let (name, address) = (&peer.name, peer.address.parse().ok()?);
        if let Some(offset) = peer.clock_offset_ms.map(ClockOffset)
            && offset.is_excessive()
        {
            return Some(clock_offset_finding(name, offset));
        }
        let started_at = now_unix_secs();
        let settings = &context.config.cluster;
        let reached = probe_cluster_node(key, &settings.name, &settings.label, address).await;
        let probed_at = started_at..=now_unix_secs();
        let is_skewed = match &reached {
            Ok(response) => clock_skew_secs(response, &probed_at) > 0,
            Err(error) => matches!(error, ProbeError::ClockSkew),
        };
        is_skewed.then(|| assess_probe(name, address, &reached, &probed_at))
    });
    let refusals = status
        .refusals
        .iter()
        .filter(|it| !health.join_problems.contains(it))
        .map(|refusal| Finding::problem(CHECK_LABEL, refusal.clone()).with_advice(JOIN_ADVICE));
    channels
        .chain(refusals)
        .chain(missing)
        .chain(assess_links(&status))
        .chain(join_all(clocks).await.into_iter().flatten())
        .collect()
}

fn clock_offset_finding(peer: &str, offset: ClockOffset) -> Finding {
    let message = format!(
        "{peer}: its clock differs from this one ({offset}), which can undo logouts and removals"
    );
    Finding::warning(CHECK_LABEL, message).with_advice(ProbeError::ClockSkew.troubleshooting_hint())
}

/// Reports the round trip and loss of each link.
fn assess_links(status: &ClusterBody) -> impl Iterator<Item = Finding> {
    let peers = status.peers.iter().flatten();
    let supported = peers.filter(|it| it.is_alive && !it.has_high_loss && !it.has_high_round_trip);
    let supported = supported.filter_map(|peer| {
        let (name, ms) = (&peer.name, peer.round_trip_ms?);
        let loss = peer
            .packet_loss
            .map_or_else(|| "not yet known".to_owned(), format_percentage);
        let message = format!("link to {name}: round trip {ms:.1} ms, packet loss {loss}");
        Some(Finding::ok(CHECK_LABEL, message))
    });
    let warnings = describe_unsupported_links(status).into_iter();
    supported.chain(warnings.map(|message| {
        Finding::warning(CHECK_LABEL, message).with_advice(format!(
            "repair the network or move the node; a saturated link has the same signs, and needs \
             at least {MIN_SUPPORTED_MBIT_PER_SEC} Mbit/s"
        ))
    }))
}

fn now_unix_secs() -> i64 {
    (now_ms() / 1000) as i64
}

/// Converts the running node's health report into findings.
fn assess_health_report(report: &DetailedHealthBody) -> Vec<Finding> {
    let not_joined = report.join_problems.iter().map(|cause| {
        Finding::problem(CHECK_LABEL, format!("the node has not joined: {cause}"))
            .with_advice(JOIN_ADVICE)
    });
    let faults = report.reasons.iter().filter_map(|reason| match reason.as_str() {
        // The address is then the cause, and this advice would mislead.
        "no_quorum" if report.reasons.iter().any(|it| it == "address_unreachable") => None,
        "no_quorum" => Some(
            Finding::problem(
                CHECK_LABEL,
                "the node is cut off from the majority of its cluster",
            )
            .with_advice("start the missing nodes, repair the network, or lower cluster.size; if their disks are \
                 lost, run tidings cluster forget; see docs/cluster.md, Forgetting a node"),
        ),
        "events_not_kept" => Some(
            Finding::problem(CHECK_LABEL, "recoverable events are not being committed")
                .with_advice("run tidings cluster slots to see which nodes are away, and check the disk"),
        ),
        "packet_loss" => Some(
            Finding::problem(CHECK_LABEL, "the node has given up its slots because of packet loss")
                .with_advice("repair this machine's network; the node then returns by itself"),
        ),
        "peer_unreachable" => Some(
            Finding::problem(
                CHECK_LABEL,
                "a peer is alive, but has no link to or from this node",
            )
            .with_advice("run tidings cluster status to see which peer; UDP must be open in both directions"),
        ),
        "slots_unsettled" => Some(
            Finding::problem(CHECK_LABEL, "some slots stay without an owner, or with several")
                .with_advice("compare tidings cluster slots on all nodes, and restart the node that disagrees"),
        ),
        "gossip_stuck" => Some(
            Finding::problem(CHECK_LABEL, "a linked node does not answer this node's gossip")
                .with_advice("the log names that node; restart it, or this one if no node answers"),
        ),
        "address_unreachable" => Some(
            Finding::problem(CHECK_LABEL, "other nodes cannot connect to the address that this node advertises")
                .with_advice("check cluster.advertise and firewalls, then restart this node if its address has changed"),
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
        let started_at = now_unix_secs();
        let reached =
            match own.is_none_or(|own| can_reach_address_family(cluster.listen, own, address)) {
                true => probe_cluster_node(key, &cluster.name, &cluster.label, address).await,
                false => Err(ProbeError::WrongAddressFamily),
            };
        assess_probe(seed, address, &reached, &(started_at..=now_unix_secs()))
    });
    join_all(reached).await
}

fn seed_dns_failure_finding(seed: &str, error: &str) -> Finding {
    Finding::problem(CHECK_LABEL, format!("{seed} does not resolve: {error}"))
        .with_advice("check cluster.seeds and this machine's DNS configuration")
}

/// Assesses the probe of a seed or peer, which ran during the Unix seconds `probed_at`.
fn assess_probe(
    name: &str,
    address: SocketAddr,
    reached: &Result<ProbeResponse, ProbeError>,
    probed_at: &RangeInclusive<i64>,
) -> Finding {
    let label = match name == address.to_string() {
        true => name.to_owned(),
        false => format!("{name} ({address})"),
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
        Ok(reached) => match clock_skew_secs(reached, probed_at) {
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
        },
        Err(error) => Finding::problem(CHECK_LABEL, format!("{label}: {error}"))
            .with_advice(error.troubleshooting_hint()),
    }
}

/// Returns a lower bound, in seconds, on the clock skew to a probed node, or 0 if it is negligible.
fn clock_skew_secs(response: &ProbeResponse, probed_at: &RangeInclusive<i64>) -> i64 {
    let peer_time = response
        .certificate
        .as_deref()
        .and_then(peer_time_of_handshake);
    peer_time.map_or(0, |it| clock_skew_lower_bound_secs(&it, probed_at))
}

/// Returns the period in which a peer presents this certificate, by the peer's clock.
fn peer_time_of_handshake(certificate: &[u8]) -> Option<RangeInclusive<i64>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let issued_at = parsed.validity().not_before.timestamp() + CERT_BACKDATE_SECS;
    Some(issued_at..=issued_at + CERT_MAX_AGE_SECS)
}

/// Returns the gap between two clocks' ranges for the same moment, or 0 if it is negligible.
fn clock_skew_lower_bound_secs(peer: &RangeInclusive<i64>, own: &RangeInclusive<i64>) -> i64 {
    let behind = peer.start() - own.end();
    let ahead = own.start() - peer.end();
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
        let skew = |own| clock_skew_lower_bound_secs(&(1000..=1000 + CERT_MAX_AGE_SECS), &own);
        let skew_at = |now| skew(now..=now);
        assert_eq!(skew_at(1000), 0);
        assert_eq!(skew_at(1000 + CERT_MAX_AGE_SECS), 0);
        assert_eq!(skew_at(900), 100);
        assert_eq!(skew_at(1100 + CERT_MAX_AGE_SECS), 100);
        assert_eq!(skew(900..=1000), 0, "a slow probe is not skew");
    }

    #[test]
    fn probe_errors_include_advice() {
        let at: SocketAddr = "10.0.0.1:7946".parse().unwrap();
        let found = |reached| assess_probe("a:7946", at, &reached, &(0..=0));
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
