//! Describes what has recently failed for clients and applications, for the detailed health and
//! `tidings doctor`. The node's status does not depend on it, because anyone can provoke a refusal.

use std::time::Duration;

use tidings_common::rejection_log::{ACCEPTED_LOGINS, Cause, HANDSHAKE_CAUSES, RejectionCounter};
use tidings_history::HistoryStats;

use super::PrivateApi;
use crate::{
    channels::metrics::SUBSCRIPTIONS, http::bodies::health::FailureBody, streams::StreamMetrics,
};

/// Time for which a rejection is reported.
const REJECTION_REPORT_WINDOW: Duration = Duration::from_secs(5 * 60);
/// Time for which lost history is reported.
const LOSS_REPORT_WINDOW: Duration = Duration::from_secs(60 * 60);
/// Largest lag of a change stream that is not reported, as in the `TidingsChangesLate` alert.
const MAX_STREAM_LAG_SECS: u64 = 60;

/// Causes besides those of handshakes that point to a mistake or an outage.
const SETUP_CAUSES: [Cause; 16] = [
    Cause::UnknownSession,
    Cause::InvalidRequest,
    Cause::MalformedHttp,
    Cause::TlsHandshake,
    Cause::PayloadTooLarge,
    Cause::Memory,
    Cause::Unavailable,
    Cause::ClientAtPrivatePort,
    Cause::BackendAtPublicPort,
    Cause::ApplicationUnavailable,
    Cause::KeysUnavailable,
    Cause::InvalidToken,
    Cause::TokenNotYetValid,
    Cause::InvalidUserId,
    Cause::InvalidLoginExpiry,
    Cause::MissingHookResult,
];
/// Causes that any logged-out visitor has. They are reported only while no login succeeds.
const LOGGED_OUT_CAUSES: [Cause; 3] = [
    Cause::MissingCookie,
    Cause::RejectedByApplication,
    Cause::InvalidSession,
];
/// Number of such rejections from which they are reported.
const MIN_LOGGED_OUT_COUNT: u64 = 3;

pub(super) fn recent_failures(api: &PrivateApi) -> Vec<FailureBody> {
    let mut failures = Vec::new();
    let last_login = ACCEPTED_LOGINS.time_since_last();
    let are_logins_failing = last_login.is_none_or(|age| age >= REJECTION_REPORT_WINDOW);
    let is_suspicious =
        |it: &Cause| are_logins_failing && it.counter().count() >= MIN_LOGGED_OUT_COUNT;
    let causes = HANDSHAKE_CAUSES
        .map(|(cause, _)| cause)
        .into_iter()
        .chain(SETUP_CAUSES);
    for cause in causes.chain(LOGGED_OUT_CAUSES.into_iter().filter(is_suspicious)) {
        let (message, setting) = cause.words();
        let remedy = format!("the log has an example; setting: {setting}");
        failures.extend(describe_rejections(cause.counter(), message, &remedy));
    }
    failures.extend(describe_rejections(
        &SUBSCRIPTIONS.failed,
        &SUBSCRIPTIONS.describe_last_failure(),
        "tidings tail shows the error; check the channel's hook or snapshot, auth.forward and limits.memory",
    ));
    failures.extend(describe_rejections(
        &api.metrics.refused_keys,
        "rejected an API request: its key is not valid",
        "give the application a current key; see tidings key list",
    ));
    failures.extend(describe_lost_history(
        &api.node.recovery_service.event_log().stats(),
    ));
    failures.extend(describe_pending_restart(
        &api.node.settings_needing_restart.lock(),
    ));
    for stream in api.node.change_stream_metrics.iter() {
        failures.extend(describe_missed_changes(stream));
        failures.extend(describe_stream_lag(stream));
    }
    failures
}

fn describe_rejections(
    counter: &RejectionCounter,
    message: &str,
    remedy: &str,
) -> Option<FailureBody> {
    let age = counter.time_since_last()?;
    let (count, seconds) = (counter.count(), age.as_secs());
    (age < REJECTION_REPORT_WINDOW).then(|| FailureBody {
        message: format!("{message} ({count} in total, last {seconds} s ago)"),
        remedy: remedy.to_owned(),
    })
}

fn describe_lost_history(stats: &HistoryStats) -> Option<FailureBody> {
    let age = stats.last_loss_at?.elapsed();
    let (slots, rooms, seconds) = (stats.committed_resets, stats.gaps_appended, age.as_secs());
    (age < LOSS_REPORT_WINDOW).then(|| FailureBody {
        message: format!(
            "history was lost {seconds} s ago ({slots} slots cut and {rooms} gaps in rooms in total)"
        ),
        remedy: "the clients were told; see docs/cluster.md, Troubleshooting".to_owned(),
    })
}

fn describe_pending_restart(settings: &[String]) -> Option<FailureBody> {
    (!settings.is_empty()).then(|| FailureBody {
        message: format!(
            "the last reload has left changes that need a restart: {}",
            settings.join(", ")
        ),
        remedy: "restart the node, which still uses the old values and files".to_owned(),
    })
}

fn describe_missed_changes(stream: &StreamMetrics) -> Option<FailureBody> {
    let name = &stream.stream_name;
    stream.recent_history_loss_at_ms().map(|_| FailureBody {
        message: format!("the change stream {name} missed changes within the last hour"),
        remedy: "the log says why; MongoDB's oplog must cover the longest outage".to_owned(),
    })
}

fn describe_stream_lag(stream: &StreamMetrics) -> Option<FailureBody> {
    let (name, seconds) = (&stream.stream_name, stream.lag_seconds());
    (seconds > MAX_STREAM_LAG_SECS).then(|| FailureBody {
        message: format!("the change stream {name} is {seconds} s behind"),
        remedy: "check MongoDB's load and clock, and whether this node can store events".to_owned(),
    })
}
