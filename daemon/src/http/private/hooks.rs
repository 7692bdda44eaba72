//! Status and Prometheus metrics of hooks.

use std::sync::atomic::Ordering::Relaxed;

use tidings_common::{histogram::HistogramSnapshot, prometheus::MetricsPage};

use super::PrivateApi;
use crate::http::bodies::health::HookBody;

/// Returns the status and latest error of each hook, or `None` if none are configured.
pub(super) fn status_body(api: &PrivateApi) -> Option<Vec<HookBody>> {
    let hooks = api.node.webhooks.iter().map(|hook| {
        let metrics = &hook.metrics;
        HookBody {
            url: hook.name().to_owned(),
            queued: hook.queued_count(),
            answered: metrics.answered_event_count.load(Relaxed),
            unanswered: metrics.unanswered_event_count.load(Relaxed),
            last_error: metrics.last_error().map(|error| error.to_string()),
        }
    });
    let hooks: Vec<_> = hooks.collect();
    (!hooks.is_empty()).then_some(hooks)
}

/// Adds the hook metrics to `page`.
pub(super) fn write_metrics(api: &PrivateApi, page: &mut MetricsPage) {
    let hooks: Vec<_> = api.node.webhooks.iter().collect();
    if hooks.is_empty() {
        return;
    }
    let events = hooks.iter().flat_map(|hook| {
        let metrics = &hook.metrics;
        let counts = [
            ("answered", &metrics.answered_event_count),
            ("unanswered", &metrics.unanswered_event_count),
        ];
        counts.map(|(outcome, count)| ([hook.name(), outcome], count.load(Relaxed) as f64))
    });
    let help = "Events sent to a hook.";
    page.add_family("hook_events_total", help, ["url", "outcome"], events);
    let waiting = hooks
        .iter()
        .map(|it| ([it.name()], it.queued_count() as f64));
    let help = "Events queued for a hook.";
    page.add_family("hook_waiting", help, ["url"], waiting);
    let up = hooks
        .iter()
        .map(|it| ([it.name()], f64::from(it.metrics.last_error().is_none())));
    let help = "1 if the last request to the hook succeeded, else 0.";
    page.add_family("hook_up", help, ["url"], up);
    let latency = HistogramSnapshot::merge(hooks.iter().map(|hook| &hook.metrics.latency));
    let help = "Time from queueing an event for a hook until its response was handled.";
    page.add_histogram("hook_seconds", help, &latency);
}
