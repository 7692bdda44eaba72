//! `GET /health`, `/health/ready` and `/health/live`, on both listeners.

mod convergence;
mod monitor;
mod recent;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, StatusCode};
use tidings_dataplane::shard::context::NodePhase;
use tidings_mongo::MongoHealth;
use tidings_storage::Health;

use super::{bodies::health::HealthBody, public::json_response};
use crate::{json::to_json_text, node::Node};
pub(crate) use monitor::run as monitor;

/// Minimum duration of a fault before it is reported, since every failover causes some faults
/// briefly.
const FAULT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Overall health of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The node is healthy.
    Ok,
    /// The node is serving, but a dependency is failing.
    Degraded,
    /// A component, such as storage or a shard, is not responding.
    Stuck,
    /// The node is not serving yet.
    Starting,
    /// The node is moving its clients away before shutdown.
    Draining,
    /// Storage has failed, so the node cannot persist data.
    Failed,
}

/// The kind of health check, which determines the HTTP status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthCheckKind {
    /// Whether the node should get traffic.
    Readiness,
    /// Whether the node should be left running, as a restart would not help.
    Liveness,
}

/// A status with its reasons.
#[derive(Debug)]
pub(crate) struct HealthReport {
    pub(crate) current_status: Status,
    /// Reasons why the node is degraded or still starting.
    pub(crate) reasons: Vec<&'static str>,
}

impl Status {
    /// Returns the name used in responses.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Stuck => "stuck",
            Self::Starting => "starting",
            Self::Draining => "draining",
            Self::Failed => "failed",
        }
    }
}

impl HealthReport {
    pub(super) fn to_body(&self) -> HealthBody {
        HealthBody {
            status: self.current_status.name().to_owned(),
            reasons: self.reasons.iter().map(|&it| it.to_owned()).collect(),
        }
    }
}

/// The name of a reason for degraded health, and a function that checks whether it applies to a
/// node.
type DegradationCheck = (&'static str, fn(&Node) -> bool);

/// Reason reported while the node is waiting to join its cluster.
const CLUSTER_NOT_JOINED_REASON: &str = "not_joined";

/// Reason reported while the node leaves its traffic to healthy peers, because of its disk or network.
pub(crate) const WITHDRAWN_REASON: &str = "withdrawn";

/// Reasons why a serving node can be degraded.
const DEGRADATION_CHECKS: [DegradationCheck; 15] = [
    ("no_quorum", |node| {
        node.cluster_health.has_no_quorum.load(Relaxed)
    }),
    ("events_not_kept", |node| {
        node.recovery_service.is_enabled() && node.cluster_health.are_commits_failing.load(Relaxed)
    }),
    ("peer_unreachable", |node| {
        node.cluster_health.has_disconnected_peer.load(Relaxed)
    }),
    ("storage", |node| {
        matches!(node.recovery_service.store().health(), Health::Degraded(_))
    }),
    ("mongodb", |node| {
        let health = node.mongo.as_ref().map(|mongo| mongo.health());
        matches!(health, Some(MongoHealth::Degraded { .. }))
    }),
    ("missed_changes", |node| {
        node.change_stream_metrics
            .iter()
            .any(|it| it.recent_history_loss_at_ms().is_some())
    }),
    ("no_certificate", |node| {
        node.certificate.is_missing_or_invalid()
    }),
    ("memory", |node| node.memory_budget.is_shedding()),
    ("history_interrupted", |node| {
        node.cluster_health.was_history_interrupted.load(Relaxed)
    }),
    (WITHDRAWN_REASON, |node| {
        node.recovery_service.event_log().is_withdrawn()
    }),
    ("packet_loss", |node| {
        node.recovery_service.event_log().has_packet_loss()
    }),
    ("slots_unsettled", |node| {
        node.cluster_health.has_unsettled_slots.load(Relaxed)
    }),
    ("gossip_stuck", |node| {
        node.cluster_health.is_gossip_stuck.load(Relaxed)
    }),
    ("address_unreachable", |node| {
        node.cluster_health.is_not_dialable.load(Relaxed)
    }),
    ("sender_backlog", |node| {
        node.hub.sender_queues.lagging_count.load(Relaxed) > 0
    }),
];

/// Returns the names of all reasons that a [`Report`] can have.
pub(crate) fn all_health_reason_names() -> impl Iterator<Item = &'static str> {
    let names = DEGRADATION_CHECKS.into_iter().map(|(name, _)| name);
    names.chain([CLUSTER_NOT_JOINED_REASON])
}

/// Returns the node's current status.
pub fn current_status(node: &Node) -> Status {
    build_report(node).current_status
}

/// Returns the node's status, and the reasons for it.
pub(crate) fn build_report(node: &Node) -> HealthReport {
    let mut reasons = Vec::new();
    let current_status = match (node.phase(), node.recovery_service.store().health()) {
        (NodePhase::Draining | NodePhase::Closed, _) => Status::Draining,
        (NodePhase::Ready, _) if node.is_unresponsive() => Status::Stuck,
        (_, Health::Stalled(_)) => Status::Stuck,
        (_, Health::Failed(_)) => Status::Failed,
        (NodePhase::Starting, _) => {
            reasons.extend(node.relay().cluster().map(|_| CLUSTER_NOT_JOINED_REASON));
            Status::Starting
        }
        (NodePhase::Ready, Health::Ok | Health::Degraded(_)) => {
            let applying = DEGRADATION_CHECKS
                .iter()
                .filter(|(_, applies)| applies(node));
            reasons.extend(applying.map(|(name, _)| *name));
            match reasons.is_empty() {
                true => Status::Ok,
                false => Status::Degraded,
            }
        }
    };
    HealthReport {
        current_status,
        reasons,
    }
}

/// Builds the response to a health check.
pub(crate) fn respond_to_probe(node: &Node, probe: HealthCheckKind) -> Response<Full<Bytes>> {
    let report = build_report(node);
    let code = match (report.current_status, probe) {
        (_, HealthCheckKind::Readiness) if report.reasons.contains(&WITHDRAWN_REASON) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        (Status::Ok | Status::Degraded, _)
        | (Status::Starting | Status::Draining, HealthCheckKind::Liveness) => StatusCode::OK,
        (Status::Stuck | Status::Failed, _)
        | (Status::Starting | Status::Draining, HealthCheckKind::Readiness) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    json_response(code, to_json_text(&report.to_body()))
}
