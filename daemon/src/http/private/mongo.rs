//! How the shared MongoDB is, for people and for Prometheus.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use tidings_storage::mongo::MongoHealth;

use super::metrics::{self, Figure, figures};
use crate::{
    app::{
        accounts::rfc3339,
        mongo_sessions::{self, Watching},
    },
    node::Node,
    prometheus::Page,
    streams::StreamFigures,
};

/// MongoDB in detailed health; nothing if none is shared.
pub(super) fn view(node: &Node) -> Value {
    let Some(mongo) = &node.mongo else {
        return Value::Null;
    };
    let mut view = match mongo.health() {
        MongoHealth::Untried => json!({ "status": "unknown" }),
        MongoHealth::Up => json!({ "status": "ok" }),
        MongoHealth::Degraded { since_ms, why } => json!({
            "status": "degraded",
            "since": rfc3339(since_ms),
            "message": why,
        }),
    };
    if let Some(shared) = &node.shared {
        view["logout"] = logout(&shared.watching());
    }
    let streams: Vec<_> = node.streams.iter().map(|it| stream(it)).collect();
    view["streams"] = json!(streams);
    view
}

/// How ends of sessions are noticed.
fn logout(watching: &Watching) -> Value {
    match watching {
        Watching::Waiting => json!({ "by": "nothing" }),
        Watching::Stream => json!({ "by": "changeStream" }),
        Watching::Recheck {
            why,
            sessions,
            took_ms,
        } => json!({
            "by": "recheck",
            "message": why,
            "sessions": sessions,
            "tookMs": took_ms,
        }),
    }
}

fn stream(figures: &StreamFigures) -> Value {
    json!({
        "name": figures.name,
        "reading": figures.reading.load(Relaxed),
        "lagSeconds": figures.lag_seconds(),
        "emitted": figures.emitted.load(Relaxed),
        "skipped": figures.skipped.load(Relaxed),
        "lost": figures.lost.load(Relaxed),
        "lostAt": figures.lost_lately().map(rfc3339),
    })
}

/// A figure of each stream.
const STREAMS: [Figure<StreamFigures, u64>; 6] = figures! {
    "mongodb_stream_reading" = |it| u64::from(it.reading.load(Relaxed)),
        "1 if this node reads the stream, else 0.";
    "mongodb_stream_lag_seconds" = |it| it.lag_seconds(),
        "Age of the place that this node has read the stream up to; 0 if another node reads it.";
    "mongodb_stream_emitted_total" = |it| it.emitted.load(Relaxed), "Changes that became events.";
    "mongodb_stream_skipped_total" = |it| it.skipped.load(Relaxed),
        "Changes that cannot become events.";
    "mongodb_stream_retried_total" = |it| it.retried.load(Relaxed),
        "Emits of changes that were refused and tried again.";
    "mongodb_stream_lost_total" = |it| it.lost.load(Relaxed), "How often changes were missed.";
};

/// A figure of the logins that an application keeps there.
const SESSIONS: [Figure<mongo_sessions::Figures>; 4] = figures! {
    "mongodb_sessions_malformed_total" = |it| it.malformed.load(Relaxed) as f64,
        "Documents of sessions that could not be read.";
    "mongodb_sessions_ended_total" = |it| it.ended.load(Relaxed) as f64,
        "Sessions in MongoDB that were seen to end.";
    "mongodb_session_streams_total" = |it| it.streams.load(Relaxed) as f64,
        "Change streams of sessions that were opened.";
    "mongodb_session_rounds_total" = |it| it.rounds.load(Relaxed) as f64,
        "Checks of the sessions of all connected clients.";
};

/// The figures of a node that shares a MongoDB.
pub(super) fn expose(node: &Node, page: &mut Page) {
    let Some(mongo) = &node.mongo else { return };
    let (health, since_ms) = match mongo.health() {
        MongoHealth::Untried => (0.0, 0),
        MongoHealth::Up => (2.0, 0),
        MongoHealth::Degraded { since_ms, .. } => (1.0, since_ms),
    };
    let help = "2 if MongoDB is well, 1 if it is degraded, 0 if it was not tried yet.";
    page.one("mongodb_health", help, health);
    let help = "Since when MongoDB is degraded, Unix time; 0 if it is not.";
    let since = since_ms / 1000;
    page.one("mongodb_degraded_since_seconds", help, since as f64);
    let figures = mongo.figures();
    let operations = [
        (["answered"], figures.answered as f64),
        (["late"], figures.late as f64),
        (["unreachable"], figures.unreachable as f64),
        (["refused"], figures.refused as f64),
        (["failed"], figures.failed as f64),
        (["busy"], figures.busy as f64),
    ];
    let help = "Operations on MongoDB, by how they ended.";
    page.family("mongodb_operations_total", help, ["outcome"], operations);
    let help = "Operations on MongoDB that are not answered yet.";
    let under_way = figures.under_way as f64;
    page.one("mongodb_operations_under_way", help, under_way);
    if let Some(shared) = &node.shared {
        sessions(shared.figures(), page);
    }
    if node.streams.is_empty() {
        return;
    }
    for (name, help, value) in STREAMS {
        let streams = node.streams.iter();
        let samples = streams.map(|it| ([&it.name], value(it) as f64));
        page.family(name, help, ["stream"], samples);
    }
}

fn sessions(figures: &mongo_sessions::Figures, page: &mut Page) {
    let sources = [
        ("cached", &figures.cached),
        ("read", &figures.read),
        ("stale", &figures.stale),
        ("unavailable", &figures.unavailable),
    ];
    let sources = sources.map(|(source, count)| ([source], count.load(Relaxed) as f64));
    let help = "Logins looked up in MongoDB. While it fails, they are stale (known from before) or \
                unavailable.";
    page.family("mongodb_sessions_total", help, ["source"], sources);
    metrics::expose(figures, &SESSIONS, page);
}
