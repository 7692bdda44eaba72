//! PURE: from an event's argument to the rooms that it names, each complaint naming its value.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use serde::Serialize;
use serde_json::value::RawValue;
use tidings_base::id;

use super::reply::raw;
use crate::{
    config::{Channel, USER_VARIABLE},
    event::RoomName,
};

/// Values that one event may name.
const MAX_VALUES: usize = 1000;

/// What a client's event is answered with when it fails.
#[derive(Debug, Serialize)]
pub(super) struct Failure {
    pub(super) code: Cow<'static, str>,
    pub(super) message: String,
    #[serde(rename = "retryAfter", skip_serializing_if = "Option::is_none")]
    pub(super) retry_after: Option<u64>,
}

impl Failure {
    pub(super) fn new(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            retry_after: None,
        }
    }
}

/// A value that was not taken.
#[derive(Debug, Serialize)]
pub(super) struct Rejected {
    /// As the client wrote it, which may be more than a text or number here can hold.
    pub(super) value: Box<RawValue>,
    pub(super) code: &'static str,
    #[serde(skip)]
    pub(super) message: String,
}

/// The members of an event's argument, as they were written.
pub(super) type Params = BTreeMap<String, Box<RawValue>>;

/// A subscription asked for: what the client called it, and the rooms behind it.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) value: String,
    pub(super) rooms: Vec<Arc<str>>,
    /// The values of the channel's variables.
    pub(super) choice: BTreeMap<String, String>,
}

/// What a client wants of a channel, and what it cannot have.
#[derive(Debug)]
pub(super) struct Chosen {
    pub(super) wanted: Vec<Wanted>,
    pub(super) rejected: Vec<Rejected>,
}

/// An event's first argument as an object; a client may not speak for another user.
pub(super) fn parameters(arg: Option<&RawValue>, user: &str) -> Result<Params, Failure> {
    let read = serde_json::from_str::<Option<Params>>(arg.unwrap_or(RawValue::NULL).get());
    let params = read.map_err(|_| {
        let message = "the argument must be an object";
        Failure::new("invalid_params", message)
    })?;
    let params = params.unwrap_or_default();
    let other = |name: &&&str| {
        let value = params.get(**name);
        value.is_some_and(|value| id::text(value).as_deref() != Some(user))
    };
    match [USER_VARIABLE, "userId"].iter().find(other) {
        Some(name) => {
            let message = format!("{name} must be the session's own user, or left out");
            Err(Failure::new("forbidden", message))
        }
        None => Ok(params),
    }
}

/// Whether a client leaves it open which values of a channel it means.
pub(super) fn names_none(channel: &Channel, params: &Params) -> bool {
    let mut names = channel.params.keys();
    !names.any(|name| params.contains_key(name) || params.contains_key(&format!("{name}s")))
}

/// The parameters that name these values of a channel's one variable.
pub(super) fn naming(channel: &Channel, values: Vec<String>) -> Params {
    let name = channel.params.keys().next();
    name.map(|name| (format!("{name}s"), raw(&values)))
        .into_iter()
        .collect()
}

/// The subscriptions that the parameters name, and the values that are not allowed.
pub(super) fn wanted(channel: &Channel, params: &Params, user: &str) -> Result<Chosen, Failure> {
    let mut rejected = Vec::new();
    // Every combination of the variables' values; mostly there is one variable or none.
    let mut choices: Vec<BTreeMap<&str, String>> = vec![BTreeMap::new()];
    for (name, rule) in &channel.params {
        let mut accepted: Vec<String> = Vec::new();
        for value in values(params, name)? {
            match id::text(&value).and_then(|text| rule.accept(&text)) {
                Some(text) if accepted.contains(&text) => {}
                Some(text) => accepted.push(text),
                None => {
                    let value = clipped(&value);
                    rejected.push(Rejected {
                        message: format!("{name} {value} is not allowed"),
                        value,
                        code: "invalid_params",
                    });
                }
            }
        }
        choices = combine(&choices, name, &accepted)?;
    }
    let chosen = choices.into_iter().map(|choice| {
        let expand = |variable: &str| match variable {
            USER_VARIABLE => user.to_owned(),
            _ => choice.get(variable).cloned().unwrap_or_default(),
        };
        let rooms: Vec<Arc<str>> = channel
            .rooms
            .iter()
            .map(|template| template.expand(expand).into())
            .collect();
        let value = match choice.len() {
            0 => rooms
                .first()
                .map(|room| room.to_string())
                .unwrap_or_default(),
            _ => choice.values().cloned().collect::<Vec<_>>().join(":"),
        };
        let choice = choice.into_iter();
        Wanted {
            value,
            rooms,
            choice: choice
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        }
    });
    let mut wanted = Vec::new();
    for chosen in chosen {
        match chosen
            .rooms
            .iter()
            .try_for_each(|room| RoomName::check(room))
        {
            Ok(()) => wanted.push(chosen),
            // Nobody could send anything there.
            Err(error) => rejected.push(Rejected {
                value: clipped(&raw(&chosen.value)),
                code: "invalid_params",
                message: error.to_string(),
            }),
        }
    }
    Ok(Chosen { wanted, rejected })
}

/// The values of a parameter `x`: of `x` itself, or of the list `xs`.
fn values(params: &Params, name: &str) -> Result<Vec<Box<RawValue>>, Failure> {
    let list = format!("{name}s");
    let invalid = |message: String| Failure::new("invalid_params", message);
    let values: Vec<Box<RawValue>> = match (params.get(&list), params.get(name)) {
        (Some(values), None) => serde_json::from_str(values.get())
            .map_err(|_| invalid(format!("{list} must be a list of strings")))?,
        (None, Some(value)) => vec![value.clone()],
        (Some(_), Some(_)) => return Err(invalid(format!("give {name} or {list}, not both"))),
        (None, None) => {
            let message = format!("{list} is missing: a list of strings, or {name}: one string");
            return Err(invalid(message));
        }
    };
    match values.len() {
        0 => Err(invalid(format!("{list} is empty"))),
        1..=MAX_VALUES => Ok(values),
        many => Err(invalid(format!(
            "{list} has {many} values, at most {MAX_VALUES} are allowed"
        ))),
    }
}

/// What a string says; none if the value is no string, or one that was cut within a character.
fn text(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// A value as it is echoed: nobody gets back more than tells it.
fn clipped(value: &RawValue) -> Box<RawValue> {
    const MAX_ECHO: usize = 64;
    /// Of what is one character, `\u0000`.
    const MAX_BYTES: usize = 6 * MAX_ECHO;
    match text(value) {
        Some(text) if text.chars().nth(MAX_ECHO).is_some() => {
            let text = text.chars().take(MAX_ECHO).chain(['…']);
            raw(&text.collect::<String>())
        }
        None if value.get().starts_with(['[', '{']) => RawValue::NULL.to_owned(),
        None if value.get().len() > MAX_BYTES => RawValue::NULL.to_owned(),
        _ => value.to_owned(),
    }
}

fn combine<'a>(
    choices: &[BTreeMap<&'a str, String>],
    name: &'a str,
    values: &[String],
) -> Result<Vec<BTreeMap<&'a str, String>>, Failure> {
    if choices.len() * values.len() > MAX_VALUES {
        let message = format!("at most {MAX_VALUES} combinations of values are allowed");
        return Err(Failure::new("invalid_params", message));
    }
    let with = |choice: &BTreeMap<&'a str, String>, value: &String| {
        let mut choice = choice.clone();
        choice.insert(name, value.clone());
        choice
    };
    Ok(choices
        .iter()
        .flat_map(|choice| values.iter().map(move |value| with(choice, value)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_echoed_as_it_was_written_unless_it_is_long() {
        let long = "é".repeat(99);
        for (value, echo) in [
            (r#""A\u0042""#, r#""A\u0042""#),
            (r#""cut \ud83d""#, r#""cut \ud83d""#),
            ("0.123456789012345678", "0.123456789012345678"),
            ("1e999", "1e999"),
            ("[1]", "null"),
            (&format!("\"{long}\""), &format!("\"{}…\"", "é".repeat(64))),
            (&format!("\"{long}{long}\\ud83d\""), "null"),
            (&"9".repeat(1_000), "null"),
        ] {
            let value = RawValue::from_string(value.to_owned()).unwrap();
            assert_eq!(clipped(&value).get(), echo, "{value}");
        }
    }
}
