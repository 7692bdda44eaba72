//! PURE: what clients are answered with.

use serde::Serialize;
use serde_json::{json, value::RawValue};

use super::params::{EventError, RejectedValue};
use crate::event::Event;

/// The event that carries an error to a client that asked for no acknowledgement.
const ERROR_EVENT: &str = "error";

/// The answer to a subscription.
#[derive(Serialize)]
pub(super) struct SubscribeReply {
    pub(super) ok: bool,
    /// What the client called that which it has now.
    pub(super) joined: Vec<String>,
    pub(super) rejected: Vec<RejectedValue>,
}

/// The answer to the end of one.
#[derive(Serialize)]
pub(super) struct UnsubscribeReply<'a> {
    pub(super) ok: bool,
    /// What the client called that which it has no more.
    pub(super) left: Vec<&'a str>,
    pub(super) rejected: &'a [RejectedValue],
}

/// An answer with one more member.
pub(super) fn with_field(reply: &SubscribeReply, name: &str, value: &RawValue) -> Box<RawValue> {
    let mut text = to_raw_json(reply).get().to_owned();
    text.pop();
    text.extend([",\"", name, "\":", value.get(), "}"]);
    RawValue::from_string(text).expect("it is put together from JSON")
}

/// The answer to an event that failed.
pub(super) fn error_reply(failure: &EventError) -> Box<RawValue> {
    to_raw_json(&json!({ "ok": false, "error": failure }))
}

/// A value as it is sent.
pub(super) fn to_raw_json(value: &impl Serialize) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("answers have string keys only")
}

/// The same to a client that asked for no answer.
pub(super) fn error_event(failure: &EventError) -> Event {
    let arg = serde_json::value::to_raw_value(failure).expect("a failure is plain JSON");
    Event {
        name: ERROR_EVENT.to_owned(),
        args: vec![arg],
        attachments: Vec::new(),
    }
}
