//! API route that reads the stored events of a recoverable room.

use serde::Serialize;
use serde_json::value::RawValue;
use tidings_history::{
    HistoryError,
    slots::{Entry, EntryBody, MULTI_ROOM_SUFFIX},
};

use super::{Api, emit::ApiResult, error::ApiError, query::Query, response::JsonResponse};
use crate::{
    cursor::{
        room,
        slot::{Offset, Position, slot_of},
    },
    event::inline_attachments,
    recovery::event::LoggedEvent,
};

/// Responds with a page of a recoverable room's events, oldest first.
pub(super) async fn get(api: &Api, name: &str, query: &Query) -> ApiResult {
    let page = query.pagination()?;
    let namespace = query.value("namespace").unwrap_or_else(|| "/".to_owned());
    let after = match page.after.as_deref().map(Offset::decode) {
        None => None,
        Some(Ok(offset)) if offset.slot == slot_of(name) => Some(offset.position),
        Some(_) => {
            let message =
                "`after` must be an offset of this room, as returned by an emit or in its history";
            return Err(ApiError::invalid_params(message.to_owned()));
        }
    };
    let key = room::key(&namespace, name);
    let log = api.node.recovery.history();
    let read = match log.read_room(key.clone(), after, page.limit as u32).await {
        Ok(read) => read,
        Err(HistoryError::Invalid) => {
            let message = "the events following `after` are no longer available";
            return Err(ApiError::gone(message.to_owned()));
        }
        Err(error) => return Err(ApiError::unavailable(error.to_string())),
    };
    let offset = |position| {
        let slot = slot_of(name);
        Offset { slot, position }.encode()
    };
    // Pages are also limited in bytes. If reading stopped at an event, check whether more follow.
    let last = read.entries.last().map(|entry| entry.position);
    let next = match last.filter(|last| *last == read.up_to) {
        None => None,
        Some(last) => match log.read_room(key, Some(last), 1).await {
            Ok(rest) if rest.entries.is_empty() => None,
            _ => Some(offset(last)),
        },
    };
    let events = read.entries.iter();
    Ok(JsonResponse::ok(&HistoryPage {
        room: name,
        namespace: &namespace,
        events: events
            .filter_map(|entry| HistoryItem::from_entry(name, entry, offset))
            .collect(),
        next,
        up_to: offset(read.up_to),
    }))
}

/// A page of a recoverable room's history.
#[derive(Serialize)]
struct HistoryPage<'a> {
    room: &'a str,
    namespace: &'a str,
    events: Vec<HistoryItem>,
    next: Option<String>,
    #[serde(rename = "upTo")]
    up_to: String,
}

/// One stored event of a recoverable room.
#[derive(Serialize)]
struct HistoryItem {
    offset: String,
    id: String,
    at: u64,
    event: String,
    args: Vec<Box<RawValue>>,
    except: Vec<String>,
}

impl HistoryItem {
    fn from_entry(room: &str, entry: &Entry, offset: impl Fn(Position) -> String) -> Option<Self> {
        let EntryBody::Event {
            id,
            payload: Some(payload),
            ..
        } = &entry.body
        else {
            return None;
        };
        let unreadable = |error| tracing::error!(%error, "failed to decode a stored event; it is omitted from the response");
        let LoggedEvent { except, event } =
            LoggedEvent::decode(payload).map_err(unreadable).ok()?;
        let id = String::from_utf8_lossy(id);
        Some(Self {
            offset: offset(entry.position),
            // For an emit to several rooms, the id always includes the room, however many rooms
            // there were.
            id: match entry.multi_room_copy() {
                Some(_) => format!("{} {room}", id.trim_end_matches(MULTI_ROOM_SUFFIX)),
                None => id.into_owned(),
            },
            at: entry.appended_at_ms,
            event: event.name,
            args: inline_attachments(event.args, &event.attachments),
            except,
        })
    }
}
