//! What a recoverable room's history holds.

use serde::Serialize;
use serde_json::value::RawValue;
use tidings_history::{
    Refused,
    slots::{Body, Entry, MANY},
};

use super::{Api, emit::Outcome, error::ApiRefusal, query::Query, response::JsonAnswer};
use crate::{
    cursor::{
        room,
        slot::{Offset, Position, slot_of},
    },
    event::shown,
    recovery::event::Logged,
};

/// The events of a recoverable room that are kept, oldest first.
pub(super) async fn show(api: &Api, name: &str, query: &Query) -> Outcome {
    let page = query.page()?;
    let namespace = query.value("namespace").unwrap_or_else(|| "/".to_owned());
    let after = match page.after.as_deref().map(Offset::decode) {
        None => None,
        Some(Ok(offset)) if offset.slot == slot_of(name) => Some(offset.position),
        Some(_) => {
            let what = "`after` must be an offset of this room, as an emit's answer or an entry of \
                        its history has it";
            return Err(ApiRefusal::params(what.to_owned()));
        }
    };
    let key = room::key(&namespace, name);
    let log = api.node.recovery.history();
    let read = match log.history(key.clone(), after, page.limit as u32).await {
        Ok(read) => read,
        Err(Refused::Invalid) => {
            let what = "what followed `after` is not known any more";
            return Err(ApiRefusal::gone(what.to_owned()));
        }
        Err(error) => return Err(ApiRefusal::unavailable(error.to_string())),
    };
    let offset = |position| {
        let slot = slot_of(name);
        Offset { slot, position }.encode()
    };
    // A page ends by its bytes, too. Where reading stopped at an event, there may be more.
    let last = read.entries.last().map(|entry| entry.position);
    let next = match last.filter(|last| *last == read.upto) {
        None => None,
        Some(last) => match log.history(key, Some(last), 1).await {
            Ok(rest) if rest.entries.is_empty() => None,
            _ => Some(offset(last)),
        },
    };
    let events = read.entries.iter();
    Ok(JsonAnswer::ok(&Page {
        room: name,
        namespace: &namespace,
        events: events
            .filter_map(|entry| Past::of(name, entry, offset))
            .collect(),
        next,
        up_to: offset(read.upto),
    }))
}

/// A page of what a recoverable room holds.
#[derive(Serialize)]
struct Page<'a> {
    room: &'a str,
    namespace: &'a str,
    events: Vec<Past>,
    next: Option<String>,
    #[serde(rename = "upTo")]
    up_to: String,
}

/// An event of a recoverable room.
#[derive(Serialize)]
struct Past {
    offset: String,
    id: String,
    at: u64,
    event: String,
    args: Vec<Box<RawValue>>,
    except: Vec<String>,
}

impl Past {
    fn of(room: &str, entry: &Entry, offset: impl Fn(Position) -> String) -> Option<Self> {
        let Body::Event {
            id,
            payload: Some(payload),
            ..
        } = &entry.body
        else {
            return None;
        };
        let unreadable = |error| tracing::error!(%error, "an event is missing in an answer");
        let Logged { except, event } = Logged::decode(payload).map_err(unreadable).ok()?;
        let id = String::from_utf8_lossy(id);
        Some(Self {
            offset: offset(entry.position),
            // Of an emit to several rooms the id is told with the room, however many they are.
            id: match entry.copy() {
                Some(_) => format!("{} {room}", id.trim_end_matches(MANY)),
                None => id.into_owned(),
            },
            at: entry.at_ms,
            event: event.name,
            args: shown(event.args, &event.attachments),
            except,
        })
    }
}
