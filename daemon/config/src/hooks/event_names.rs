//! PURE: finds entries of `hooks.events` that miss what they are meant for. A hook that is never
//! asked refuses nobody.

use super::{Hook, HookEvent, event::matches_name};
use crate::{
    Config,
    problem::{ProblemCollector, edit_distance},
};

/// Reports each event that is meant to guard connections or channels, and does not.
pub(crate) fn check_event_names(config: &Config, problems: &mut ProblemCollector) {
    for hook in &config.hooks {
        for event in &hook.events {
            let message = match HookEvent::parse(event) {
                HookEvent::Client(_) => describe_misspelling(config, event),
                _ => describe_missed_channels(config, hook, event),
            };
            if let Some(message) = message {
                let value = format!("{event:?}");
                problems.add_conflict("hooks.events", value, &["hooks.namespace"], message);
            }
        }
    }
}

/// Returns a warning for each event that names the unsubscribe of a channel.
pub(crate) fn unsubscribe_event_warnings(config: &Config) -> impl Iterator<Item = String> {
    config.hooks.iter().flat_map(move |hook| {
        hook.events.iter().filter_map(move |event| {
            let pattern = event.strip_prefix("unsubscribe:")?;
            let mut channels = config.channels.iter();
            channels
                .any(|(name, it)| it.namespace == hook.namespace && matches_name(pattern, name))
                .then(|| {
                    format!(
                        "hooks.events contains {event:?}, but the node handles that itself, and \
                         calls no hook"
                    )
                })
        })
    })
}

/// Describes a client's event that is almost one of the node's.
fn describe_misspelling(config: &Config, event: &str) -> Option<String> {
    let lowered = event.to_ascii_lowercase();
    let meant = match HookEvent::parse(&lowered) {
        HookEvent::Client("connection" | "connect*") => "connect".to_owned(),
        HookEvent::Client(name) if name.ends_with('*') || name.starts_with("unsubscribe:") => {
            return None;
        }
        HookEvent::Client(name) if edit_distance(name, "connect") == 1 => "connect".to_owned(),
        HookEvent::Client(name) => {
            let channels = config.channels.keys();
            let mut guards = channels.flat_map(|it| HookEvent::guards_of(it).map(String::from));
            guards.find(|it| edit_distance(name, &it.to_ascii_lowercase()) <= 2)?
        }
        // Only the letter case is wrong. A channel's name keeps its own.
        _ => {
            let end = event.find(':').unwrap_or(event.len());
            [&lowered[..end], &event[end..]].concat()
        }
    };
    Some(format!(
        "names an event that clients send, so the hook would not be asked; write {meant:?}"
    ))
}

fn describe_missed_channels(config: &Config, hook: &Hook, event: &str) -> Option<String> {
    let listed = HookEvent::parse(event);
    let pattern = listed.guarded_channel()?;
    let mut named = config
        .channels
        .iter()
        .filter(|(name, _)| matches_name(pattern, name));
    let is_reachable = named.clone().any(|(_, it)| it.namespace == hook.namespace);
    let missed = named.find(|(name, it)| {
        HookEvent::guards_of(name).into_iter().any(|event| {
            listed.matches(event) && config.hooks_for(&it.namespace, event).next().is_none()
        })
    });
    let missed = missed.map(|(name, it)| (name, &it.namespace));
    Some(match (missed, is_reachable) {
        (None, true) => return None,
        // It guards the channels that a reload will add.
        (None, false) if pattern == "*" => return None,
        (None, false) => {
            let channels = config.channels.iter();
            let own = channels.filter(|(_, it)| it.namespace == hook.namespace);
            let names: Vec<_> = own.map(|(name, _)| name.as_str()).collect();
            format!("names no channel of the hook's namespace, which has {names:?}")
        }
        (Some((name, namespace)), false) => format!(
            "names no channel of the hook's namespace, so no hook decides on channels.{name}; set \
             the hook's namespace = {namespace:?}"
        ),
        (Some((name, namespace)), true) => format!(
            "channels.{name} is in another namespace, so no hook decides on it; add a hook with \
             namespace = {namespace:?}, or list this hook's channels by name"
        ),
    })
}
