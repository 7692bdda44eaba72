//! API routes that read and delete the stored events of a recoverable room.

use std::{collections::BTreeSet, sync::Arc};

use hyper::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use tidings_dataplane::{
    cursor::{
        progress::ClientOffset,
        room,
        slot::{LogOffset, Position, slot_of_room},
    },
    event::{RoomName, inline_attachments},
    ingress::relay::{DeletionError, find_nodes_out_of_contact},
    recovery::event::LoggedEvent,
};
use tidings_history::{
    History, HistoryError,
    slots::{Entry, EntryBody, MAX_ROOM_KEY_BYTES, MULTI_ROOM_ID_SUFFIX, Room},
};

use super::{PrivateApi, emit::ApiResult, error::ApiError, query::Query, response::JsonResponse};

/// Size limit of a page that starts with the newest event.
const MAX_REVERSE_PAGE_BYTES: usize = 1 << 20;

/// The entries of one page, in the requested order.
struct Page {
    entries: Vec<Arc<Entry>>,
    has_more: bool,
    /// The position after which the page starts, or `None` for the room's oldest event.
    read_after: Option<Position>,
    read_up_to: Position,
}

/// Responds with a page of a recoverable room's events.
pub(super) async fn get_room_history(api: &PrivateApi, name: &str, query: &Query) -> ApiResult {
    let (pagination, slot) = (query.parse_pagination()?, slot_of_room(name));
    let namespace = query.value("namespace").unwrap_or_else(|| "/".to_owned());
    let after = pagination
        .after_cursor
        .as_deref()
        .map(|text| parse_offset("after", text, name));
    let (after, limit) = (after.transpose()?, pagination.limit);
    let key = room::room_log_key(&namespace, name);
    let log = api.node.recovery_service.event_log();
    // The majority may have taken the room over, and stored later events.
    let unreachable_before = find_nodes_out_of_contact(&api.node).await;
    let page = match query.value("order").as_deref() {
        None | Some("oldest") => read_oldest_first(log, &key, after, limit).await,
        Some("newest") => read_newest_first(log, &key, after, limit).await,
        Some(_) => {
            return Err(ApiError::invalid_params(
                "`order` must be oldest or newest".to_owned(),
            ));
        }
    };
    let unreachable = match unreachable_before.is_empty() {
        true => find_nodes_out_of_contact(&api.node).await,
        false => unreachable_before,
    };
    let page = page.map_err(|error| match error {
        HistoryError::InvalidRequest if !unreachable.is_empty() => ApiError::unavailable(
            "this node cannot tell what follows `after` until it reaches its peers",
        ),
        error if !unreachable.is_empty() => ApiError::unavailable(format!(
            "{error}; this node cannot reach {}, so retry at another",
            unreachable.join(", ")
        )),
        error => to_api_error(error),
    })?;
    let is_trimmed = log
        .is_room_trimmed(&key, page.read_up_to)
        .await
        .map_err(to_api_error)?;
    let offset = |position| LogOffset { slot, position }.encode();
    let events: Vec<_> = page
        .entries
        .iter()
        .filter_map(|entry| StoredEventResponse::from_entry(name, entry, offset))
        .collect();
    let has_gap = has_gap(log, &key, &page, is_trimmed)
        .await
        .map_err(to_api_error)?;
    let body = HistoryPage {
        room: name,
        namespace: &namespace,
        is_complete: !has_gap && events.len() == page.entries.len(),
        events,
        next_page_cursor: page
            .entries
            .last()
            .filter(|_| page.has_more)
            .map(|it| offset(it.position)),
        last_read_offset: offset(page.read_up_to),
        is_trimmed,
    };
    Ok(JsonResponse::cluster_result(
        StatusCode::OK,
        body,
        &unreachable,
    ))
}

/// Deletes a room's events and last values on all nodes.
pub(super) async fn delete_room_history(
    api: &PrivateApi,
    name: &str,
    query: &Query,
    body: &[u8],
) -> ApiResult {
    // Ignoring an `upTo` in the body would delete more than the caller meant.
    if !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
        return Err(ApiError::invalid_params(
            "this route takes no body; pass `upTo` and `namespace` in the query",
        ));
    }
    RoomName::validate(name).map_err(|error| ApiError::invalid_params(error.to_string()))?;
    let namespace = query.value("namespace").unwrap_or_else(|| "/".to_owned());
    if !namespace.starts_with('/')
        || namespace.contains('\0')
        || room::room_log_key(&namespace, name).len() > MAX_ROOM_KEY_BYTES
    {
        return Err(ApiError::invalid_params(
            "`namespace` must be the name of a namespace, such as /chat",
        ));
    }
    if let Err(error) = api.node.require_namespace(&namespace)
        && !has_earlier_history(api, &namespace, name).await?
    {
        return Err(error.into());
    }
    let up_to = query
        .value("upTo")
        .map(|text| parse_offset("upTo", &text, name));
    let deleting = api
        .node
        .relay
        .delete_room_history(&namespace, name, up_to.transpose()?);
    let (position, unreachable) = deleting.await.map_err(|error| match error {
        DeletionError::History(HistoryError::InvalidRequest) => {
            ApiError::gone("`upTo` is not in the room's current history; nothing was deleted")
        }
        error => ApiError::unavailable(error.to_string()),
    })?;
    tracing::info!(
        room = name,
        namespace,
        ?unreachable,
        "deleted a room's history"
    );
    let slot = slot_of_room(name);
    Ok(JsonResponse::ok(&DeletionResponse {
        room: name,
        namespace: &namespace,
        up_to: LogOffset { slot, position }.encode(),
        unreachable,
    }))
}

/// Returns whether a room may have events from when its namespace was in the settings.
async fn has_earlier_history(
    api: &PrivateApi,
    namespace: &str,
    name: &str,
) -> Result<bool, ApiError> {
    let recovery = &api.node.recovery_service;
    if recovery.was_room_recoverable(namespace, name) {
        return Ok(true);
    }
    let page = read_oldest_first(
        recovery.event_log(),
        &room::room_log_key(namespace, name),
        None,
        1,
    )
    .await;
    Ok(!page.map_err(to_api_error)?.entries.is_empty())
}

fn parse_offset(parameter: &str, text: &str, room: &str) -> Result<Position, ApiError> {
    let offset = ClientOffset::decode(text).ok();
    let position = offset.and_then(|it| it.position_in(slot_of_room(room)));
    position.ok_or_else(|| {
        ApiError::invalid_params(format!(
            "`{parameter}` must be an offset of this room, from an event, an emit or its history"
        ))
    })
}

async fn read_oldest_first(
    log: &History,
    room: &Room,
    after: Option<Position>,
    limit: usize,
) -> Result<Page, HistoryError> {
    let read = log
        .read_room_page(room.clone(), after, limit as u32)
        .await?;
    let (entries, read_up_to) = (read.entries, read.read_up_to);
    // Pages are also limited in bytes. If reading stopped at an event, check whether more follow.
    let mut has_more = entries.last().is_some_and(|it| it.position == read_up_to);
    if has_more && let Ok(rest) = log.read_room_page(room.clone(), Some(read_up_to), 1).await {
        has_more = !rest.entries.is_empty();
    }
    Ok(Page {
        read_after: after,
        entries,
        has_more,
        read_up_to,
    })
}

async fn read_newest_first(
    log: &History,
    room: &Room,
    before: Option<Position>,
    limit: usize,
) -> Result<Page, HistoryError> {
    let mut read_up_to = log.end_position(room).await?;
    if let Some(before) = before {
        read_up_to.seq = read_up_to.seq.min(before.seq.saturating_sub(1));
    }
    let keep = |entry| Ok::<_, HistoryError>(Some(entry));
    let mut entries = log
        .reader()
        .read_room_tail(room, read_up_to, (limit, MAX_REVERSE_PAGE_BYTES), keep)
        .await?
        .events;
    entries.reverse();
    let oldest = log.read_room_page(room.clone(), None, 1).await?.entries;
    let has_more = oldest
        .first()
        .zip(entries.last())
        .is_some_and(|(oldest, last)| oldest.position < last.position);
    Ok(Page {
        read_after: entries.last().filter(|_| has_more).map(|it| it.position),
        entries,
        has_more,
        read_up_to,
    })
}

/// Returns whether an accepted event may be missing from the range that a page covers.
async fn has_gap(
    log: &History,
    room: &Room,
    page: &Page,
    is_trimmed: bool,
) -> Result<bool, HistoryError> {
    let up_to = page.read_up_to;
    let start = (!is_trimmed).then_some(Position { seq: 0, ..up_to });
    if let Some(after) = page.read_after.or(start) {
        return Ok(!log.is_range_complete(room, (after, up_to)).await?);
    }
    // What precedes the oldest event counts as trimmed, and so does what is trimmed during this request.
    let oldest = page
        .entries
        .iter()
        .map(|it| it.position)
        .min()
        .unwrap_or(up_to);
    if log.is_range_complete(room, (oldest, up_to)).await? {
        return Ok(false);
    }
    match log.read_room_page(room.clone(), Some(oldest), 1).await {
        Err(HistoryError::InvalidRequest) => Ok(false),
        page => page.map(|_| true),
    }
}

fn to_api_error(error: HistoryError) -> ApiError {
    match error {
        HistoryError::InvalidRequest => {
            ApiError::gone("the events following `after` are no longer available".to_owned())
        }
        error => ApiError::unavailable(error.to_string()),
    }
}

/// The outcome of a deletion.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeletionResponse<'a> {
    room: &'a str,
    namespace: &'a str,
    up_to: String,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unreachable: BTreeSet<Arc<str>>,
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
    #[serde(rename = "trimmed")]
    is_trimmed: bool,
    #[serde(rename = "complete")]
    is_complete: bool,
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
        let logged = LoggedEvent::decode(payload).map_err(unreadable).ok()?;
        let (excluded_rooms, event) = (logged.excluded_rooms(), logged.event);
        let id = String::from_utf8_lossy(tidings_history::slots::visible_emit_id(emit_id));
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
