//! PURE: parsing of hook responses. See `docs/hooks.md` for the format.
//!
//! The parser accepts what common languages produce by default: `null` for absent values, numeric
//! ids, capitalized field names, and PHP's sparse arrays, which are objects with numeric keys.
//! Ambiguous input is rejected with an error that gives its path.

use std::{collections::HashMap, fmt};

use serde_json::value::RawValue;

use crate::json_object::{RawObject, describe_type};

/// The application's response to one event.
#[derive(Debug, Default)]
pub(crate) struct HookResponse {
    /// Arguments of the acknowledgement to send to the client.
    pub(crate) ack: Vec<Box<RawValue>>,
    /// Set if the application rejects the event.
    pub(crate) rejection: Option<HookRejection>,
    /// Initial data for a subscriber.
    pub(crate) snapshot: Option<Box<RawValue>>,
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
    Join(Vec<String>),
    /// Remove the client from rooms.
    Leave(Vec<String>),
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
    pub(super) broadcast: bool,
    pub(super) except: Vec<String>,
    pub(super) namespace: Option<String>,
    pub(super) event: String,
    pub(super) args: Vec<Box<RawValue>>,
    pub(super) volatile: bool,
}

/// The response to each event, or its parse error, by event id.
pub(super) type ResponsesById = HashMap<String, Result<HookResponse, ResponseError>>;

/// An error in a hook's response, with the JSON path of the offending value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResponseError {
    path: String,
    message: String,
}

impl fmt::Display for ResponseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.path {
            "" => f.write_str(&self.message),
            path => write!(f, "`{path}` {}", self.message),
        }
    }
}

impl ResponseError {
    fn new(message: impl Into<String>) -> Self {
        Self {
            path: String::new(),
            message: message.into(),
        }
    }

    /// Creates an error for a value of the wrong JSON type.
    fn wrong_type(found: &RawValue, allowed: &str) -> Self {
        Self::new(format!("is {}; it must be {allowed}", describe_type(found)))
    }

    /// Prepends `path`, a field name or an index such as `[1]`, to the error's path.
    fn prefix_path(self, path: &str) -> Self {
        let dot = match self.path.as_bytes().first() {
            None | Some(b'[') => "",
            Some(_) => ".",
        };
        Self {
            path: format!("{path}{dot}{}", self.path),
            ..self
        }
    }
}

type ParseResult<T> = Result<T, ResponseError>;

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
        serde_json::from_slice(body).map_err(|error| ResponseError::new(error.to_string()))?;
    let about_body = |error: ResponseError| ResponseError::new(format!("the body {error}"));
    let mut fields = Fields::parse(body).map_err(about_body)?;
    let results = fields.read("results", parse_list)?.unwrap_or_default();
    fields.deny_unknown(&["results"])?;
    let mut responses = ResponsesById::new();
    for (nth, result) in results.into_iter().enumerate() {
        if result.get() == "null" {
            continue;
        }
        let path = format!("results[{nth}]");
        let add_prefix = |error: ResponseError| error.prefix_path(&path);
        let mut fields = Fields::parse(result).map_err(add_prefix)?;
        let id = fields.required_string("id").map_err(add_prefix)?;
        responses.insert(id, parse_response(fields).map_err(add_prefix));
    }
    Ok(responses)
}

/// Parses the fields of one result, other than `id`.
fn parse_response(mut fields: Fields<'_>) -> ParseResult<HookResponse> {
    let response = HookResponse {
        ack: fields.read("ack", parse_args)?.unwrap_or_default(),
        rejection: fields.read("refuse", parse_rejection)?,
        snapshot: fields.take("snapshot").map(ToOwned::to_owned),
        actions: fields.read("do", parse_actions)?.unwrap_or_default(),
    };
    fields.deny_unknown(&["id", "ack", "refuse", "snapshot", "do"])?;
    Ok(response)
}

fn parse_rejection(value: &RawValue) -> ParseResult<HookRejection> {
    let mut fields = Fields::parse(value)?;
    let code = fields.text("code")?;
    let rejection = HookRejection {
        code: code.unwrap_or_else(|| "forbidden".to_owned()),
        message: fields.text("message")?.unwrap_or_default(),
    };
    fields.deny_unknown(&["code", "message"])?;
    Ok(rejection)
}

fn parse_actions(value: &RawValue) -> ParseResult<Vec<HookAction>> {
    let mut actions = Vec::new();
    for (nth, value) in parse_list(value)?.into_iter().enumerate() {
        if value.get() != "null" {
            let action =
                parse_action(value).map_err(|error| error.prefix_path(&format!("[{nth}]")))?;
            actions.extend(action);
        }
    }
    Ok(actions)
}

/// Parses one action. Returns `None` if all its fields are `null`.
fn parse_action(value: &RawValue) -> ParseResult<Option<HookAction>> {
    let mut fields = Fields::parse(value)?;
    let actions = [
        fields.read("join", parse_names)?.map(HookAction::Join),
        fields.read("leave", parse_names)?.map(HookAction::Leave),
        fields
            .read("emit", parse_emit)?
            .map(Box::new)
            .map(HookAction::Emit),
        fields
            .read("disconnect", parse_bool)?
            .map(HookAction::Disconnect),
    ];
    fields.deny_unknown(&["join", "leave", "emit", "disconnect"])?;
    let mut actions = actions.into_iter().flatten();
    match (actions.next(), actions.next()) {
        (_, Some(_)) => Err(ResponseError::new(
            "has several of `join`, `leave`, `emit`, `disconnect`; each must be in its own object",
        )),
        (action, None) => Ok(action),
    }
}

fn parse_emit(value: &RawValue) -> ParseResult<EmitAction> {
    let mut fields = Fields::parse(value)?;
    let mut rooms = fields.read("rooms", parse_names)?.unwrap_or_default();
    rooms.extend(fields.text("room")?);
    let mut users = fields.read("users", parse_names)?.unwrap_or_default();
    users.extend(fields.text("user")?);
    rooms.extend(users.into_iter().map(|user| format!("user:{user}")));
    let args = fields.read("args", parse_args)?;
    // As in the HTTP API, `"data": null` is a single `null` argument unless `args` is given.
    let data = fields.take_nullable("data");
    let data = data.filter(|data| args.is_none() || data.get() != "null");
    let mut args = args.unwrap_or_default();
    args.extend(data.map(ToOwned::to_owned));
    let emit = EmitAction {
        rooms,
        broadcast: fields.read("broadcast", parse_bool)?.unwrap_or_default(),
        except: fields.read("except", parse_names)?.unwrap_or_default(),
        namespace: fields.text("namespace")?,
        event: fields.required_string("event")?,
        args,
        volatile: fields.read("volatile", parse_bool)?.unwrap_or_default(),
    };
    fields.deny_unknown(&[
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
struct Fields<'a>(RawObject<'a>);

impl<'a> Fields<'a> {
    fn parse(value: &'a RawValue) -> ParseResult<Self> {
        if !value.get().starts_with('{') {
            return Err(ResponseError::wrong_type(value, "an object"));
        }
        let object = serde_json::from_str(value.get());
        object
            .map(Self)
            .map_err(|error| ResponseError::new(error.to_string()))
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
    fn take(&mut self, name: &str) -> Option<&'a RawValue> {
        self.take_nullable(name)
            .filter(|value| value.get() != "null")
    }

    fn read<T>(
        &mut self,
        name: &str,
        read: impl Fn(&'a RawValue) -> ParseResult<T>,
    ) -> ParseResult<Option<T>> {
        let value = self.take(name).map(read).transpose();
        value.map_err(|error| error.prefix_path(name))
    }

    /// Reads a string field. An empty string, which is Go's zero value, counts as absent.
    fn text(&mut self, name: &str) -> ParseResult<Option<String>> {
        let text = self.read(name, text)?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn required_string(&mut self, name: &str) -> ParseResult<String> {
        let missing = || ResponseError::new("is missing").prefix_path(name);
        self.text(name)?.ok_or_else(missing)
    }

    /// Fails if any unconsumed field has a value other than `null`.
    fn deny_unknown(&self, known: &[&str]) -> ParseResult<()> {
        let mut others = self.0.0.iter().filter(|(_, value)| value.get() != "null");
        let Some((name, _)) = others.next() else {
            return Ok(());
        };
        let message = match known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            true => "appears twice".to_owned(),
            false => format!("is unknown; expected one of {}", known.join(", ")),
        };
        Err(ResponseError::new(message).prefix_path(&name.escape_debug().to_string()))
    }
}

/// Parses a list. Also accepts an object with numeric keys, which is how PHP encodes a sparse
/// array.
fn parse_list(value: &RawValue) -> ParseResult<Vec<&RawValue>> {
    let type_error = || ResponseError::wrong_type(value, "a list");
    if value.get().starts_with('{') {
        let Fields(RawObject(fields)) = Fields::parse(value)?;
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
fn parse_names(value: &RawValue) -> ParseResult<Vec<String>> {
    if !value.get().starts_with(['[', '{']) {
        return Ok(vec![text(value)?]);
    }
    let items = parse_list(value)?.into_iter().enumerate();
    let items = items.filter(|(_, item)| item.get() != "null");
    items
        .map(|(nth, item)| text(item).map_err(|error| error.prefix_path(&format!("[{nth}]"))))
        .collect()
}

/// Parses a string, or an integer such as a database id.
fn text(value: &RawValue) -> ParseResult<String> {
    let written = value.get();
    let digits = written.strip_prefix('-').unwrap_or(written);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(written.to_owned());
    }
    serde_json::from_str(written)
        .map_err(|_| ResponseError::wrong_type(value, "a string or an integer"))
}

/// Parses a boolean. Also accepts 0 and 1, as used by PHP and databases, and the strings "true" and
/// "false".
fn parse_bool(value: &RawValue) -> ParseResult<bool> {
    match value.get() {
        "true" | "1" | "\"true\"" => Ok(true),
        "false" | "0" | "\"false\"" => Ok(false),
        _ => Err(ResponseError::wrong_type(value, "true or false")),
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod memory_tests;
