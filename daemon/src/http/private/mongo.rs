//! Status and Prometheus metrics of the application's MongoDB.

use std::sync::atomic::Ordering::Relaxed;

use tidings_common::prometheus::MetricsPage;
use tidings_mongo::MongoHealth;
use tidings_util::timestamp::format_rfc3339;

use super::metrics::{self, MetricDef, metric_defs};
use crate::{
    auth::mongo_sessions::{self, LogoutDetectionMode},
    http::bodies::health::{ChangeStreamBody, LogoutDetectionBody, MongoBody},
    node::Node,
    streams::StreamMetrics,
};

/// Returns the MongoDB section of the detailed health, or `None` if MongoDB is not configured.
pub(super) fn status_body(node: &Node) -> Option<MongoBody> {
    let (status, degraded_since, message) = match node.mongo.as_ref()?.health() {
        MongoHealth::Unknown => ("unknown", None, None),
        MongoHealth::Up => ("ok", None, None),
        MongoHealth::Degraded { since_ms, reason } => {
            ("degraded", Some(format_rfc3339(since_ms)), Some(reason))
        }
    };
    let (sessions, streams) = (node.mongo_sessions.as_ref(), &node.change_stream_metrics);
    Some(MongoBody {
        status,
        degraded_since,
        message,
        logout: sessions.map(|it| logout_detection_body(it.watch_mode())),
        streams: streams.iter().map(|it| change_stream_body(it)).collect(),
    })
}

/// Describes how the node currently detects that sessions have ended.
fn logout_detection_body(mode: LogoutDetectionMode) -> LogoutDetectionBody {
    match mode {
        LogoutDetectionMode::WaitingForMongo => LogoutDetectionBody::Nothing,
        LogoutDetectionMode::ChangeStream => LogoutDetectionBody::ChangeStream,
        LogoutDetectionMode::Polling {
            fallback_reason,
            scanned_session_count,
            scan_duration_ms,
        } => LogoutDetectionBody::Recheck {
            message: fallback_reason,
            sessions: scanned_session_count,
            took_ms: scan_duration_ms,
        },
    }
}

fn change_stream_body(metrics: &StreamMetrics) -> ChangeStreamBody {
    ChangeStreamBody {
        name: metrics.stream_name.clone(),
        is_reading: metrics.is_stream_open.load(Relaxed),
        lag_seconds: metrics.lag_seconds(),
        emitted: metrics.emitted_changes.load(Relaxed),
        skipped: metrics.skipped_changes.load(Relaxed),
        lost: metrics.history_loss_count.load(Relaxed),
        lost_at: metrics.recent_history_loss_at_ms().map(format_rfc3339),
    }
}

/// Metrics reported for each change stream.
const CHANGE_STREAM_METRICS: [MetricDef<StreamMetrics, u64>; 6] = metric_defs! {
    "mongodb_stream_reading" = |it| u64::from(it.is_stream_open.load(Relaxed)),
        "1 if this node reads the stream, else 0.";
    "mongodb_stream_lag_seconds" = |it| it.lag_seconds(),
        "Age of this node's read position in the stream; 0 if another node reads it.";
    "mongodb_stream_emitted_total" = |it| it.emitted_changes.load(Relaxed), "Changes emitted as events.";
    "mongodb_stream_skipped_total" = |it| it.skipped_changes.load(Relaxed),
        "Changes that could not be converted to events.";
    "mongodb_stream_retried_total" = |it| it.retried_emits.load(Relaxed),
        "Emits of changes that were rejected and retried.";
    "mongodb_stream_lost_total" = |it| it.history_loss_count.load(Relaxed), "Number of times that changes were missed.";
};

/// Metrics of the sessions stored in MongoDB.
const SESSION_METRICS: [MetricDef<mongo_sessions::SessionCacheMetrics>; 4] = metric_defs! {
    "mongodb_sessions_malformed_total" = |it| it.malformed_documents.load(Relaxed) as f64,
        "Session documents that could not be parsed.";
    "mongodb_sessions_ended_total" = |it| it.ended_sessions.load(Relaxed) as f64,
        "Sessions in MongoDB that were detected to have ended.";
    "mongodb_session_streams_total" = |it| it.change_streams_opened.load(Relaxed) as f64,
        "Change streams opened on the sessions collection.";
    "mongodb_session_rounds_total" = |it| it.full_session_scans.load(Relaxed) as f64,
        "Rechecks of the sessions of all connected clients.";
};

/// Adds the MongoDB metrics to `page`, if MongoDB is configured.
pub(super) fn write_metrics(node: &Node, page: &mut MetricsPage) {
    let Some(mongo) = &node.mongo else { return };
    let (health, since_ms) = match mongo.health() {
        MongoHealth::Unknown => (0.0, 0),
        MongoHealth::Up => (2.0, 0),
        MongoHealth::Degraded { since_ms, .. } => (1.0, since_ms),
    };
    let help = "2 if MongoDB is healthy, 1 if it is degraded, 0 if it has not been contacted yet.";
    page.add_metric("mongodb_health", help, health);
    let help = "Time at which MongoDB became degraded, Unix time; 0 if it is not.";
    let since = since_ms / 1000;
    page.add_metric("mongodb_degraded_since_seconds", help, since as f64);
    let metrics = mongo.metrics();
    let operations = [
        (["answered"], metrics.answered_count as f64),
        (["late"], metrics.timed_out_count as f64),
        (["unreachable"], metrics.unreachable_count as f64),
        (["refused"], metrics.access_denied_count as f64),
        (["failed"], metrics.failed_count as f64),
        (["busy"], metrics.rejected_as_busy_count as f64),
    ];
    let help = "MongoDB operations, by outcome.";
    page.add_family("mongodb_operations_total", help, ["outcome"], operations);
    let help = "MongoDB operations in flight.";
    let in_flight = metrics.in_flight_count as f64;
    page.add_metric("mongodb_operations_under_way", help, in_flight);
    if let Some(sessions) = &node.mongo_sessions {
        write_session_metrics(sessions.metrics(), page);
    }
    if node.change_stream_metrics.is_empty() {
        return;
    }
    for (name, help, value) in CHANGE_STREAM_METRICS {
        let streams = node.change_stream_metrics.iter();
        let samples = streams.map(|it| ([&it.stream_name], value(it) as f64));
        page.add_family(name, help, ["stream"], samples);
    }
}

fn write_session_metrics(metrics: &mongo_sessions::SessionCacheMetrics, page: &mut MetricsPage) {
    let sources = [
        ("cached", &metrics.cache_hits),
        ("read", &metrics.mongo_reads),
        ("stale", &metrics.stale_cache_hits),
        ("unavailable", &metrics.failed_lookups),
    ];
    let sources = sources.map(|(source, count)| ([source], count.load(Relaxed) as f64));
    let help = "Session lookups in MongoDB, by source. While it is failing, they are stale (served from \
         the cache) or unavailable.";
    page.add_family("mongodb_sessions_total", help, ["source"], sources);
    metrics::write_metrics(metrics, &SESSION_METRICS, page);
}
