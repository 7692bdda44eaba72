//! Rejects settings that give clients more than they say: access is denied unless it is granted.
//!
//! These checks apply to settings as they were written. A reload mixes two sets that have both
//! passed, and `reload/dependencies.rs` ensures that the mix opens nothing.

use super::super::hooks::check_event_names;
use crate::{
    Channel, Config, FilterCondition, HookEvent, RoomTemplate, USER_TEMPLATE_VARIABLE,
    problem::ProblemCollector, room_access,
};

/// Reports every setting through which a client could get another's events or data.
pub(crate) fn check_access(config: &Config, problems: &mut ProblemCollector) {
    check_event_names(config, problems);
    room_access::check_leaks(config, problems);
    for (name, channel) in &config.channels {
        check_free_variables(config, name, channel, problems);
        check_snapshot_filter(config, name, channel, problems);
        check_stored_filter(name, channel, problems);
    }
    check_issuers(config, problems);
}

/// Returns whether clients choose a value in a channel, and neither `guests` nor a hook of `config`
/// says who may.
pub(crate) fn needs_open(config: &Config, name: &str, channel: &Channel) -> bool {
    let mut hooks = config.hooks_for(&channel.namespace, HookEvent::Subscribe(name));
    !channel.free_variables().is_empty() && !channel.guests && hooks.next().is_none()
}

fn check_free_variables(
    config: &Config,
    name: &str,
    channel: &Channel,
    problems: &mut ProblemCollector,
) {
    let variables = channel.free_variables();
    // `{User}` has an error of its own.
    let is_user = |it: &&str| it.eq_ignore_ascii_case(USER_TEMPLATE_VARIABLE);
    if channel.open || !needs_open(config, name, channel) || variables.iter().all(is_user) {
        return;
    }
    let (variable, table) = (variables[0], format!("channels.{name}"));
    let placeholders: Vec<_> = variables.iter().map(|it| format!("{{{it}}}")).collect();
    let rooms = || channel.rooms.iter();
    let is_per_user = rooms().any(RoomTemplate::is_per_user);
    let has_claims = !channel.require.is_empty() || variables.len() < channel.params.len();
    let mut namespaces = config.namespaces.iter();
    let is_linked = namespaces.any(|it| it.linked && it.matches(&channel.namespace));
    let choices = [
        (!is_per_user)
            .then(|| format!("only its own user: write {{user}} in place of {{{variable}}}")),
        Some(format!(
            "those whose claim lists the value: add params.{variable}.claim = \"CLAIM\""
        )),
        (!is_linked).then(|| {
            format!(
                "those whom your application approves: add \"subscribe:{name}\" to a hook's events"
            )
        }),
        Some("every subscriber, with any value: add open = true".to_owned()),
        (!is_per_user && !has_claims && !is_linked)
            .then(|| "anybody, even without a login: add guests = true".to_owned()),
    ];
    let choices: Vec<_> = choices.into_iter().flatten().collect();
    let message = format!(
        "clients choose {}, and nothing says who may join which room. Choose one:\n    - {}",
        placeholders.join(" and "),
        choices.join("\n    - ")
    );
    let others = [
        &format!("{table}.open"),
        &format!("{table}.guests"),
        &format!("{table}.params.{variable}.claim"),
        "hooks.events",
        "hooks.namespace",
    ];
    let rooms: Vec<_> = rooms().map(ToString::to_string).collect();
    let key = format!("{table}.rooms");
    problems.add_conflict(&key, format!("{rooms:?}"), &others, message);
}

/// Rejects a snapshot whose filter ignores a value of its rooms that not everybody may choose.
fn check_snapshot_filter(
    config: &Config,
    name: &str,
    channel: &Channel,
    problems: &mut ProblemCollector,
) {
    let Some(snapshot) = channel.snapshot.as_ref().filter(|it| !it.shared) else {
        return;
    };
    let is_guarded = HookEvent::guards_of(name)
        .into_iter()
        .any(|event| config.hooks_for(&channel.namespace, event).next().is_some());
    let variables = channel.rooms.iter().flat_map(RoomTemplate::variables);
    let private = variables.filter(|it| is_guarded || !channel.is_free_variable(it));
    let table = format!("channels.{name}.snapshot");
    check_filter(&table, &snapshot.filter, private, problems);
}

fn check_stored_filter(name: &str, channel: &Channel, problems: &mut ProblemCollector) {
    if let Some(stored) = channel.stored.as_ref().filter(|it| !it.shared) {
        let table = format!("channels.{name}.stored");
        check_filter(&table, &stored.filter, [USER_TEMPLATE_VARIABLE], problems);
    }
}

fn check_filter<'a>(
    table: &str,
    filter: &[FilterCondition],
    private_variables: impl IntoIterator<Item = &'a str>,
    problems: &mut ProblemCollector,
) {
    let used: Vec<_> = filter.iter().flat_map(FilterCondition::variables).collect();
    let conditions: Vec<_> = filter.iter().map(ToString::to_string).collect();
    for variable in private_variables {
        if used.contains(&variable) {
            continue;
        }
        let message = format!(
            "ignores {{{variable}}}, so a subscriber would get other users' documents; add \
             \"FIELD={{{variable}}}\", or set {table}.shared = true if they share these documents"
        );
        let (key, shared) = (format!("{table}.filter"), format!("{table}.shared"));
        problems.add_conflict(&key, format!("{conditions:?}"), &[&shared], message);
    }
}

/// Rejects two issuers whose equal ids would be one user, although the settings do not say so.
fn check_issuers(config: &Config, problems: &mut ProblemCollector) {
    let issuers = &config.auth.jwt;
    for (at, issuer) in issuers.iter().enumerate() {
        let earlier = issuers[..at]
            .iter()
            .position(|it| it.user_prefix == issuer.user_prefix && !it.shares_users_with(issuer));
        let Some(earlier) = earlier else { continue };
        let message = format!(
            "tables {} and {} accept the same user ids, so one issuer's user 7 would get the events \
             of the other's; give one a user_prefix, or set shared_users = true in both if they \
             have the same users, as when you rotate a secret",
            earlier + 1,
            at + 1
        );
        let others = [
            "auth.jwt.user_prefix",
            "auth.jwt.shared_users",
            "auth.jwt.issuer",
        ];
        problems.add_conflict("auth.jwt", "[…]", &others, message);
    }
}

#[cfg(test)]
mod tests;
