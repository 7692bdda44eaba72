//! Status and Prometheus metrics of the application's MongoDB.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use tidings_storage::mongo::MongoHealth;

use super::metrics::{self, MetricDef, metric_defs};
use crate::{
    app::{
        accounts::rfc3339,
        mongo_sessions::{self, WatchMode},
    },
    node::Node,
    prometheus::MetricsPage,
    streams::StreamMetrics,
};

/// Returns the MongoDB section of the detailed health, or `null` if MongoDB is not configured.
pub(super) fn status_json(node: &Node) -> Value {
    let Some(mongo) = &node.mongo else {
        return Value::Null;
    };
    let mut status_json = match mongo.health() {
        MongoHealth::Unknown => json!({ "status": "unknown" }),
        MongoHealth::Up => json!({ "status": "ok" }),
        MongoHealth::Degraded { since_ms, reason } => json!({
            "status": "degraded",
            "since": rfc3339(since_ms),
            "message": reason,
        }),
    };
    if let Some(sessions) = &node.mongo_sessions {
        status_json["logout"] = logout_detection_json(&sessions.watch_mode());
    }
    let streams: Vec<_> = node.streams.iter().map(|it| stream_json(it)).collect();
    status_json["streams"] = json!(streams);
    status_json
}

/// Describes how the node currently detects that sessions have ended.
fn logout_detection_json(mode: &WatchMode) -> Value {
    match mode {
        WatchMode::Waiting => json!({ "by": "nothing" }),
        WatchMode::ChangeStream => json!({ "by": "changeStream" }),
        WatchMode::Polling {
            reason,
            sessions,
            took_ms,
        } => json!({
            "by": "recheck",
            "message": reason,
            "sessions": sessions,
            "tookMs": took_ms,
        }),
    }
}

fn stream_json(metrics: &StreamMetrics) -> Value {
    json!({
        "name": metrics.name,
        "reading": metrics.is_reading.load(Relaxed),
        "lagSeconds": metrics.lag_seconds(),
        "emitted": metrics.emitted.load(Relaxed),
        "skipped": metrics.skipped.load(Relaxed),
        "lost": metrics.gaps.load(Relaxed),
        "lostAt": metrics.recent_gap_ms().map(rfc3339),
    })
}

/// Metrics reported for each change stream.
const STREAM_METRICS: [MetricDef<StreamMetrics, u64>; 6] = metric_defs! {
    "mongodb_stream_reading" = |it| u64::from(it.is_reading.load(Relaxed)),
        "1 if this node reads the stream, else 0.";
    "mongodb_stream_lag_seconds" = |it| it.lag_seconds(),
        "Age of this node's read position in the stream; 0 if another node reads it.";
    "mongodb_stream_emitted_total" = |it| it.emitted.load(Relaxed), "Changes emitted as events.";
    "mongodb_stream_skipped_total" = |it| it.skipped.load(Relaxed),
        "Changes that could not be converted to events.";
    "mongodb_stream_retried_total" = |it| it.retried.load(Relaxed),
        "Emits of changes that were rejected and retried.";
    "mongodb_stream_lost_total" = |it| it.gaps.load(Relaxed), "Number of times that changes were missed.";
};

/// Metrics of the sessions stored in MongoDB.
const SESSION_METRICS: [MetricDef<mongo_sessions::Metrics>; 4] = metric_defs! {
    "mongodb_sessions_malformed_total" = |it| it.malformed.load(Relaxed) as f64,
        "Session documents that could not be parsed.";
    "mongodb_sessions_ended_total" = |it| it.ended.load(Relaxed) as f64,
        "Sessions in MongoDB that were detected to have ended.";
    "mongodb_session_streams_total" = |it| it.streams_opened.load(Relaxed) as f64,
        "Change streams opened on the sessions collection.";
    "mongodb_session_rounds_total" = |it| it.full_scans.load(Relaxed) as f64,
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
    page.metric("mongodb_health", help, health);
    let help = "Time at which MongoDB became degraded, Unix time; 0 if it is not.";
    let since = since_ms / 1000;
    page.metric("mongodb_degraded_since_seconds", help, since as f64);
    let metrics = mongo.metrics();
    let operations = [
        (["answered"], metrics.answered as f64),
        (["late"], metrics.timed_out as f64),
        (["unreachable"], metrics.unreachable as f64),
        (["refused"], metrics.refused as f64),
        (["failed"], metrics.failed as f64),
        (["busy"], metrics.busy as f64),
    ];
    let help = "MongoDB operations, by outcome.";
    page.family("mongodb_operations_total", help, ["outcome"], operations);
    let help = "MongoDB operations in flight.";
    let in_flight = metrics.in_flight as f64;
    page.metric("mongodb_operations_under_way", help, in_flight);
    if let Some(sessions) = &node.mongo_sessions {
        write_session_metrics(sessions.metrics(), page);
    }
    if node.streams.is_empty() {
        return;
    }
    for (name, help, value) in STREAM_METRICS {
        let streams = node.streams.iter();
        let samples = streams.map(|it| ([&it.name], value(it) as f64));
        page.family(name, help, ["stream"], samples);
    }
}

fn write_session_metrics(metrics: &mongo_sessions::Metrics, page: &mut MetricsPage) {
    let sources = [
        ("cached", &metrics.cache_hits),
        ("read", &metrics.reads),
        ("stale", &metrics.stale_hits),
        ("unavailable", &metrics.unavailable),
    ];
    let sources = sources.map(|(source, count)| ([source], count.load(Relaxed) as f64));
    let help = "Session lookups in MongoDB, by source. While it is failing, they are stale (served from \
         the cache) or unavailable.";
    page.family("mongodb_sessions_total", help, ["source"], sources);
    metrics::write_metrics(metrics, &SESSION_METRICS, page);
}
