//! Counts and logs refused commands. Applications often ignore errors from Redis, so an operator
//! would not otherwise learn that a rate limiter or a cache has stopped working.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_common::{clock::now_ms, log_throttle::LogThrottle, prometheus::MetricsPage};

use super::commands::Port;

/// Number of commands that are counted by name.
const MAX_NAMES: usize = 64;

const MAX_NAME_BYTES: usize = 24;

/// Stands for further commands, and for input that does not look like a command's name.
const OTHER_NAME: &str = "other";

/// The first words of what clients send on their own when they connect, and can do without.
const HANDSHAKE_PROBES: &[&[&str]] = &[
    &["AUTH"],
    &["HELLO"],
    &["CLIENT", "CAPA"],
    &["CLIENT", "GETNAME"],
    &["CLIENT", "INFO"],
    &["CLIENT", "MAINT_NOTIFICATIONS"],
    &["CLIENT", "TRACKING"],
    &["CLUSTER"],
    &["CONFIG", "GET"],
    &["ROLE"],
    &["SENTINEL"],
    // StackExchange.Redis: the defaults of `tiebreaker` and `configChannel`.
    &["GET", "__Booksleeve_TieBreak"],
    &["SUBSCRIBE", "__Booksleeve_MasterChanged"],
];

/// The commands that both listeners have refused, by listener and name.
#[derive(Default)]
pub(crate) struct RefusedCommands(Mutex<BTreeMap<(Port, String), Refusals>>);

/// The refusals of one command on one Redis listener.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RefusedCommandBody {
    pub(crate) listener: String,
    pub(crate) command: String,
    pub(crate) count: u64,
    /// Time since the last refusal.
    pub(crate) seconds_ago: u64,
    pub(crate) remedy: String,
}

struct Refusals {
    count: u64,
    last_at: Instant,
    log_throttle: LogThrottle,
}

impl RefusedCommands {
    /// Records a refusal. The command's arguments are never kept or logged.
    pub(super) fn record(&self, port: Port, command: &[Bytes]) {
        let mut name = printable_name(command).unwrap_or_else(|| OTHER_NAME.into());
        let mut table = self.0.lock();
        if table.len() >= MAX_NAMES && !table.contains_key(&(port, name.clone())) {
            name = OTHER_NAME.into();
        }
        let now = Instant::now();
        let refusals = table.entry((port, name.clone())).or_insert(Refusals {
            count: 0,
            last_at: now,
            log_throttle: LogThrottle::new(),
        });
        refusals.count += 1;
        refusals.last_at = now;
        let summary = refusals
            .log_throttle
            .record_occurrence(now_ms(), String::new);
        drop(table);
        if let Some(summary) = summary {
            tracing::warn!(
                listener = port.name(),
                command = name,
                count = summary.occurrence_count,
                remedy = remedy(port, &name),
                "refused a Redis command"
            );
        }
    }

    pub(crate) fn status_body(&self) -> Vec<RefusedCommandBody> {
        let table = self.0.lock();
        let bodies = table.iter().map(|((port, name), it)| RefusedCommandBody {
            listener: port.name().into(),
            command: name.clone(),
            count: it.count,
            seconds_ago: it.last_at.elapsed().as_secs(),
            remedy: remedy(*port, name).into(),
        });
        bodies.collect()
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        let table = self.0.lock();
        let samples = [Port::Emitters, Port::PubSub].map(|port| {
            let own = table.iter().filter(|(key, _)| key.0 == port);
            (
                [port.name()],
                own.map(|(_, it)| it.count).sum::<u64>() as f64,
            )
        });
        let help = "Commands that listen.redis and listen.pubsub have refused.";
        page.add_family("redis_refused_commands_total", help, ["listener"], samples);
    }
}

pub(super) fn is_handshake_probe(command: &[Bytes]) -> bool {
    HANDSHAKE_PROBES.iter().any(|probe| {
        let mut words = probe.iter().zip(command);
        command.len() >= probe.len() && words.all(|(a, b)| b.eq_ignore_ascii_case(a.as_bytes()))
    })
}

fn printable_name(command: &[Bytes]) -> Option<String> {
    let name = command.first()?;
    let is_printable = (1..=MAX_NAME_BYTES).contains(&name.len())
        && name
            .iter()
            .all(|it| it.is_ascii_alphabetic() || b"._".contains(it));
    is_printable.then(|| String::from_utf8_lossy(name).to_ascii_uppercase())
}

fn remedy(port: Port, name: &str) -> &'static str {
    let is_pubsub = name.ends_with("SUBSCRIBE") || matches!(name, "SPUBLISH" | "PUBSUB");
    if is_pubsub && port == Port::Emitters {
        "set listen.pubsub, and point subscribers and their publishers at it; see docs/pubsub.md"
    } else if is_pubsub
        || matches!(
            name,
            "PUBLISH" | "MULTI" | "EXEC" | "DISCARD" | "RESET" | "AUTH" | "HELLO"
        )
    {
        "the command was invalid or beyond a limit; see the client's error and docs/limits.md"
    } else {
        "Tidings has no keys or scripts: keep Redis for them, under its own URL; see docs/pubsub.md"
    }
}
