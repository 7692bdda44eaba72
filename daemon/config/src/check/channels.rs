//! Cross-channel validation: unknown namespaces, exposed per-user rooms and conflicting classes.

use super::quote_as_toml;
use crate::{
    Channel, Config, DeliveryClass, RoomTemplate, problem::ProblemCollector,
    room::USER_TEMPLATE_VARIABLE, value_type,
};

pub(super) fn check_channel_conflicts(config: &Config, problems: &mut ProblemCollector) {
    for (at, (name, channel)) in config.channels.iter().enumerate() {
        check_namespace_exists(config, name, channel, problems);
        check_per_user_room_overlap(config, name, channel, problems);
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
    let user_room = RoomTemplate::parse(&format!("user:{{{USER_TEMPLATE_VARIABLE}}}"));
    let user_room = user_room.expect("the user room template is valid");
    let same_namespace = |other: &&Channel| other.namespace == channel.namespace;
    let rooms = config
        .channels
        .values()
        .filter(same_namespace)
        .flat_map(|other| &other.rooms);
    let private: Vec<_> = rooms
        .filter(|room| room.is_per_user())
        .chain([&user_room])
        .collect();
    for open in channel.rooms.iter().filter(|room| !room.is_per_user()) {
        if let Some(private) = private.iter().find(|private| private.overlaps(open)) {
            let message = format!(
                "overlaps \"{private}\", so any client could join another user's private room"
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
        && channel.retention == other.retention;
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
                "conflated every {}",
                value_type::units::format_duration(channel.interval)
            )
        }
        class => class.name().to_owned(),
    }
}
