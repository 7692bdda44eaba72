//! PURE: what an application answers. `docs/hooks.md` describes it.
//!
//! It is read as languages write it by default: `null` for what is not there, ids as numbers, names of
//! fields with a capital, and PHP's lists with holes, which are objects with numbers for keys. What could
//! mean two things is refused, with its place.

use std::{collections::HashMap, fmt};

use serde_json::value::RawValue;

use crate::json_object::{RawObject, describe_type};

/// What an application answers to one event.
#[derive(Debug, Default)]
pub(crate) struct HookResponse {
    /// The arguments of the acknowledgement.
    pub(crate) ack: Vec<Box<RawValue>>,
    /// Why not.
    pub(crate) rejection: Option<HookRejection>,
    /// What a subscriber gets first.
    pub(crate) snapshot: Option<Box<RawValue>>,
    /// What is to be done before the client is answered.
    pub(super) actions: Vec<HookAction>,
}

/// Why a client does not get what it wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HookRejection {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// One thing that is to be done.
#[derive(Debug)]
pub(super) enum HookAction {
    /// Put the client into rooms.
    Join(Vec<String>),
    /// Take it out of some.
    Leave(Vec<String>),
    /// Emit an event.
    Emit(Box<EmitAction>),
    /// Put the client out of the namespace, or close its connection as well.
    Disconnect(bool),
}

/// An event that is to be sent, as the HTTP API takes it.
#[derive(Debug, Default)]
pub(super) struct EmitAction {
    /// Those of users, too.
    pub(super) rooms: Vec<String>,
    pub(super) broadcast: bool,
    pub(super) except: Vec<String>,
    pub(super) namespace: Option<String>,
    pub(super) event: String,
    pub(super) args: Vec<Box<RawValue>>,
    pub(super) volatile: bool,
}

/// Each event's answer by its id, or why that cannot be understood.
pub(super) type ResponsesById = HashMap<String, Result<HookResponse, ResponseError>>;

/// What is wrong, and where that stands.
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

    /// A value of another kind.
    fn wrong_type(found: &RawValue, allowed: &str) -> Self {
        Self::new(format!("is {}; it must be {allowed}", describe_type(found)))
    }

    /// The same in a larger value: `place` is a field's name, or an item's as `[1]`.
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

/// The answers in a body. Who has nothing to say may say nothing.
pub(super) fn parse_responses(body: &[u8]) -> ParseResult<ResponsesById> {
    // The mark that some programs put before UTF-8.
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    let body = body.trim_ascii();
    // An empty list is PHP's empty array.
    if [&b""[..], b"null", b"[]"].contains(&body) {
        return Ok(ResponsesById::new());
    }
    let body: &RawValue =
        serde_json::from_slice(body).map_err(|error| ResponseError::new(error.to_string()))?;
    let about_body = |error: ResponseError| ResponseError::new(format!("it {error}"));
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

/// The rest of a result.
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

/// None if all that it could name is `null`.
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
            "has several of `join`, `leave`, `emit`, `disconnect`; each must stand in an object of its own",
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
    // As in the HTTP API: one argument that is `null`, unless there are others.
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

/// The fields of an object that were not read yet.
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

    /// A field's value, also `null`. .NET and Go write `Id` for `id`, unless they are told otherwise.
    fn take_nullable(&mut self, name: &str) -> Option<&'a RawValue> {
        let fields = &mut self.0.0;
        let found = fields
            .iter()
            .position(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|at| fields.remove(at).1)
    }

    /// A field's value; `null` counts as absent.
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

    /// A text; an empty one is what Go has for nothing.
    fn text(&mut self, name: &str) -> ParseResult<Option<String>> {
        let text = self.read(name, text)?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn required_string(&mut self, name: &str) -> ParseResult<String> {
        let missing = || ResponseError::new("is missing").prefix_path(name);
        self.text(name)?.ok_or_else(missing)
    }

    /// Nothing else may be there, but for what is `null`.
    fn deny_unknown(&self, known: &[&str]) -> ParseResult<()> {
        let mut others = self.0.0.iter().filter(|(_, value)| value.get() != "null");
        let Some((name, _)) = others.next() else {
            return Ok(());
        };
        let message = match known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            true => "is there twice".to_owned(),
            false => format!("is not known; known are {}", known.join(", ")),
        };
        Err(ResponseError::new(message).prefix_path(&name.escape_debug().to_string()))
    }
}

/// The items of a list. PHP makes an object of one whose numbers have holes, in its order.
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

/// Arguments, each as it was written.
fn parse_args(value: &RawValue) -> ParseResult<Vec<Box<RawValue>>> {
    let items = parse_list(value)?.into_iter();
    Ok(items.map(ToOwned::to_owned).collect())
}

/// One name or some.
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

/// A text, or a whole number, as databases have for ids.
fn text(value: &RawValue) -> ParseResult<String> {
    let written = value.get();
    let digits = written.strip_prefix('-').unwrap_or(written);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(written.to_owned());
    }
    serde_json::from_str(written)
        .map_err(|_| ResponseError::wrong_type(value, "a text or a whole number"))
}

/// PHP and databases have numbers for it.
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
