//! What a backend asks to be emitted: one JSON object, taken apart. Pure.

use std::time::Duration;

use serde_json::value::RawValue;

use super::{
    error::ApiRefusal,
    fields::{Fields, quoted},
};
use crate::{
    app::accounts::is_user,
    event::{EmitRequest, Event},
};

/// Rooms, users or exceptions that one emit may name.
pub(super) const MAX_TARGETS: usize = 1000;

/// Longest time to wait for acknowledgements, in milliseconds.
const MAX_ACK_MS: u64 = 60_000;

/// Longest idempotency key.
const MAX_ID: usize = 128;

/// The header with the idempotency key of emits that have no `id`.
pub(super) const ID_HEADER: &str = "idempotency-key";

const TARGETS: [&str; 5] = ["room", "rooms", "user", "users", "broadcast"];

/// What a call by its path has.
const CALL: [&str; 3] = ["path", "data", "id"];

const FIELDS: [&str; 14] = [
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
];

/// An emit as the HTTP API takes it.
#[derive(Clone, Debug)]
pub(super) struct Command {
    /// What goes where.
    pub(super) request: EmitRequest,
    /// How long to wait for acknowledgements, if they are asked for.
    pub(super) ack: Option<Duration>,
}

impl Command {
    /// Reads the body of an emit. One that names a `path` of the trading profile stands for a call of that,
    /// with `data` as its body.
    pub(super) fn parse(
        body: &[u8],
        call: impl FnOnce(&str, &[u8]) -> Result<Self, ApiRefusal>,
    ) -> Result<Self, ApiRefusal> {
        let fields = Fields::parse(body, &FIELDS)?;
        let Some(path) = fields.text("path")? else {
            return Self::of(&fields);
        };
        let mut others = FIELDS.iter().filter(|name| !CALL.contains(name));
        if let Some(other) = others.find(|name| fields.has(name)) {
            let message = format!("`path` goes with `data` and `id` only, not with `{other}`");
            return Err(ApiRefusal::params(message));
        }
        let data = fields.raw("data").map_or("null", RawValue::get);
        let mut command = call(&path, data.as_bytes())?;
        command.request.id = id(&fields)?;
        Ok(command)
    }

    fn of(fields: &Fields<'_>) -> Result<Self, ApiRefusal> {
        let request = EmitRequest {
            rooms: rooms(fields)?,
            except: except(fields)?,
            namespace: fields.text("namespace")?.unwrap_or_else(|| "/".to_owned()),
            event: Event {
                name: fields.required("event")?,
                args: args(fields)?,
                attachments: Vec::new(),
            },
            volatile: fields.flag("volatile")?,
            id: id(fields)?,
            local: false,
        };
        let ack = ack(fields)?;
        if ack.is_some() && request.volatile {
            let message = "`ack` and `volatile` exclude each other: what may be dropped is not \
                           acknowledged";
            return Err(ApiRefusal::params(message));
        }
        Ok(Self { request, ack })
    }
}

/// The room that all sockets of a user are in.
pub(super) fn user_room(field: &str, user: &str) -> Result<String, ApiRefusal> {
    if is_user(user) {
        return Ok(format!("user:{user}"));
    }
    let allowed = "1 to 128 characters without control characters";
    Err(ApiRefusal::params(format!(
        "`{field}` names no user; a user has {allowed}"
    )))
}

fn rooms(fields: &Fields<'_>) -> Result<Vec<String>, ApiRefusal> {
    let mut given: Vec<&str> = TARGETS
        .into_iter()
        .filter(|name| fields.has(name))
        .collect();
    // What a program's type has for nothing, where another target is named.
    let is_false = fields.raw("broadcast").map(RawValue::get) == Some("false");
    if is_false && given.len() > 1 {
        given.retain(|name| *name != "broadcast");
    }
    let [target] = given[..] else {
        let all = quoted(&TARGETS);
        let found = if given.is_empty() {
            "none is".into()
        } else {
            quoted(&given) + " are"
        };
        let message = format!("exactly one of {all} must be given; {found}");
        return Err(ApiRefusal::params(message));
    };
    match target {
        "room" => Ok(vec![fields.required(target)?]),
        "rooms" => Ok(fields.texts(target, MAX_TARGETS)?.unwrap_or_default()),
        "user" => Ok(vec![user_room(target, &fields.required(target)?)?]),
        "users" => {
            let users = fields.texts(target, MAX_TARGETS)?.unwrap_or_default();
            users.iter().map(|user| user_room(target, user)).collect()
        }
        _ if fields.flag(target)? => Ok(Vec::new()),
        _ => Err(ApiRefusal::params(
            "`broadcast` is false; it must be true, or left out",
        )),
    }
}

/// One name or a list of names; a list may be empty.
fn except(fields: &Fields<'_>) -> Result<Vec<String>, ApiRefusal> {
    let allowed = "a string or a list of strings";
    if let Some(name) = fields.raw("except").and_then(tidings_base::id::text) {
        return Ok(vec![name]);
    }
    let names = fields.list("except", allowed)?.unwrap_or_default();
    match names.len() {
        0..=MAX_TARGETS => Ok(names),
        len => {
            let message = format!("`except` has {len} items; it may have {MAX_TARGETS}");
            Err(ApiRefusal::params(message))
        }
    }
}

fn args(fields: &Fields<'_>) -> Result<Vec<Box<RawValue>>, ApiRefusal> {
    match (fields.raw("data"), fields.has("args")) {
        (Some(_), true) if fields.has("data") => Err(ApiRefusal::params(
            "`data` (one argument) and `args` (a list) exclude each other",
        )),
        (Some(data), false) => Ok(vec![data.to_owned()]),
        (_, _) => Ok(fields
            .read("args", "a list, each item one argument")?
            .unwrap_or_default()),
    }
}

fn id(fields: &Fields<'_>) -> Result<Option<String>, ApiRefusal> {
    fields.text("id")?.map(|id| accept_id("id", id)).transpose()
}

/// An idempotency key, if it may be one.
pub(super) fn accept_id(name: &str, id: String) -> Result<String, ApiRefusal> {
    let printable = id
        .bytes()
        .all(|byte| byte == b' ' || byte.is_ascii_graphic());
    if printable && (1..=MAX_ID).contains(&id.len()) {
        return Ok(id);
    }
    let message = format!("`{name}` must have 1 to {MAX_ID} printable ASCII characters");
    Err(ApiRefusal::params(message))
}

fn ack(fields: &Fields<'_>) -> Result<Option<Duration>, ApiRefusal> {
    let allowed = format!("{{\"timeoutMs\": 1 to {MAX_ACK_MS}}}");
    if !fields.has("ack") {
        return Ok(None);
    }
    let wrong = || ApiRefusal::params(format!("`ack` must be {allowed}"));
    let ack = fields.raw("ack").map(RawValue::get).unwrap_or_default();
    let ack = Fields::parse(ack.as_bytes(), &["timeoutMs"]).map_err(|_| wrong())?;
    let timeout: Option<u64> = ack.read("timeoutMs", "").map_err(|_| wrong())?;
    match timeout {
        Some(ms @ 1..=MAX_ACK_MS) => Ok(Some(Duration::from_millis(ms))),
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_table::cases;

    fn parse(body: &str) -> Command {
        Command::parse(body.as_bytes(), by_path).unwrap()
    }

    /// As if each path were the name of an event for all.
    fn by_path(path: &str, data: &[u8]) -> Result<Command, ApiRefusal> {
        let data = str::from_utf8(data).unwrap();
        let body = format!("{{\"broadcast\":true,\"event\":{path:?},\"data\":{data}}}");
        Command::parse(body.as_bytes(), |_, _| unreachable!())
    }

    #[test]
    fn targets_become_rooms() {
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
            assert!(args(&command.request).is_empty() && command.ack.is_none());
        }
    }

    #[test]
    fn arguments_stay_as_they_were_written() {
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
            assert_eq!(args(&command.request), expected, "{fields}");
        }
    }

    #[test]
    fn options_are_read() {
        let command = parse(
            r#"{"room":"a","event":"e","except":"s","namespace":"/x","volatile":true,"id":"i 1"}"#,
        );
        let EmitRequest {
            except,
            namespace,
            volatile,
            id,
            ..
        } = command.request;
        assert_eq!(
            (except, &*namespace, volatile),
            (vec!["s".to_owned()], "/x", true)
        );
        assert_eq!(id.as_deref(), Some("i 1"));
        let command =
            parse(r#"{"room":"a","event":"e","except":["s","t"],"ack":{"timeoutMs":60000}}"#);
        assert_eq!(command.request.except, ["s", "t"]);
        assert_eq!(command.ack, Some(Duration::from_secs(60)));
    }

    #[test]
    fn a_path_stands_for_a_call() {
        let command = parse(r#"{"path":"/a","data":{"b": 1.50},"id":"i"}"#);
        assert_eq!(command.request.event.name, "/a");
        assert_eq!(args(&command.request), [r#"{"b": 1.50}"#]);
        assert_eq!(command.request.id.as_deref(), Some("i"));
        assert_eq!(args(&parse(r#"{"path":"/a"}"#).request), ["null"]);
    }

    #[test]
    fn a_bad_body_is_told_what_is_wrong_and_what_is_allowed() {
        let refused = |body: &[u8]| Command::parse(body, by_path).unwrap_err().to_string();
        for (body, message) in cases(
            r#"
             => the body is empty; it must be JSON
            { => this is no JSON: EOF while parsing an object at line 1 column 1
            [] => the body is a list; it must be an object
            7 7 => this is no JSON: trailing characters at line 1 column 3
            {"a":1,"a":2} => the body has the field "a" twice at line 1 column 13
            {"room":5.5,"event":"e"} => `room` is a number; it must be a string
            {"rooms":"a","event":"e"} => `rooms` is a string; it must be a list of strings
            {"rooms":[],"event":"e"} => `rooms` has 0 items; it must have 1 to 1000
            {"broadcast":false,"event":"e"} => `broadcast` is false; it must be true, or left out
            {"broadcast":1,"event":"e"} => `broadcast` is a number; it must be true or false
            {"room":"a"} => `event` is missing; it must be a string
            {"room":"a","event":7} => `event` is a number; it must be a string
            {"path":"/a","event":"e"} => `path` goes with `data` and `id` only, not with `event`
            "#,
        ) {
            assert_eq!(refused(body.as_bytes()), message, "{body}");
        }
        for (more, message) in cases(
            r#"
            "data":1,"args":[] => `data` (one argument) and `args` (a list) exclude each other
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
            assert_eq!(refused(body.as_bytes()), message, "{body}");
        }
        let one = "exactly one of `room`, `rooms`, `user`, `users`, `broadcast` must be given";
        let known = quoted(&FIELDS);
        for (body, message) in [
            (r#"{"event":"e"}"#, format!("{one}; none is")),
            (
                r#"{"room":"a","user":"b","event":"e"}"#,
                format!("{one}; `room`, `user` are"),
            ),
            (
                r#"{"rom":"a"}"#,
                format!("there is no field `rom`; known are {known}"),
            ),
        ] {
            assert_eq!(refused(body.as_bytes()), message);
        }
        let nobody = refused(br#"{"user":"","event":"e"}"#);
        let allowed = "a user has 1 to 128 characters without control characters";
        assert_eq!(nobody, format!("`user` names no user; {allowed}"));
        let both = refused(br#"{"room":"a","event":"e","volatile":true,"ack":{"timeoutMs":5}}"#);
        let why = "what may be dropped is not acknowledged";
        assert_eq!(
            both,
            format!("`ack` and `volatile` exclude each other: {why}")
        );
        assert_eq!(refused(b"{\"room\":\"\xff\"}"), "the body is not UTF-8");
    }

    fn args(request: &EmitRequest) -> Vec<&str> {
        request.event.args.iter().map(|arg| arg.get()).collect()
    }

    proptest::proptest! {
        #[test]
        fn never_panics(body: Vec<u8>) {
            let _ = Command::parse(&body, |_, _| Err(ApiRefusal::internal()));
        }
    }
}
