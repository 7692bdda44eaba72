//! PURE: finds entries of `hooks.events` that miss what they are meant for. A hook that is never
//! asked refuses nobody.

use super::{Hook, HookEvent, RoomReport, event::matches_name};
use crate::{
    Channel, Config, RoomTemplate,
    problem::{ProblemCollector, edit_distance},
};

/// Number of wrong letters up to which a word counts as a misspelling.
const MAX_TYPOS: usize = 2;

/// Reports each event that is meant to guard connections or channels, and does not.
pub(crate) fn check_event_names(config: &Config, problems: &mut ProblemCollector) {
    for hook in &config.hooks {
        for event in &hook.events {
            let message = match HookEvent::parse(event) {
                HookEvent::Client(_) => describe_misspelling(config, event),
                HookEvent::Report(report, pattern) => {
                    describe_missed_report(config, hook, report, pattern)
                }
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
    let is_reserved = |it: &str| !matches!(HookEvent::parse(it.trim()), HookEvent::Client(_));
    if event.contains(',') && event.split(',').any(is_reserved) {
        return Some("is one name; write each event as an item of the list".to_owned());
    }
    let lowered = event.to_ascii_lowercase();
    let is_connect =
        matches!(&*lowered, "connection" | "onconnect") || edit_distance(&lowered, "connect") <= 1;
    let meant = match &*lowered {
        _ if is_connect => "connect".to_owned(),
        "disconnect" => lowered,
        _ => find_meant_guard(config, event).or_else(|| find_meant_report(config, event))?,
    };
    Some(format!(
        "names an event that clients send, so the hook would not be asked; write {meant:?}"
    ))
}

/// Returns the `subscribe:` or `snapshot:` event that a client's event is a misspelling of.
fn find_meant_guard(config: &Config, event: &str) -> Option<String> {
    let (word, rest) = event.split_at(event.find([':', '.', '*']).unwrap_or(event.len()));
    let word = word.to_ascii_lowercase();
    // Longer words, such as `unsubscribe` and `subscriber`, are words of their own.
    let is_meant = |kind: &&str| {
        word == *kind || !word.contains(kind) && edit_distance(&word, kind) <= MAX_TYPOS
    };
    let kind = ["subscribe", "snapshot"].into_iter().find(is_meant)?;
    let pattern = match rest.trim_start_matches([':', '.']) {
        "" => "*",
        pattern => pattern,
    };
    let mut channels = config.channels.keys();
    let differs_in_case = word == kind && rest.starts_with(':');
    (differs_in_case || channels.any(|name| matches_name(pattern, name)))
        .then(|| format!("{kind}:{pattern}"))
}

/// Returns the report that a client's event is a misspelling of.
fn find_meant_report(config: &Config, event: &str) -> Option<String> {
    let (word, pattern) = match event.split_once(':') {
        Some(parts) => parts,
        // Applications have their own events named `user-joined` and `user-left`.
        None if event.starts_with("room") => (event, "*"),
        None => return None,
    };
    let word = word.to_ascii_lowercase();
    let mut prefixes = RoomReport::ALL.into_iter().map(RoomReport::prefix);
    let prefix = prefixes.find(|it| edit_distance(&word, it) <= MAX_TYPOS)?;
    let mut channels = config.channels.keys();
    let names_channel = channels.any(|name| matches_name(pattern, name));
    names_channel.then(|| format!("{prefix}:{pattern}"))
}

/// Describes a report that the hook would not get, or not get the opposite of.
fn describe_missed_report(
    config: &Config,
    hook: &Hook,
    report: RoomReport,
    pattern: &str,
) -> Option<String> {
    let channels = config.channels.iter();
    let mut named = channels
        .filter(|(name, it)| it.namespace == hook.namespace && matches_name(pattern, name))
        .peekable();
    if named.peek().is_none() {
        return Some("names no channel of the hook's namespace".to_owned());
    }
    let followed: Vec<_> = named
        .filter(|(name, it)| hook.follows(report, name, it))
        .collect();
    if followed.is_empty() {
        return Some("needs a channel with presence = true".to_owned());
    }
    followed.into_iter().find_map(|(name, channel)| {
        let first = config
            .hooks
            .iter()
            .find(|it| it.follows(report, name, channel))?;
        if !std::ptr::eq(first, hook) {
            return Some(format!(
                "an earlier hook lists this for channels.{name}, and only one may"
            ));
        }
        if let Some(other) = find_overlapping_channel(config, report, name, channel) {
            return Some(format!(
                "a room can belong to channels.{name} and channels.{other}, but is reported under \
                 one name; follow only one of them"
            ));
        }
        let opposite = String::from(HookEvent::Report(report.opposite(), name));
        (!hook.follows(report.opposite(), name, channel))
            .then(|| format!("needs {opposite:?} in the same hook"))
    })
}

/// Returns another channel for which a hook lists `report`, and which can have a room of `channel`.
fn find_overlapping_channel<'a>(
    config: &'a Config,
    report: RoomReport,
    name: &str,
    channel: &Channel,
) -> Option<&'a String> {
    let is_shared = |room: &RoomTemplate| channel.rooms.iter().any(|it| it.overlaps(room));
    let found = config.channels.iter().find(|(other_name, other)| {
        *other_name != name
            && other.namespace == channel.namespace
            && other.rooms.iter().any(is_shared)
            && config
                .hooks
                .iter()
                .any(|it| it.follows(report, other_name, other))
    });
    found.map(|(name, _)| name)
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
