//! PURE: finds room names that two patterns, or two splits of one, give to different owners.
//!
//! Whichever owner gets such a room also gets the events that the backend emits for the other.

use super::{
    Pattern, Reading,
    sample::{ChannelTemplate, Sample},
};
use crate::{ParamRule, RoomTemplate, USER_TEMPLATE_VARIABLE};

/// A value in a room's name that comes from a login: a user id, or the value of a claim.
struct Id<'a> {
    pattern: Pattern<'a>,
    variable: &'a str,
    /// A slice of the name, so that its address tells its position.
    value: &'a str,
}

/// Returns each of the `overlapping` patterns in which the sample's room has another owner, with a
/// description of the problem.
pub(super) fn find_other_owners<'a>(
    own: &ChannelTemplate<'a>,
    overlapping: &[Pattern<'a>],
    sample: &Sample<'_>,
) -> Vec<(&'a RoomTemplate, String)> {
    let splits_of = |it: &RoomTemplate| it.split_values(&sample.room).unwrap_or_default();
    let own_pattern = Pattern {
        template: own.template,
        channel: Some((own.name, own.channel)),
    };
    let mut own_splits = splits_of(own.template).into_iter();
    let own_values = own_splits.find(|it| *it == sample.values);
    let own_values = own_values.unwrap_or_default();
    let own_ids = ids_in(own_pattern, &own_values);
    if own_ids.is_empty() {
        return Vec::new();
    }
    let is_other_owner = |id: &Id<'_>| {
        let is_same = |value: &&str| std::ptr::eq(*value, id.value);
        // `org:a:admins` is no room of the tenant `a:admins`, unless the rules give it to that one.
        let ends_pattern = || {
            let mut parts = id.value.split(':');
            id.value.contains(':')
                && parts.any(|part| !own_values.contains(&part))
                && own.refusing_template(sample).is_none()
        };
        let is_own = match id.is_user() {
            true => own_ids.iter().any(|it| it.is_user() && is_same(&it.value)),
            // Channels may share rooms under different claims.
            false => own_values.iter().any(is_same),
        };
        !is_own && !ends_pattern()
    };
    let find_in = |pattern: &Pattern<'a>| {
        let other = splits_of(pattern.template)
            .into_iter()
            .filter(|values| Reading::new(*pattern, values, own.rules.user_id_rule).is_some())
            .flat_map(|values| ids_in(*pattern, &values))
            .find(is_other_owner)?;
        Some((pattern.template, describe(&sample.room, &own_ids, &other)))
    };
    overlapping.iter().filter_map(find_in).collect()
}

fn ids_in<'a>(pattern: Pattern<'a>, values: &[&'a str]) -> Vec<Id<'a>> {
    let is_free = |variable| {
        pattern
            .channel
            .is_some_and(|(_, it)| it.is_free_variable(variable))
    };
    let variables = pattern.template.variables().zip(values);
    variables
        .filter(|(variable, _)| !is_free(variable))
        .map(|(variable, value)| Id {
            pattern,
            variable,
            value,
        })
        .collect()
}

fn describe(room: &str, own_ids: &[Id<'_>], other: &Id<'_>) -> String {
    let (template, owner) = (other.pattern.template, other.describe());
    let own: Vec<_> = own_ids.iter().map(Id::describe).collect();
    let remedy = match template == own_ids[0].pattern.template {
        true => "separate the values with colons",
        false => "give one pattern another prefix",
    };
    let alternative = std::iter::once(other)
        .chain(own_ids)
        .find_map(Id::suggest_chars);
    format!(
        "{room:?} is the room of {}, but also of {owner} in \"{template}\", so one could read the \
         other's events; {remedy}{}",
        own.join(" with "),
        alternative.unwrap_or_default()
    )
}

impl Id<'_> {
    fn is_user(&self) -> bool {
        self.variable == USER_TEMPLATE_VARIABLE
    }

    fn describe(&self) -> String {
        format!("{{{}}} {:?}", self.variable, self.value)
    }

    /// Returns the advice to exclude this value's separators, if it has any.
    fn suggest_chars(&self) -> Option<String> {
        let separators: String = self.value.matches(|c: char| !c.is_alphanumeric()).collect();
        let first = separators.chars().next()?;
        let setting = match self.pattern.channel.filter(|_| !self.is_user()) {
            Some((name, _)) => format!("channels.{name}.params.{}.chars", self.variable),
            None => "auth.user_id_chars".to_owned(),
        };
        Some(format!(
            ", or, if no such id has \"{first}\", say so, as in {setting} = {:?}",
            ParamRule::default_chars_without(&separators)
        ))
    }
}
