//! API route that reads the stored events of a recoverable room.

use serde::Serialize;
use serde_json::value::RawValue;
use tidings_history::{
    HistoryError,
    slots::{Entry, EntryBody, MULTI_ROOM_ID_SUFFIX},
};

use super::{PrivateApi, emit::ApiResult, error::ApiError, query::Query, response::JsonResponse};
use crate::{
    cursor::{
        room,
        slot::{LogOffset, Position, slot_of_room},
    },
    event::inline_attachments,
    recovery::event::LoggedEvent,
};

/// Responds with a page of a recoverable room's events, oldest first.
pub(super) async fn get_room_history(api: &PrivateApi, name: &str, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let namespace = query.value("namespace").unwrap_or_else(|| "/".to_owned());
    let after = match page.after_cursor.as_deref().map(LogOffset::decode) {
        None => None,
        Some(Ok(offset)) if offset.slot == slot_of_room(name) => Some(offset.position),
        Some(_) => {
            let message =
                "`after` must be an offset of this room, as returned by an emit or in its history";
            return Err(ApiError::invalid_params(message.to_owned()));
        }
    };
    let key = room::room_log_key(&namespace, name);
    let log = api.node.recovery_service.event_log();
    let read = match log
        .read_room_page(key.clone(), after, page.limit as u32)
        .await
    {
        Ok(read) => read,
        Err(HistoryError::InvalidRequest) => {
            let message = "the events following `after` are no longer available";
            return Err(ApiError::gone(message.to_owned()));
        }
        Err(error) => return Err(ApiError::unavailable(error.to_string())),
    };
    let offset = |position| {
        let slot = slot_of_room(name);
        LogOffset { slot, position }.encode()
    };
    // Pages are also limited in bytes. If reading stopped at an event, check whether more follow.
    let last = read.entries.last().map(|entry| entry.position);
    let next_page_cursor = match last.filter(|last| *last == read.read_up_to) {
        None => None,
        Some(last) => match log.read_room_page(key, Some(last), 1).await {
            Ok(rest) if rest.entries.is_empty() => None,
            _ => Some(offset(last)),
        },
    };
    let events = read.entries.iter();
    Ok(JsonResponse::ok(&HistoryPage {
        room: name,
        namespace: &namespace,
        events: events
            .filter_map(|entry| StoredEventResponse::from_entry(name, entry, offset))
            .collect(),
        next_page_cursor,
        last_read_offset: offset(read.read_up_to),
    }))
}

/// A page of a recoverable room's history.
#[derive(Serialize)]
struct HistoryPage<'a> {
    room: &'a str,
    namespace: &'a str,
    events: Vec<StoredEventResponse>,
    #[serde(rename = "next")]
    next_page_cursor: Option<String>,
    #[serde(rename = "upTo")]
    last_read_offset: String,
}

/// One stored event of a recoverable room.
#[derive(Serialize)]
struct StoredEventResponse {
    offset: String,
    id: String,
    #[serde(rename = "at")]
    appended_at_ms: u64,
    event: String,
    args: Vec<Box<RawValue>>,
    #[serde(rename = "except")]
    excluded_rooms: Vec<String>,
}

impl StoredEventResponse {
    fn from_entry(room: &str, entry: &Entry, offset: impl Fn(Position) -> String) -> Option<Self> {
        let EntryBody::Event {
            emit_id,
            payload: Some(payload),
            ..
        } = &entry.body
        else {
            return None;
        };
        let unreadable = |error| tracing::error!(%error, "failed to decode a stored event; it is omitted from the response");
        let LoggedEvent {
            excluded_rooms,
            event,
        } = LoggedEvent::decode(payload).map_err(unreadable).ok()?;
        let id = String::from_utf8_lossy(emit_id);
        Some(Self {
            offset: offset(entry.position),
            // For an emit to several rooms, the id always includes the room, however many rooms
            // there were.
            id: match entry.as_multi_room_event() {
                Some(_) => format!("{} {room}", id.trim_end_matches(MULTI_ROOM_ID_SUFFIX)),
                None => id.into_owned(),
            },
            appended_at_ms: entry.appended_at_ms,
            event: event.name,
            args: inline_attachments(event.args, &event.attachments),
            excluded_rooms,
        })
    }
}
