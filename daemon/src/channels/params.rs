//! PURE: validates a subscription's parameters and maps them to rooms.

use std::{
    borrow::Cow,
    cell::LazyCell,
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use serde::Serialize;
use serde_json::value::RawValue;
use tidings_common::id;
use tidings_config::{Channel, ParamRule, USER_TEMPLATE_VARIABLE};
use tidings_dataplane::{event::RoomName, login::Login};

use super::{access::parse_claims, reply::to_raw_json};

/// Maximum number of values, or combinations of values, in one event.
const MAX_PARAM_VALUES_PER_EVENT: usize = 1000;

/// The fields in which a client may repeat its own user id, unless they are variables of the channel.
const USER_FIELDS: [&str; 2] = [USER_TEMPLATE_VARIABLE, "userId"];

/// Error sent to a client whose event failed.
#[derive(Debug, Serialize)]
pub(super) struct EventError {
    pub(super) code: Cow<'static, str>,
    pub(super) message: String,
    #[serde(rename = "retryAfter", skip_serializing_if = "Option::is_none")]
    pub(super) retry_after_secs: Option<u64>,
}

impl EventError {
    pub(super) fn new(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            retry_after_secs: None,
        }
    }

    /// Returns the error for an event beyond a rate limit.
    pub(super) fn rate_limited(seconds: u64) -> Self {
        Self {
            retry_after_secs: Some(seconds),
            ..Self::new(
                "rate_limited",
                format!("too many events, try again in {seconds} s"),
            )
        }
    }
}

/// A parameter value that was not subscribed to, and the reason.
#[derive(Debug, Serialize)]
pub(super) struct RejectedParamValue {
    /// The client's raw JSON, which may not be representable as a Rust string or number.
    pub(super) value: Box<RawValue>,
    pub(super) code: &'static str,
    #[serde(skip)]
    pub(super) message: String,
}

/// Fields of an event's argument, as raw JSON.
pub(super) type RawParams = BTreeMap<String, Box<RawValue>>;

/// One requested subscription: the value that identifies it to the client, and its rooms.
#[derive(Clone, Debug)]
pub(super) struct Subscription {
    pub(super) client_facing_id: String,
    pub(super) rooms: Vec<Arc<str>>,
    /// Values of the channel's variables, in the order of their names.
    pub(super) variable_values: Vec<String>,
}

/// A subscription request, split into valid and rejected values.
#[derive(Debug)]
pub(super) struct ValidatedSubscriptions {
    pub(super) accepted_subscriptions: Vec<Subscription>,
    pub(super) rejected_values: Vec<RejectedParamValue>,
}

/// Parses an event's first argument as an object. Rejects an argument that names another user.
pub(super) fn parse_params(
    channel: &Channel,
    arg: Option<&RawValue>,
    user: &str,
) -> Result<RawParams, EventError> {
    // PHP encodes an empty map as `[]`.
    let arg = arg.filter(|it| it.get() != "[]");
    let read = serde_json::from_str::<Option<RawParams>>(arg.unwrap_or(RawValue::NULL).get());
    let params = read.map_err(|_| {
        let message = "the argument must be an object";
        EventError::new("invalid_params", message)
    })?;
    let params = params.unwrap_or_default();
    let other = |name: &&&str| {
        let value = params
            .get(**name)
            .filter(|_| !channel.params.contains_key(**name));
        value.is_some_and(|value| id::from_json(value).as_deref() != Some(user))
    };
    match USER_FIELDS.iter().find(other) {
        Some(name) => {
            let message = format!("{name} must be the session's own user, or left out");
            Err(EventError::new("forbidden", message))
        }
        None => Ok(params),
    }
}

/// Returns whether the client supplied no value for any of the channel's variables.
pub(super) fn lacks_variable_values(channel: &Channel, params: &RawParams) -> bool {
    !channel
        .params
        .keys()
        .any(|name| has_variable_value(params, name))
}

fn has_variable_value(params: &RawParams, name: &str) -> bool {
    params.contains_key(name) || params.contains_key(&format!("{name}s"))
}

fn has_unknown_field(channel: &Channel, params: &RawParams) -> bool {
    let is_variable = |name: &str| channel.params.contains_key(name);
    params.keys().any(|field| {
        !is_variable(field)
            && !field.strip_suffix('s').is_some_and(is_variable)
            && !USER_FIELDS.contains(&field.as_str())
    })
}

/// Builds parameters that assign `values` to the channel's only variable.
pub(super) fn params_from_variable_values(channel: &Channel, values: Vec<String>) -> RawParams {
    let name = channel.params.keys().next();
    name.map(|name| (format!("{name}s"), to_raw_json(&values)))
        .into_iter()
        .collect()
}

/// Says why the variable `name` cannot have `value`. `granted` has the values of its claim.
fn describe_rejection(
    name: &str,
    rule: &ParamRule,
    granted: Option<&[String]>,
    value: &RawValue,
) -> String {
    let Some(text) = id::from_json(value) else {
        return format!("it must be a string or an integer; a list goes in {name}s");
    };
    match (rule.claim.as_ref().zip(granted), rule.find_separator(&text)) {
        (Some((claim, [])), _) => {
            format!("the login's claim {claim:?} is missing or has no values")
        }
        (Some((claim, granted)), _) if rule.allows(&text) || !granted.contains(&text) => {
            format!("it is not in the login's claim {claim:?}")
        }
        (Some(_), _) => "it must have only the channel's characters".to_owned(),
        (None, Some(separator)) => format!(
            "\"{separator}\" separates the parts of a room's name, and the channel's setting \
             params.{name}.chars does not allow it"
        ),
        (None, None) => format!(
            "it must have 1 to {} of the channel's characters",
            rule.max_len
        ),
    }
}

/// Validates `params` and expands them into subscriptions.
pub(super) fn expand_subscriptions(
    channel: &Channel,
    params: &RawParams,
    user: &str,
    login: Option<&Login>,
) -> Result<ValidatedSubscriptions, EventError> {
    let claims = LazyCell::new(|| parse_claims(login));
    let mut rejected_values = Vec::new();
    let mut values_by_variable = Vec::new();
    for (name, rule) in &channel.params {
        let (mut accepted, mut seen) = (Vec::new(), HashSet::new());
        let granted = rule.claim.as_ref().map(|claim| claims.values(claim));
        let values = match &granted {
            // A misspelt field must not subscribe to everything that is permitted.
            Some(granted)
                if !has_variable_value(params, name) && !has_unknown_field(channel, params) =>
            {
                granted.iter().map(to_raw_json).collect()
            }
            _ => param_values(params, name)?,
        };
        let allowed = granted.as_ref().map(HashSet::<&String>::from_iter);
        let validate = |text: String| match &allowed {
            Some(granted) => {
                Some(text).filter(|it| !it.is_empty() && granted.contains(it) && rule.allows(it))
            }
            None => rule.normalize_if_valid(&text),
        };
        for value in values {
            match id::from_json(&value).and_then(validate) {
                Some(text) if !seen.insert(text.clone()) => {}
                Some(text) => accepted.push(text),
                None => {
                    let cause = describe_rejection(name, rule, granted.as_deref(), &value);
                    let value = truncate_rejected_value(&value);
                    let message = match value.get() {
                        // Also stands for a list or an object, which is not echoed.
                        "null" => format!("{name} is not allowed: {cause}"),
                        echo => format!("{name} {echo} is not allowed: {cause}"),
                    };
                    rejected_values.push(RejectedParamValue {
                        message,
                        value,
                        code: if granted.is_some() {
                            "forbidden"
                        } else {
                            "invalid_params"
                        },
                    });
                }
            }
        }
        values_by_variable.push(accepted);
    }
    let candidate = cartesian_product(&values_by_variable)?
        .into_iter()
        .map(|variables| {
            let expand = |variable: &str| match variable {
                USER_TEMPLATE_VARIABLE => user,
                _ => channel
                    .params
                    .keys()
                    .position(|it| it == variable)
                    .map_or("", |at| &variables[at]),
            };
            let rooms: Vec<Arc<str>> = channel
                .rooms
                .iter()
                .map(|template| template.expand(expand).into())
                .collect();
            let client_facing_id = match variables.len() {
                0 => rooms
                    .first()
                    .map(|room| room.to_string())
                    .unwrap_or_default(),
                _ => variables.join(":"),
            };
            Subscription {
                client_facing_id,
                rooms,
                variable_values: variables,
            }
        });
    let mut selected_subscriptions = Vec::new();
    for candidate in candidate {
        match candidate
            .rooms
            .iter()
            .try_for_each(|room| RoomName::validate(room))
        {
            Ok(()) => selected_subscriptions.push(candidate),
            // Nothing could be emitted to a room with an invalid name.
            Err(error) => rejected_values.push(RejectedParamValue {
                value: truncate_rejected_value(&to_raw_json(&candidate.client_facing_id)),
                code: "invalid_params",
                message: error.to_string(),
            }),
        }
    }
    Ok(ValidatedSubscriptions {
        accepted_subscriptions: selected_subscriptions,
        rejected_values,
    })
}

/// Returns the values of parameter `x`, given either as `x` or as the list `xs`.
fn param_values(params: &RawParams, name: &str) -> Result<Vec<Box<RawValue>>, EventError> {
    let list = format!("{name}s");
    let invalid = |message: String| EventError::new("invalid_params", message);
    let values: Vec<&RawValue> = match (params.get(&list), params.get(name)) {
        (Some(values), None) => serde_json::from_str(values.get())
            .map_err(|_| invalid(format!("{list} must be a list of strings")))?,
        (None, Some(value)) => vec![value],
        (Some(_), Some(_)) => return Err(invalid(format!("give {name} or {list}, not both"))),
        (None, None) => {
            let message = format!("{list} is missing: a list of strings, or {name}: one string");
            return Err(invalid(message));
        }
    };
    match values.len() {
        0 => Err(invalid(format!("{list} is empty"))),
        1..=MAX_PARAM_VALUES_PER_EVENT => Ok(values.into_iter().map(ToOwned::to_owned).collect()),
        many => Err(invalid(format!(
            "{list} has {many} values, at most {MAX_PARAM_VALUES_PER_EVENT} are allowed"
        ))),
    }
}

/// Decodes a JSON string. Returns `None` for other types and for a string with a lone surrogate.
fn decode_json_string(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// Shortens a rejected value to what the client needs to recognize it.
fn truncate_rejected_value(value: &RawValue) -> Box<RawValue> {
    const MAX_ECHO_CHARS: usize = 64;
    /// Size limit of a rejected value that is echoed to the client. A character takes up to six
    /// bytes when escaped, as in `\u0000`.
    const MAX_ECHO_BYTES: usize = 6 * MAX_ECHO_CHARS;
    match decode_json_string(value) {
        Some(text) if text.chars().nth(MAX_ECHO_CHARS).is_some() => {
            let text = text.chars().take(MAX_ECHO_CHARS).chain(['…']);
            to_raw_json(&text.collect::<String>())
        }
        None if value.get().starts_with(['[', '{']) => RawValue::NULL.to_owned(),
        None if value.get().len() > MAX_ECHO_BYTES => RawValue::NULL.to_owned(),
        _ => value.to_owned(),
    }
}

/// Returns each combination of the variables' values. Usually there is at most one variable.
fn cartesian_product(values_by_variable: &[Vec<String>]) -> Result<Vec<Vec<String>>, EventError> {
    let count = values_by_variable
        .iter()
        .map(Vec::len)
        .fold(1, usize::saturating_mul);
    if count > MAX_PARAM_VALUES_PER_EVENT {
        let message =
            format!("at most {MAX_PARAM_VALUES_PER_EVENT} combinations of values are allowed");
        return Err(EventError::new("invalid_params", message));
    }
    let combination = |number: usize| {
        let mut stride = count;
        let pick = |values: &Vec<String>| {
            stride /= values.len();
            values[number / stride % values.len()].clone()
        };
        values_by_variable.iter().map(pick).collect()
    };
    Ok((0..count).map(combination).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_values_are_echoed_verbatim_unless_too_long() {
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
            assert_eq!(truncate_rejected_value(&value).get(), echo, "{value}");
        }
    }
}
