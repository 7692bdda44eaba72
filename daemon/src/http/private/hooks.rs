//! The hooks and how they do, for people and for Prometheus.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};

use super::Api;
use crate::{histogram::Counted, prometheus::Page};

/// Each with what keeps it from answering; nothing if there is none.
pub(super) fn view(api: &Api) -> Value {
    let hooks = api.node.hooks.iter().map(|hook| {
        let figures = &hook.figures;
        json!({
            "url": hook.name(),
            "waiting": hook.waiting(),
            "answered": figures.answered.load(Relaxed),
            "unanswered": figures.unanswered.load(Relaxed),
            "trouble": figures.trouble().map(|why| why.to_string()),
        })
    });
    let hooks: Vec<Value> = hooks.collect();
    if hooks.is_empty() {
        return Value::Null;
    }
    Value::Array(hooks)
}

/// The same as metrics.
pub(super) fn expose(api: &Api, page: &mut Page) {
    let hooks: Vec<_> = api.node.hooks.iter().collect();
    if hooks.is_empty() {
        return;
    }
    let events = hooks.iter().flat_map(|hook| {
        let figures = &hook.figures;
        let counts = [
            ("answered", &figures.answered),
            ("unanswered", &figures.unanswered),
        ];
        counts.map(|(outcome, count)| ([hook.name(), outcome], count.load(Relaxed) as f64))
    });
    let help = "Events that were sent to a hook.";
    page.family("hook_events_total", help, ["url", "outcome"], events);
    let waiting = hooks.iter().map(|it| ([it.name()], it.waiting() as f64));
    let help = "Events that wait to be sent to a hook.";
    page.family("hook_waiting", help, ["url"], waiting);
    let up = hooks
        .iter()
        .map(|it| ([it.name()], f64::from(it.figures.trouble().is_none())));
    let help = "1 if the hook answered the last request, else 0.";
    page.family("hook_up", help, ["url"], up);
    let took = Counted::of(hooks.iter().map(|hook| &hook.figures.took));
    let help = "From an event for a hook until its answer was handled.";
    page.histogram("hook_seconds", help, &took);
}
