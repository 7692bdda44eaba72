//! PURE: parsing of hook responses. See `docs/hooks.md` for the format.
//!
//! The parser accepts what common languages produce by default: `null` for absent values, numeric
//! ids, capitalized field names, and PHP's sparse arrays, which are objects with numeric keys.
//! Ambiguous input is rejected with an error that gives its path.

use std::{collections::HashMap, fmt};

use serde_json::value::RawValue;
use tidings_common::json_object::{RawJsonObject, describe_json_type};

/// The application's response to one event.
#[derive(Debug, Default)]
pub(crate) struct HookResponse {
    /// Arguments of the acknowledgement to send to the client.
    pub(crate) ack_args: Vec<Box<RawValue>>,
    /// Set if the application rejects the event.
    pub(crate) rejection: Option<HookRejection>,
    /// Initial data for a subscriber.
    pub(crate) subscriber_snapshot: Option<Box<RawValue>>,
    /// Actions to run before the client gets its reply.
    pub(super) actions: Vec<HookAction>,
}

/// The application's reason for rejecting a client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HookRejection {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// An action that the application requests in its response.
#[derive(Debug)]
pub(super) enum HookAction {
    /// Add the client to rooms.
    JoinRooms(Vec<String>),
    /// Remove the client from rooms.
    LeaveRooms(Vec<String>),
    /// Emit an event.
    Emit(Box<EmitAction>),
    /// Disconnect the client from the namespace. If `true`, also close its connection.
    Disconnect(bool),
}

/// An event to emit, with the same options as in the HTTP API.
#[derive(Debug, Default)]
pub(super) struct EmitAction {
    /// Target rooms, including the rooms of targeted users.
    pub(super) rooms: Vec<String>,
    pub(super) is_broadcast: bool,
    pub(super) excluded_rooms: Vec<String>,
    pub(super) namespace: Option<String>,
    pub(super) event_name: String,
    pub(super) args: Vec<Box<RawValue>>,
    pub(super) volatile: bool,
}

/// The response to each event, or its parse error, by event id.
pub(super) type ResponsesById = HashMap<String, Result<HookResponse, ResponseParseError>>;

/// An error in a hook's response, with the JSON path of the offending value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResponseParseError {
    json_path: String,
    message: String,
}

impl fmt::Display for ResponseParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.json_path {
            "" => f.write_str(&self.message),
            path => write!(f, "`{path}` {}", self.message),
        }
    }
}

impl ResponseParseError {
    fn new(message: impl Into<String>) -> Self {
        Self {
            json_path: String::new(),
            message: message.into(),
        }
    }

    /// Creates an error for a value of the wrong JSON type.
    fn wrong_type(found: &RawValue, allowed: &str) -> Self {
        Self::new(format!(
            "is {}; it must be {allowed}",
            describe_json_type(found)
        ))
    }

    /// Prepends `path`, a field name or an index such as `[1]`, to the error's path.
    fn prepend_json_path(self, path: &str) -> Self {
        let dot = match self.json_path.as_bytes().first() {
            None | Some(b'[') => "",
            Some(_) => ".",
        };
        Self {
            json_path: format!("{path}{dot}{}", self.json_path),
            ..self
        }
    }
}

type ParseResult<T> = Result<T, ResponseParseError>;

/// Parses a response body. An empty body is valid and contains no responses.
pub(super) fn parse_responses(body: &[u8]) -> ParseResult<ResponsesById> {
    // Some programs prepend a UTF-8 byte-order mark.
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    let body = body.trim_ascii();
    // PHP encodes an empty associative array as `[]`.
    if [&b""[..], b"null", b"[]"].contains(&body) {
        return Ok(ResponsesById::new());
    }
    let body: &RawValue =
        serde_json::from_slice(body).map_err(|error| ResponseParseError::new(error.to_string()))?;
    let about_body =
        |error: ResponseParseError| ResponseParseError::new(format!("the body {error}"));
    let mut fields = UnconsumedFields::parse(body).map_err(about_body)?;
    let results = fields
        .take_parsed("results", parse_list)?
        .unwrap_or_default();
    fields.reject_unknown_fields(&["results"])?;
    let mut responses = ResponsesById::new();
    for (nth, result) in results.into_iter().enumerate() {
        if result.get() == "null" {
            continue;
        }
        let path = format!("results[{nth}]");
        let add_prefix = |error: ResponseParseError| error.prepend_json_path(&path);
        let mut fields = UnconsumedFields::parse(result).map_err(add_prefix)?;
        let id = fields.take_required_string("id").map_err(add_prefix)?;
        // Otherwise an approval could override a refusal.
        let response = match responses.contains_key(&id) {
            true => {
                Err(ResponseParseError::new("is that of an earlier result").prepend_json_path("id"))
            }
            false => parse_response(fields),
        };
        responses.insert(id, response.map_err(add_prefix));
    }
    Ok(responses)
}

/// Parses the fields of one result, other than `id`.
fn parse_response(mut fields: UnconsumedFields<'_>) -> ParseResult<HookResponse> {
    let response = HookResponse {
        ack_args: fields.take_parsed("ack", parse_args)?.unwrap_or_default(),
        rejection: fields.take_parsed("refuse", parse_rejection)?,
        subscriber_snapshot: fields.take_non_null("snapshot").map(ToOwned::to_owned),
        actions: fields.take_parsed("do", parse_actions)?.unwrap_or_default(),
    };
    fields.reject_unknown_fields(&["id", "ack", "refuse", "snapshot", "do"])?;
    Ok(response)
}

fn parse_rejection(value: &RawValue) -> ParseResult<HookRejection> {
    let mut fields = UnconsumedFields::parse(value)?;
    let code = fields.take_string("code")?;
    let rejection = HookRejection {
        code: code.unwrap_or_else(|| "forbidden".to_owned()),
        message: fields.take_string("message")?.unwrap_or_default(),
    };
    fields.reject_unknown_fields(&["code", "message"])?;
    Ok(rejection)
}

fn parse_actions(value: &RawValue) -> ParseResult<Vec<HookAction>> {
    let mut actions = Vec::new();
    for (nth, value) in parse_list(value)?.into_iter().enumerate() {
        if value.get() != "null" {
            let action = parse_action(value)
                .map_err(|error| error.prepend_json_path(&format!("[{nth}]")))?;
            actions.extend(action);
        }
    }
    Ok(actions)
}

/// Parses one action. Returns `None` if all its fields are `null`.
fn parse_action(value: &RawValue) -> ParseResult<Option<HookAction>> {
    let mut fields = UnconsumedFields::parse(value)?;
    let actions = [
        fields
            .take_parsed("join", parse_name_or_name_list)?
            .map(HookAction::JoinRooms),
        fields
            .take_parsed("leave", parse_name_or_name_list)?
            .map(HookAction::LeaveRooms),
        fields
            .take_parsed("emit", parse_emit)?
            .map(Box::new)
            .map(HookAction::Emit),
        fields
            .take_parsed("disconnect", parse_bool)?
            .map(HookAction::Disconnect),
    ];
    fields.reject_unknown_fields(&["join", "leave", "emit", "disconnect"])?;
    let mut actions = actions.into_iter().flatten();
    match (actions.next(), actions.next()) {
        (_, Some(_)) => Err(ResponseParseError::new(
            "has several of `join`, `leave`, `emit`, `disconnect`; each must be in its own object",
        )),
        (action, None) => Ok(action),
    }
}

fn parse_emit(value: &RawValue) -> ParseResult<EmitAction> {
    let mut fields = UnconsumedFields::parse(value)?;
    let mut rooms = fields
        .take_parsed("rooms", parse_name_or_name_list)?
        .unwrap_or_default();
    rooms.extend(fields.take_string("room")?);
    let mut users = fields
        .take_parsed("users", parse_name_or_name_list)?
        .unwrap_or_default();
    users.extend(fields.take_string("user")?);
    rooms.extend(users.into_iter().map(|user| format!("user:{user}")));
    let args = fields.take_parsed("args", parse_args)?;
    // As in the HTTP API, `"data": null` is a single `null` argument unless `args` is given.
    let data = fields.take_nullable("data");
    let data = data.filter(|data| args.is_none() || data.get() != "null");
    let mut args = args.unwrap_or_default();
    args.extend(data.map(ToOwned::to_owned));
    let emit = EmitAction {
        rooms,
        is_broadcast: fields
            .take_parsed("broadcast", parse_bool)?
            .unwrap_or_default(),
        excluded_rooms: fields
            .take_parsed("except", parse_name_or_name_list)?
            .unwrap_or_default(),
        namespace: fields.take_string("namespace")?,
        event_name: fields.take_required_string("event")?,
        args,
        volatile: fields
            .take_parsed("volatile", parse_bool)?
            .unwrap_or_default(),
    };
    fields.reject_unknown_fields(&[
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
    ])?;
    Ok(emit)
}

/// The fields of a JSON object that have not been consumed yet.
struct UnconsumedFields<'a>(RawJsonObject<'a>);

impl<'a> UnconsumedFields<'a> {
    fn parse(value: &'a RawValue) -> ParseResult<Self> {
        if !value.get().starts_with('{') {
            return Err(ResponseParseError::wrong_type(value, "an object"));
        }
        let object = serde_json::from_str(value.get());
        object
            .map(Self)
            .map_err(|error| ResponseParseError::new(error.to_string()))
    }

    /// Removes and returns a field's value, even if it is `null`. Ignores case, since .NET and Go
    /// write `Id` for `id` by default.
    fn take_nullable(&mut self, name: &str) -> Option<&'a RawValue> {
        let fields = &mut self.0.0;
        let found = fields
            .iter()
            .position(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|at| fields.remove(at).1)
    }

    /// Removes and returns a field's value, treating `null` as absent.
    fn take_non_null(&mut self, name: &str) -> Option<&'a RawValue> {
        self.take_nullable(name)
            .filter(|value| value.get() != "null")
    }

    fn take_parsed<T>(
        &mut self,
        name: &str,
        read: impl Fn(&'a RawValue) -> ParseResult<T>,
    ) -> ParseResult<Option<T>> {
        let value = self.take_non_null(name).map(read).transpose();
        value.map_err(|error| error.prepend_json_path(name))
    }

    /// Reads a string field. An empty string, which is Go's zero value, counts as absent.
    fn take_string(&mut self, name: &str) -> ParseResult<Option<String>> {
        let text = self.take_parsed(name, parse_string_or_integer)?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn take_required_string(&mut self, name: &str) -> ParseResult<String> {
        let missing = || ResponseParseError::new("is missing").prepend_json_path(name);
        self.take_string(name)?.ok_or_else(missing)
    }

    /// Fails if any unconsumed field has a value other than `null`.
    fn reject_unknown_fields(&self, known: &[&str]) -> ParseResult<()> {
        let mut others = self.0.0.iter().filter(|(_, value)| value.get() != "null");
        let Some((name, _)) = others.next() else {
            return Ok(());
        };
        let message = match known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            true => "appears twice".to_owned(),
            false => format!("is unknown; expected one of {}", known.join(", ")),
        };
        Err(ResponseParseError::new(message).prepend_json_path(&name.escape_debug().to_string()))
    }
}

/// Parses a list. Also accepts an object with numeric keys, which is how PHP encodes a sparse
/// array.
fn parse_list(value: &RawValue) -> ParseResult<Vec<&RawValue>> {
    let type_error = || ResponseParseError::wrong_type(value, "a list");
    if value.get().starts_with('{') {
        let UnconsumedFields(RawJsonObject(fields)) = UnconsumedFields::parse(value)?;
        let is_number = |name: &str| !name.is_empty() && name.bytes().all(|it| it.is_ascii_digit());
        let is_list = !fields.is_empty() && fields.iter().all(|(name, _)| is_number(name));
        let items = fields.into_iter().map(|(_, value)| value);
        return is_list.then(|| items.collect()).ok_or_else(type_error);
    }
    serde_json::from_str(value.get()).map_err(|_| type_error())
}

/// Parses a list of arguments, keeping each as raw JSON.
fn parse_args(value: &RawValue) -> ParseResult<Vec<Box<RawValue>>> {
    let items = parse_list(value)?.into_iter();
    Ok(items.map(ToOwned::to_owned).collect())
}

/// Parses a single name or a list of names.
fn parse_name_or_name_list(value: &RawValue) -> ParseResult<Vec<String>> {
    if !value.get().starts_with(['[', '{']) {
        return Ok(vec![parse_string_or_integer(value)?]);
    }
    let items = parse_list(value)?.into_iter().enumerate();
    let items = items.filter(|(_, item)| item.get() != "null");
    items
        .map(|(nth, item)| {
            parse_string_or_integer(item)
                .map_err(|error| error.prepend_json_path(&format!("[{nth}]")))
        })
        .collect()
}

/// Parses a string, or an integer such as a database id.
fn parse_string_or_integer(value: &RawValue) -> ParseResult<String> {
    let written = value.get();
    let digits = written.strip_prefix('-').unwrap_or(written);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(written.to_owned());
    }
    serde_json::from_str(written)
        .map_err(|_| ResponseParseError::wrong_type(value, "a string or an integer"))
}

/// Parses a boolean. Also accepts 0 and 1, as used by PHP and databases, and the strings "true" and
/// "false".
fn parse_bool(value: &RawValue) -> ParseResult<bool> {
    match value.get() {
        "true" | "1" | "\"true\"" => Ok(true),
        "false" | "0" | "\"false\"" => Ok(false),
        _ => Err(ResponseParseError::wrong_type(value, "true or false")),
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod memory_tests;
