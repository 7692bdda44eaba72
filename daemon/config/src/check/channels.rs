//! Validation of whole channels: namespaces, exposed rooms, permissions and conflicting classes.

use super::quote_as_toml;
use crate::{
    Channel, Config, DeliveryClass, ParamRule, RoomTemplate, problem::ProblemCollector,
    room_access::USER_ROOM, value_type,
};

pub(super) fn check_channel_conflicts(config: &Config, problems: &mut ProblemCollector) {
    for (at, (name, channel)) in config.channels.iter().enumerate() {
        check_namespace_exists(config, name, channel, problems);
        check_per_user_room_overlap(config, name, channel, problems);
        check_claim_room_overlap(config, name, channel, problems);
        check_guests(config, name, channel, problems);
        check_member_features(name, channel, problems);
        if channel.history && channel.class != crate::DeliveryClass::Recoverable {
            let message = "needs class = \"recoverable\"; other channels store no events";
            problems.add_conflict(&format!("channels.{name}.history"), "true", &[], message);
        }
        for (earlier, other) in config.channels.iter().take(at) {
            check_consistent_delivery_class(name, channel, earlier, other, problems);
        }
    }
}

fn check_namespace_exists(
    config: &Config,
    name: &str,
    channel: &Channel,
    problems: &mut ProblemCollector,
) {
    let names: Vec<_> = config
        .namespaces
        .iter()
        .map(|namespace| &*namespace.name)
        .collect();
    if !names.contains(&channel.namespace.as_str()) {
        let message = format!("is not listed in [[namespaces]]: {}", names.join(", "));
        let key = format!("channels.{name}.namespace");
        let others = ["namespaces", "namespaces.name"];
        problems.add_conflict(&key, quote_as_toml(&channel.namespace), &others, message);
    }
}

/// Rejects a room template without `{user}` that overlaps a per-user template, because any client
/// could then join another user's room.
fn check_per_user_room_overlap(
    config: &Config,
    name: &str,
    channel: &Channel,
    problems: &mut ProblemCollector,
) {
    let same_namespace = |other: &&Channel| other.namespace == channel.namespace;
    let rooms = config
        .channels
        .values()
        .filter(same_namespace)
        .flat_map(|other| &other.rooms);
    let private: Vec<_> = rooms
        .filter(|room| room.is_per_user())
        .chain([&*USER_ROOM])
        .collect();
    for open in open_rooms(channel) {
        if let Some(private) = private.iter().find(|private| private.overlaps(open)) {
            let message = format!(
                "overlaps \"{private}\", so any client could join another user's private room; \
                 give one of them another prefix"
            );
            problems.add_conflict(
                &format!("channels.{name}.rooms"),
                quote_as_toml(open),
                &[],
                message,
            );
        }
    }
}

/// Returns the templates that depend on neither the user nor a claim.
fn open_rooms(channel: &Channel) -> impl Iterator<Item = &RoomTemplate> {
    let rooms = channel.rooms.iter();
    rooms.filter(|room| !room.is_per_user() && !channel.has_claim_variable(room))
}

/// Rejects a template that reaches rooms which need a claim. A channel with `require` may repeat such
/// a template, to admit a role to all its rooms.
fn check_claim_room_overlap(
    config: &Config,
    name: &str,
    channel: &Channel,
    problems: &mut ProblemCollector,
) {
    let others = config.channels.values();
    let others = others.filter(|other| other.namespace == channel.namespace);
    let guarded =
        others.flat_map(|other| other.rooms.iter().filter(|it| other.has_claim_variable(it)));
    for open in open_rooms(channel) {
        let is_intended =
            |other: &RoomTemplate| !channel.require.is_empty() && other.has_same_shape(open);
        if let Some(other) = guarded
            .clone()
            .find(|it| it.overlaps(open) && !is_intended(it))
        {
            let message = format!(
                "overlaps \"{other}\", so a client could join those rooms without the claim; give \
                 one of them another prefix"
            );
            problems.add_conflict(
                &format!("channels.{name}.rooms"),
                quote_as_toml(open),
                &[],
                message,
            );
        }
    }
}

fn check_guests(config: &Config, name: &str, channel: &Channel, problems: &mut ProblemCollector) {
    let mut linked = config.namespaces.iter().filter(|it| it.linked);
    let message = if !channel.guests {
        return;
    } else if open_rooms(channel).count() < channel.rooms.len() || !channel.require.is_empty() {
        "guests have no user or claims, which this channel needs"
    } else if linked.any(|it| it.matches(&channel.namespace)) {
        "not available in a linked namespace, whose server would get the guests too"
    } else {
        return;
    };
    problems.add_conflict(&format!("channels.{name}.guests"), "true", &[], message);
}

/// Rejects settings for claims and client events that contradict the channel's other settings.
fn check_member_features(name: &str, channel: &Channel, problems: &mut ProblemCollector) {
    let mut reject = |key: &str, value: String, message: &str| {
        problems.add_conflict(&format!("channels.{name}.{key}"), value, &[], message);
    };
    if !channel.client_events.is_empty() && channel.class == DeliveryClass::Conflated {
        let message = "not available for class \"conflated\", where each would replace the room's latest value";
        reject(
            "client_events",
            format!("{:?}", channel.client_events),
            message,
        );
    }
    if channel.per_event && channel.class != DeliveryClass::Conflated {
        reject(
            "per_event",
            "true".to_owned(),
            "needs class = \"conflated\"",
        );
    }
    if !channel.presence_claims.is_empty() && !channel.presence {
        let value = format!("{:?}", channel.presence_claims);
        reject("presence_claims", value, "needs presence = true");
    }
    if channel.presence_state && !channel.presence {
        reject("presence_state", "true".to_owned(), "needs presence = true");
    }
    if !channel.presence_interval.is_zero() && !channel.presence {
        let value = format!(
            "\"{}\"",
            value_type::units::format_duration(channel.presence_interval)
        );
        reject("presence_interval", value, "needs presence = true");
    }
    for (variable, rule) in &channel.params {
        let others = ParamRule {
            claim: None,
            chars: None,
            separators: String::new(),
            ..rule.clone()
        };
        if let Some(claim) = rule
            .claim
            .as_ref()
            .filter(|_| others != ParamRule::default())
        {
            let message = "a variable whose values come from a claim takes neither max nor case";
            reject(
                &format!("params.{variable}.claim"),
                quote_as_toml(claim),
                message,
            );
        }
    }
}

/// Rejects overlapping rooms in channels with different delivery settings: a room has one class.
fn check_consistent_delivery_class(
    name: &str,
    channel: &Channel,
    other_name: &str,
    other: &Channel,
    problems: &mut ProblemCollector,
) {
    let alike = channel.class == other.class
        && channel.interval == other.interval
        && channel.per_event == other.per_event
        && channel.retention() == other.retention();
    if alike || channel.namespace != other.namespace {
        return;
    }
    let pairs = channel
        .rooms
        .iter()
        .flat_map(|room| other.rooms.iter().map(move |o| (room, o)));
    if let Some((room, shared)) = pairs.into_iter().find(|(room, o)| room.overlaps(o)) {
        let message = format!(
            "overlaps a room of channels.{other_name} (\"{shared}\", {}), but a room can have \
             only one class; this channel is {}",
            describe_delivery_class(other),
            describe_delivery_class(channel)
        );
        let others = [
            format!("channels.{other_name}.rooms"),
            format!("channels.{other_name}.class"),
            format!("channels.{name}.class"),
        ];
        let others: Vec<_> = others.iter().map(String::as_str).collect();
        let key = format!("channels.{name}.rooms");
        problems.add_conflict(&key, quote_as_toml(room), &others, message);
    }
}

fn describe_delivery_class(channel: &Channel) -> String {
    match channel.class {
        DeliveryClass::Conflated => {
            format!(
                "conflated{} every {}",
                if channel.per_event { " per event" } else { "" },
                value_type::units::format_duration(channel.interval)
            )
        }
        class => class.name().to_owned(),
    }
}
