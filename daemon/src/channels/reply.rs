//! PURE: replies to clients' subscription events.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{json, value::RawValue};
use tidings_dataplane::{event::Event, handler::RoomState};

use super::params::{EventError, RejectedParamValue};

/// Event that reports an error to a client that requested no acknowledgement.
const ERROR_EVENT_NAME: &str = "error";

/// Result of handling a client's event.
pub(super) enum EventOutcome {
    /// The reply is ready.
    Reply(Box<RawValue>),
    /// The reply is sent separately.
    Deferred,
}

/// Acknowledgement of `subscribe:<channel>`.
#[derive(Serialize)]
pub(super) struct SubscribeReply {
    pub(super) ok: bool,
    /// The values that the client is now subscribed to.
    #[serde(rename = "joined")]
    pub(super) joined_values: Vec<String>,
    #[serde(rename = "rejected")]
    pub(super) rejected_values: Vec<RejectedParamValue>,
    /// Whether the client has all the earlier events that it asked for.
    #[serde(rename = "complete", skip_serializing_if = "Option::is_none")]
    pub(super) is_complete: Option<bool>,
    /// The subscription's rooms, for a client whose events name theirs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rooms: Option<Vec<Arc<str>>>,
    /// The subscription's rooms that the socket lost before this reply.
    #[serde(rename = "lost", skip_serializing_if = "Vec::is_empty")]
    pub(super) lost_rooms: Vec<Arc<str>>,
    /// Whether `rooms` keep only their newest value.
    #[serde(rename = "conflated", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_conflated: bool,
    /// Each room's class and position. Only numbered requests get this and the following fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) states: Option<Vec<RoomState>>,
    /// Whether the channel serves earlier events.
    #[serde(rename = "history", skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_history: bool,
    /// Whether other claims may lead to other rooms.
    #[serde(rename = "usesClaims", skip_serializing_if = "std::ops::Not::not")]
    pub(super) uses_claims: bool,
}

/// Acknowledgement of `unsubscribe:<channel>`.
#[derive(Serialize)]
pub(super) struct UnsubscribeReply<'a> {
    pub(super) ok: bool,
    /// The values that the client is no longer subscribed to.
    #[serde(rename = "left")]
    pub(super) unsubscribed_values: Vec<&'a str>,
    #[serde(rename = "rejected")]
    pub(super) rejected_values: &'a [RejectedParamValue],
}

/// Serializes `reply` with one additional field.
pub(super) fn serialize_with_extra_field(
    reply: &SubscribeReply,
    name: &str,
    value: &RawValue,
) -> Box<RawValue> {
    let mut text = to_raw_json(reply).get().to_owned();
    text.pop();
    text.extend([",\"", name, "\":", value.get(), "}"]);
    RawValue::from_string(text).expect("the concatenated parts are valid JSON")
}

/// Builds the acknowledgement of a failed event.
pub(super) fn error_reply(failure: &EventError) -> Box<RawValue> {
    to_raw_json(&json!({ "ok": false, "error": failure }))
}

pub(super) fn to_raw_json(value: &impl Serialize) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("replies have only string keys")
}

/// Builds the `error` event for a client that requested no acknowledgement.
pub(super) fn error_event(failure: &EventError) -> Event {
    let arg = serde_json::value::to_raw_value(failure).expect("an event error serializes to JSON");
    Event {
        name: ERROR_EVENT_NAME.to_owned(),
        args: vec![arg],
        attachments: Vec::new(),
    }
}
