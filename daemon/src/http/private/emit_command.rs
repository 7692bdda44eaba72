//! Parsing and validation of the JSON body of an emit. Pure.

use std::time::Duration;

use serde_json::value::RawValue;
use tidings_dataplane::{
    event::{EmitRequest, Event},
    linked_servers::application::ApplicationName,
};

use super::{
    error::ApiError,
    fields::{JsonBodyFields, format_backticked_list},
};
use crate::auth::accounts::is_valid_user_id;

/// Maximum number of rooms, users or exclusions in one emit.
pub(super) const MAX_TARGETS_PER_EMIT: usize = 1000;

/// Maximum number of arguments of an event.
const MAX_ARGS: usize = 10_000;

/// Maximum time to wait for acknowledgements.
const MAX_ACK_TIMEOUT_MS: u64 = 60_000;

/// Maximum length of an idempotency key.
const MAX_IDEMPOTENCY_KEY_LEN: usize = 128;

/// Header with the idempotency key for emits whose body has no `id`.
pub(super) const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";

const RECIPIENT_FIELD_NAMES: [&str; 5] = ["room", "rooms", "user", "users", "broadcast"];

/// Fields allowed in an emit that stands for a request to the trading route named by its `path`
/// field.
const FIELDS_ALLOWED_WITH_PATH: [&str; 4] = ["path", "data", "id", "application"];

const ALLOWED_EMIT_FIELDS: [&str; 15] = [
    "room",
    "rooms",
    "user",
    "users",
    "broadcast",
    "except",
    "namespace",
    "event",
    "data",
    "args",
    "volatile",
    "id",
    "ack",
    "path",
    "application",
];

/// An emit request parsed from the HTTP API.
#[derive(Clone, Debug)]
pub(super) struct EmitCommand {
    /// The event and its recipients.
    pub(super) request: EmitRequest,
    /// Time to wait for acknowledgements, if they were requested.
    pub(super) ack_timeout: Option<Duration>,
}

impl EmitCommand {
    /// Parses the body of an emit. If it has a `path`, it stands for a request to that trading
    /// route, and `parse_path_form` is called with the path and `data`.
    pub(super) fn parse(
        body: &[u8],
        parse_path_form: impl FnOnce(&str, &[u8]) -> Result<Self, ApiError>,
    ) -> Result<Self, ApiError> {
        let fields = JsonBodyFields::parse(body, &ALLOWED_EMIT_FIELDS)?;
        let mut command = match fields.optional_string("path")? {
            None => Self::from_fields(&fields)?,
            Some(path) => Self::from_path_form(&fields, |data| parse_path_form(&path, data))?,
        };
        if let Some(name) = fields.optional_string("application")? {
            let request = &mut command.request;
            parse_application(&name)?.restrict(&mut request.rooms, &mut request.excluded_rooms);
        }
        Ok(command)
    }

    fn from_path_form(
        fields: &JsonBodyFields<'_>,
        parse_data: impl FnOnce(&[u8]) -> Result<Self, ApiError>,
    ) -> Result<Self, ApiError> {
        let mut others = ALLOWED_EMIT_FIELDS
            .iter()
            .filter(|name| !FIELDS_ALLOWED_WITH_PATH.contains(name));
        if let Some(other) = others.find(|name| fields.has_non_null_field(name)) {
            let message = format!(
                "`path` can be combined only with `data`, `id` and `application`, not with `{other}`"
            );
            return Err(ApiError::invalid_params(message));
        }
        let data = fields.raw_value("data").map_or("null", RawValue::get);
        let mut command = parse_data(data.as_bytes())?;
        command.request.idempotency_key = parse_idempotency_key(fields)?;
        Ok(command)
    }

    fn from_fields(fields: &JsonBodyFields<'_>) -> Result<Self, ApiError> {
        let request = EmitRequest {
            rooms: parse_target_rooms(fields)?,
            excluded_rooms: parse_excluded_rooms(fields)?,
            namespace: fields
                .optional_string("namespace")?
                .unwrap_or_else(|| "/".to_owned()),
            event: Event {
                name: fields.required_string("event")?,
                args: parse_args(fields)?,
                attachments: Vec::new(),
            },
            volatile: fields.bool_or_false("volatile")?,
            idempotency_key: parse_idempotency_key(fields)?,
            local_only: false,
        };
        let ack_timeout = parse_ack_timeout(fields)?;
        if ack_timeout.is_some() && request.volatile {
            let message = "`ack` and `volatile` are mutually exclusive: an event that may be dropped cannot \
                 be acknowledged";
            return Err(ApiError::invalid_params(message));
        }
        Ok(Self {
            request,
            ack_timeout,
        })
    }
}

pub(super) fn parse_application(name: &str) -> Result<ApplicationName<'_>, ApiError> {
    ApplicationName::new(name)
        .ok_or_else(|| ApiError::invalid_params("`application` must not have control characters"))
}

/// Validates a user id, and returns the room that contains all of the user's sockets.
pub(super) fn room_name_for_user(field: &str, user: &str) -> Result<String, ApiError> {
    if is_valid_user_id(user) {
        return Ok(["user:", user].concat());
    }
    let allowed = "1 to 128 characters without control characters";
    Err(ApiError::invalid_params(format!(
        "`{field}` is not a valid user id; it must have {allowed}"
    )))
}

fn parse_target_rooms(fields: &JsonBodyFields<'_>) -> Result<Vec<String>, ApiError> {
    // Typed clients send `"broadcast": false` as a default value, so ignore it if another target is
    // given.
    let is_false = fields.raw_value("broadcast").map(RawValue::get) == Some("false");
    let is_given =
        |name: &&str| fields.has_non_null_field(name) && !(is_false && *name == "broadcast");
    let given = RECIPIENT_FIELD_NAMES.iter().copied().filter(is_given);
    let mut targets = given.clone();
    let first = targets.next().or(is_false.then_some("broadcast"));
    let (Some(target), None) = (first, targets.next()) else {
        let given: Vec<&str> = given.collect();
        let all = format_backticked_list(&RECIPIENT_FIELD_NAMES);
        let found = if given.is_empty() {
            "none is".into()
        } else {
            format_backticked_list(&given) + " are"
        };
        let message = format!("exactly one of {all} must be given; {found}");
        return Err(ApiError::invalid_params(message));
    };
    match target {
        "room" => Ok(vec![fields.required_string(target)?]),
        "rooms" => Ok(fields
            .bounded_string_list(target, MAX_TARGETS_PER_EMIT)?
            .unwrap_or_default()),
        "user" => Ok(vec![room_name_for_user(
            target,
            &fields.required_string(target)?,
        )?]),
        "users" => {
            let users = fields
                .bounded_string_list(target, MAX_TARGETS_PER_EMIT)?
                .unwrap_or_default();
            users
                .iter()
                .map(|user| room_name_for_user(target, user))
                .collect()
        }
        _ if fields.bool_or_false(target)? => Ok(Vec::new()),
        _ => Err(ApiError::invalid_params(
            "`broadcast` is false; it must be true, or left out",
        )),
    }
}

/// Parses `except`, which is a single name or a possibly empty list.
fn parse_excluded_rooms(fields: &JsonBodyFields<'_>) -> Result<Vec<String>, ApiError> {
    let allowed = "a string or a list of strings";
    let Some(value) = fields.raw_value("except") else {
        return Ok(Vec::new());
    };
    if let Some(name) = tidings_common::id::from_json(value) {
        return Ok(vec![name]);
    }
    let names = fields.string_list("except", allowed)?.unwrap_or_default();
    match names.len() {
        0..=MAX_TARGETS_PER_EMIT => Ok(names),
        len => {
            let message =
                format!("`except` has {len} items; at most {MAX_TARGETS_PER_EMIT} are allowed");
            Err(ApiError::invalid_params(message))
        }
    }
}

fn parse_args(fields: &JsonBodyFields<'_>) -> Result<Vec<Box<RawValue>>, ApiError> {
    match (fields.raw_value("data"), fields.has_non_null_field("args")) {
        (Some(_), true) if fields.has_non_null_field("data") => Err(ApiError::invalid_params(
            "`data` (one argument) and `args` (a list) are mutually exclusive",
        )),
        (Some(data), false) => Ok(vec![data.to_owned()]),
        (_, _) => {
            let args: Option<Vec<&RawValue>> =
                fields.deserialize_field("args", "a list, each item one argument")?;
            match args.unwrap_or_default() {
                args if args.len() <= MAX_ARGS => {
                    Ok(args.into_iter().map(RawValue::to_owned).collect())
                }
                args => Err(ApiError::invalid_params(format!(
                    "`args` has {} items; at most {MAX_ARGS} are allowed; send a long list as `data`",
                    args.len()
                ))),
            }
        }
    }
}

fn parse_idempotency_key(fields: &JsonBodyFields<'_>) -> Result<Option<String>, ApiError> {
    fields
        .optional_string("id")?
        .map(|id| validate_idempotency_key("id", id))
        .transpose()
}

/// Validates an idempotency key. `name` is the field or header to mention in the error.
pub(super) fn validate_idempotency_key(name: &str, id: String) -> Result<String, ApiError> {
    let printable = id
        .bytes()
        .all(|byte| byte == b' ' || byte.is_ascii_graphic());
    if printable && (1..=MAX_IDEMPOTENCY_KEY_LEN).contains(&id.len()) {
        return Ok(id);
    }
    let message =
        format!("`{name}` must have 1 to {MAX_IDEMPOTENCY_KEY_LEN} printable ASCII characters");
    Err(ApiError::invalid_params(message))
}

fn parse_ack_timeout(fields: &JsonBodyFields<'_>) -> Result<Option<Duration>, ApiError> {
    if !fields.has_non_null_field("ack") {
        return Ok(None);
    }
    let invalid = || {
        ApiError::invalid_params(format!(
            "`ack` must be {{\"timeoutMs\": 1 to {MAX_ACK_TIMEOUT_MS}}}"
        ))
    };
    let ack = fields
        .raw_value("ack")
        .map(RawValue::get)
        .unwrap_or_default();
    let ack = JsonBodyFields::parse(ack.as_bytes(), &["timeoutMs"]).map_err(|_| invalid())?;
    let timeout: Option<u64> = ack
        .deserialize_field("timeoutMs", "")
        .map_err(|_| invalid())?;
    match timeout {
        Some(ms @ 1..=MAX_ACK_TIMEOUT_MS) => Ok(Some(Duration::from_millis(ms))),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_table::parse_test_cases;

    fn parse(body: &str) -> EmitCommand {
        EmitCommand::parse(body.as_bytes(), stub_route_parser).unwrap()
    }

    /// Test stub that treats each path as the name of a broadcast event.
    fn stub_route_parser(path: &str, data: &[u8]) -> Result<EmitCommand, ApiError> {
        let data = str::from_utf8(data).unwrap();
        let body = format!("{{\"broadcast\":true,\"event\":{path:?},\"data\":{data}}}");
        EmitCommand::parse(body.as_bytes(), |_, _| unreachable!())
    }

    #[test]
    fn user_and_room_targets_are_parsed_into_room_names() {
        for (target, rooms) in [
            (r#""room":"a""#, vec!["a"]),
            (r#""rooms":["a","b"]"#, vec!["a", "b"]),
            (r#""user":"alice""#, vec!["user:alice"]),
            (
                r#""users":["alice","auth0|7"],"room":null"#,
                vec!["user:alice", "user:auth0|7"],
            ),
            (r#""room":"a","broadcast":false,"priority":null"#, vec!["a"]),
            (r#""broadcast":true"#, vec![]),
        ] {
            let command = parse(&format!("{{{target},\"event\":\"e\"}}"));
            assert_eq!(command.request.rooms, rooms);
            assert_eq!(command.request.namespace, "/");
            assert!(
                args_as_json_text(&command.request).is_empty() && command.ack_timeout.is_none()
            );
        }
    }

    #[test]
    fn event_arguments_keep_their_original_json_text() {
        for (fields, expected) in [
            (
                r#""data":{"b": 1.50,  "a":1e400}"#,
                vec![r#"{"b": 1.50,  "a":1e400}"#],
            ),
            (r#""data":null"#, vec!["null"]),
            (r#""data":[1,2]"#, vec!["[1,2]"]),
            (
                r#""args":[1,"\u00e9",[ ]]"#,
                vec!["1", r#""\u00e9""#, "[ ]"],
            ),
            (r#""args":[]"#, vec![]),
            (r#""args":null"#, vec![]),
            (r#""args":[1],"data":null"#, vec!["1"]),
            (r#""args":null,"data":null"#, vec!["null"]),
        ] {
            let command = parse(&format!(r#"{{"room":"a","event":"e",{fields}}}"#));
            assert_eq!(args_as_json_text(&command.request), expected, "{fields}");
        }
    }

    #[test]
    fn parses_emit_options() {
        let command = parse(
            r#"{"room":"a","event":"e","except":"s","namespace":"/x","volatile":true,"id":"i 1"}"#,
        );
        let EmitRequest {
            excluded_rooms,
            namespace,
            volatile,
            idempotency_key,
            ..
        } = command.request;
        assert_eq!(
            (excluded_rooms, &*namespace, volatile),
            (vec!["s".to_owned()], "/x", true)
        );
        assert_eq!(idempotency_key.as_deref(), Some("i 1"));
        let command =
            parse(r#"{"room":"a","event":"e","except":["s","t"],"ack":{"timeoutMs":60000}}"#);
        assert_eq!(command.request.excluded_rooms, ["s", "t"]);
        assert_eq!(command.ack_timeout, Some(Duration::from_secs(60)));
    }

    #[test]
    fn emit_with_path_field_is_parsed_by_that_route() {
        let command = parse(r#"{"path":"/a","data":{"b": 1.50},"id":"i"}"#);
        assert_eq!(command.request.event.name, "/a");
        assert_eq!(args_as_json_text(&command.request), [r#"{"b": 1.50}"#]);
        assert_eq!(command.request.idempotency_key.as_deref(), Some("i"));
        assert_eq!(
            args_as_json_text(&parse(r#"{"path":"/a"}"#).request),
            ["null"]
        );
    }

    #[test]
    fn invalid_body_error_mentions_field_and_allowed_values() {
        let error_of = |body: &[u8]| {
            EmitCommand::parse(body, stub_route_parser)
                .unwrap_err()
                .to_string()
        };
        for (body, message) in parse_test_cases(
            r#"
             => the body is empty; it must be JSON
            { => invalid JSON: EOF while parsing an object at line 1 column 1
            [] => the body is a list; it must be an object
            7 7 => invalid JSON: trailing characters at line 1 column 3
            {"a":1,"a":2} => the body has the field "a" twice at line 1 column 13
            {"room":5.5,"event":"e"} => `room` is a number; it must be a string
            {"rooms":"a","event":"e"} => `rooms` is a string; it must be a list of strings
            {"rooms":[],"event":"e"} => `rooms` has 0 items; it must have 1 to 1000
            {"broadcast":false,"event":"e"} => `broadcast` is false; it must be true, or left out
            {"broadcast":1,"event":"e"} => `broadcast` is a number; it must be true or false
            {"room":"a"} => `event` is missing; it must be a string
            {"room":"a","event":7} => `event` is a number; it must be a string
            {"path":"/a","event":"e"} => `path` can be combined only with `data`, `id` and `application`, not with `event`
            "#,
        ) {
            assert_eq!(error_of(body.as_bytes()), message, "{body}");
        }
        for (more, message) in parse_test_cases(
            r#"
            "data":1,"args":[] => `data` (one argument) and `args` (a list) are mutually exclusive
            "args":{} => `args` is an object; it must be a list, each item one argument
            "except":7.5 => `except` is a number; it must be a string or a list of strings
            "volatile":"yes" => `volatile` is a string; it must be true or false
            "id":"" => `id` must have 1 to 128 printable ASCII characters
            "id":"é" => `id` must have 1 to 128 printable ASCII characters
            "ack":true => `ack` must be {"timeoutMs": 1 to 60000}
            "ack":{} => `ack` must be {"timeoutMs": 1 to 60000}
            "ack":{"timeoutMs":0} => `ack` must be {"timeoutMs": 1 to 60000}
            "ack":{"timeoutMs":60001} => `ack` must be {"timeoutMs": 1 to 60000}
            "ack":{"timeout":5} => `ack` must be {"timeoutMs": 1 to 60000}
            "#,
        ) {
            let body = format!(r#"{{"room":"a","event":"e",{more}}}"#);
            assert_eq!(error_of(body.as_bytes()), message, "{body}");
        }
        let one = "exactly one of `room`, `rooms`, `user`, `users`, `broadcast` must be given";
        let known = format_backticked_list(&ALLOWED_EMIT_FIELDS);
        for (body, message) in [
            (r#"{"event":"e"}"#, format!("{one}; none is")),
            (
                r#"{"room":"a","user":"b","event":"e"}"#,
                format!("{one}; `room`, `user` are"),
            ),
            (
                r#"{"rom":"a"}"#,
                format!("unknown field `rom`; allowed fields: {known}"),
            ),
        ] {
            assert_eq!(error_of(body.as_bytes()), message);
        }
        let no_user = error_of(br#"{"user":"","event":"e"}"#);
        let allowed = "it must have 1 to 128 characters without control characters";
        assert_eq!(no_user, format!("`user` is not a valid user id; {allowed}"));
        let both = error_of(br#"{"room":"a","event":"e","volatile":true,"ack":{"timeoutMs":5}}"#);
        let reason = "an event that may be dropped cannot be acknowledged";
        assert_eq!(
            both,
            format!("`ack` and `volatile` are mutually exclusive: {reason}")
        );
        assert_eq!(error_of(b"{\"room\":\"\xff\"}"), "the body is not UTF-8");
    }

    fn args_as_json_text(request: &EmitRequest) -> Vec<&str> {
        request.event.args.iter().map(|arg| arg.get()).collect()
    }

    proptest::proptest! {
        #[test]
        fn never_panics(body: Vec<u8>) {
            let _ = EmitCommand::parse(&body, |_, _| Err(ApiError::internal()));
        }
    }

    #[test]
    fn number_of_arguments_is_limited() {
        for (count, is_valid) in [(MAX_ARGS, true), (MAX_ARGS + 1, false)] {
            let body = serde_json::json!({"room": "a", "event": "note", "args": vec![0; count]});
            let parsed = EmitCommand::parse(body.to_string().as_bytes(), |_, _| unreachable!());
            assert_eq!(parsed.is_ok(), is_valid);
        }
    }
}
