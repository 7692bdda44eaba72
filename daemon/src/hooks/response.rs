//! PURE: what an application answers. `docs/hooks.md` describes it.
//!
//! It is read as languages write it by default: `null` for what is not there, ids as numbers, names of
//! fields with a capital, and PHP's lists with holes, which are objects with numbers for keys. What could
//! mean two things is refused, with its place.

use std::{collections::HashMap, fmt};

use serde_json::value::RawValue;

use crate::json_object::{Object, kind};

/// What an application answers to one event.
#[derive(Debug, Default)]
pub(crate) struct HookAnswer {
    /// The arguments of the acknowledgement.
    pub(crate) ack: Vec<Box<RawValue>>,
    /// Why not.
    pub(crate) refuse: Option<Refused>,
    /// What a subscriber gets first.
    pub(crate) snapshot: Option<Box<RawValue>>,
    /// What is to be done before the client is answered.
    pub(super) wishes: Vec<Wish>,
}

/// Why a client does not get what it wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// One thing that is to be done.
#[derive(Debug)]
pub(super) enum Wish {
    /// Put the client into rooms.
    Join(Vec<String>),
    /// Take it out of some.
    Leave(Vec<String>),
    /// Emit an event.
    Emit(Box<Emit>),
    /// Put the client out of the namespace, or close its connection as well.
    Disconnect(bool),
}

/// An event that is to be sent, as the HTTP API takes it.
#[derive(Debug, Default)]
pub(super) struct Emit {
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
pub(super) type Answers = HashMap<String, Result<HookAnswer, Wrong>>;

/// What is wrong, and where that stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wrong {
    place: String,
    what: String,
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.place {
            "" => f.write_str(&self.what),
            place => write!(f, "`{place}` {}", self.what),
        }
    }
}

impl Wrong {
    fn new(what: impl Into<String>) -> Self {
        Self {
            place: String::new(),
            what: what.into(),
        }
    }

    /// A value of another kind.
    fn kind(found: &RawValue, allowed: &str) -> Self {
        Self::new(format!("is {}; it must be {allowed}", kind(found)))
    }

    /// The same in a larger value: `place` is a field's name, or an item's as `[1]`.
    fn within(self, place: &str) -> Self {
        let dot = match self.place.as_bytes().first() {
            None | Some(b'[') => "",
            Some(_) => ".",
        };
        Self {
            place: format!("{place}{dot}{}", self.place),
            ..self
        }
    }
}

type Read<T> = Result<T, Wrong>;

/// The answers in a body. Who has nothing to say may say nothing.
pub(super) fn answers(body: &[u8]) -> Read<Answers> {
    // The mark that some programs put before UTF-8.
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    let body = body.trim_ascii();
    // An empty list is PHP's empty array.
    if [&b""[..], b"null", b"[]"].contains(&body) {
        return Ok(Answers::new());
    }
    let body: &RawValue =
        serde_json::from_slice(body).map_err(|error| Wrong::new(error.to_string()))?;
    let it = |wrong: Wrong| Wrong::new(format!("it {wrong}"));
    let mut fields = Fields::of(body).map_err(it)?;
    let results = fields.read("results", list)?.unwrap_or_default();
    fields.end(&["results"])?;
    let mut answers = Answers::new();
    for (nth, result) in results.into_iter().enumerate() {
        if result.get() == "null" {
            continue;
        }
        let place = format!("results[{nth}]");
        let within = |wrong: Wrong| wrong.within(&place);
        let mut fields = Fields::of(result).map_err(within)?;
        let id = fields.needed("id").map_err(within)?;
        answers.insert(id, answer(fields).map_err(within));
    }
    Ok(answers)
}

/// The rest of a result.
fn answer(mut fields: Fields<'_>) -> Read<HookAnswer> {
    let answer = HookAnswer {
        ack: fields.read("ack", arguments)?.unwrap_or_default(),
        refuse: fields.read("refuse", refused)?,
        snapshot: fields.take("snapshot").map(ToOwned::to_owned),
        wishes: fields.read("do", wishes)?.unwrap_or_default(),
    };
    fields.end(&["id", "ack", "refuse", "snapshot", "do"])?;
    Ok(answer)
}

fn refused(value: &RawValue) -> Read<Refused> {
    let mut fields = Fields::of(value)?;
    let code = fields.text("code")?;
    let refused = Refused {
        code: code.unwrap_or_else(|| "forbidden".to_owned()),
        message: fields.text("message")?.unwrap_or_default(),
    };
    fields.end(&["code", "message"])?;
    Ok(refused)
}

fn wishes(value: &RawValue) -> Read<Vec<Wish>> {
    let mut wishes = Vec::new();
    for (nth, value) in list(value)?.into_iter().enumerate() {
        if value.get() != "null" {
            let wish = wish(value).map_err(|wrong| wrong.within(&format!("[{nth}]")))?;
            wishes.extend(wish);
        }
    }
    Ok(wishes)
}

/// None if all that it could name is `null`.
fn wish(value: &RawValue) -> Read<Option<Wish>> {
    let mut fields = Fields::of(value)?;
    let wishes = [
        fields.read("join", names)?.map(Wish::Join),
        fields.read("leave", names)?.map(Wish::Leave),
        fields.read("emit", emit)?.map(Box::new).map(Wish::Emit),
        fields.read("disconnect", flag)?.map(Wish::Disconnect),
    ];
    fields.end(&["join", "leave", "emit", "disconnect"])?;
    let mut wishes = wishes.into_iter().flatten();
    match (wishes.next(), wishes.next()) {
        (_, Some(_)) => Err(Wrong::new(
            "has several of `join`, `leave`, `emit`, `disconnect`; each must stand in an object of its own",
        )),
        (wish, None) => Ok(wish),
    }
}

fn emit(value: &RawValue) -> Read<Emit> {
    let mut fields = Fields::of(value)?;
    let mut rooms = fields.read("rooms", names)?.unwrap_or_default();
    rooms.extend(fields.text("room")?);
    let mut users = fields.read("users", names)?.unwrap_or_default();
    users.extend(fields.text("user")?);
    rooms.extend(users.into_iter().map(|user| format!("user:{user}")));
    let args = fields.read("args", arguments)?;
    // As in the HTTP API: one argument that is `null`, unless there are others.
    let data = fields.take_any("data");
    let data = data.filter(|data| args.is_none() || data.get() != "null");
    let mut args = args.unwrap_or_default();
    args.extend(data.map(ToOwned::to_owned));
    let emit = Emit {
        rooms,
        broadcast: fields.read("broadcast", flag)?.unwrap_or_default(),
        except: fields.read("except", names)?.unwrap_or_default(),
        namespace: fields.text("namespace")?,
        event: fields.needed("event")?,
        args,
        volatile: fields.read("volatile", flag)?.unwrap_or_default(),
    };
    fields.end(&[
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
struct Fields<'a>(Object<'a>);

impl<'a> Fields<'a> {
    fn of(value: &'a RawValue) -> Read<Self> {
        if !value.get().starts_with('{') {
            return Err(Wrong::kind(value, "an object"));
        }
        let object = serde_json::from_str(value.get());
        object
            .map(Self)
            .map_err(|error| Wrong::new(error.to_string()))
    }

    /// A field's value, also `null`. .NET and Go write `Id` for `id`, unless they are told otherwise.
    fn take_any(&mut self, name: &str) -> Option<&'a RawValue> {
        let fields = &mut self.0.0;
        let found = fields
            .iter()
            .position(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|at| fields.remove(at).1)
    }

    /// A field's value; `null` counts as absent.
    fn take(&mut self, name: &str) -> Option<&'a RawValue> {
        self.take_any(name).filter(|value| value.get() != "null")
    }

    fn read<T>(&mut self, name: &str, read: impl Fn(&'a RawValue) -> Read<T>) -> Read<Option<T>> {
        let value = self.take(name).map(read).transpose();
        value.map_err(|wrong| wrong.within(name))
    }

    /// A text; an empty one is what Go has for nothing.
    fn text(&mut self, name: &str) -> Read<Option<String>> {
        let text = self.read(name, text)?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn needed(&mut self, name: &str) -> Read<String> {
        let missing = || Wrong::new("is missing").within(name);
        self.text(name)?.ok_or_else(missing)
    }

    /// Nothing else may be there, but for what is `null`.
    fn end(&self, known: &[&str]) -> Read<()> {
        let mut others = self.0.0.iter().filter(|(_, value)| value.get() != "null");
        let Some((name, _)) = others.next() else {
            return Ok(());
        };
        let what = match known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            true => "is there twice".to_owned(),
            false => format!("is not known; known are {}", known.join(", ")),
        };
        Err(Wrong::new(what).within(&name.escape_debug().to_string()))
    }
}

/// The items of a list. PHP makes an object of one whose numbers have holes, in its order.
fn list(value: &RawValue) -> Read<Vec<&RawValue>> {
    let wrong = || Wrong::kind(value, "a list");
    if value.get().starts_with('{') {
        let Fields(Object(fields)) = Fields::of(value)?;
        let is_number = |name: &str| !name.is_empty() && name.bytes().all(|it| it.is_ascii_digit());
        let is_list = !fields.is_empty() && fields.iter().all(|(name, _)| is_number(name));
        let items = fields.into_iter().map(|(_, value)| value);
        return is_list.then(|| items.collect()).ok_or_else(wrong);
    }
    serde_json::from_str(value.get()).map_err(|_| wrong())
}

/// Arguments, each as it was written.
fn arguments(value: &RawValue) -> Read<Vec<Box<RawValue>>> {
    let items = list(value)?.into_iter();
    Ok(items.map(ToOwned::to_owned).collect())
}

/// One name or some.
fn names(value: &RawValue) -> Read<Vec<String>> {
    if !value.get().starts_with(['[', '{']) {
        return Ok(vec![text(value)?]);
    }
    let items = list(value)?.into_iter().enumerate();
    let items = items.filter(|(_, item)| item.get() != "null");
    items
        .map(|(nth, item)| text(item).map_err(|wrong| wrong.within(&format!("[{nth}]"))))
        .collect()
}

/// A text, or a whole number, as databases have for ids.
fn text(value: &RawValue) -> Read<String> {
    let written = value.get();
    let digits = written.strip_prefix('-').unwrap_or(written);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(written.to_owned());
    }
    serde_json::from_str(written).map_err(|_| Wrong::kind(value, "a text or a whole number"))
}

/// PHP and databases have numbers for it.
fn flag(value: &RawValue) -> Read<bool> {
    match value.get() {
        "true" | "1" | "\"true\"" => Ok(true),
        "false" | "0" | "\"false\"" => Ok(false),
        _ => Err(Wrong::kind(value, "true or false")),
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod memory_tests;
