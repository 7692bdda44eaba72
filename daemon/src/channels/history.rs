//! PURE: the second argument of a subscription, with which a client asks for earlier events.

use std::{collections::HashMap, sync::Arc};

use serde_json::value::RawValue;
use tidings_dataplane::cursor::{
    progress::ClientOffset,
    range::HistoryRange,
    slot::{LogOffset, slot_of_room},
};
use tidings_storage::json;

use super::params::EventError;

pub(super) const HISTORY_OPTION_NAMES: [&str; 3] = ["last", "after", "all"];

#[derive(Clone, Debug)]
pub(super) enum HistoryOption {
    Last(u32),
    After(ClientOffset),
    /// An encoded offset for each room.
    AfterEach(HashMap<String, String>),
    All,
}

impl HistoryOption {
    /// Parses the argument. Other members and other types are ignored, as further arguments always were.
    pub(super) fn parse(arg: Option<&RawValue>) -> Result<Option<Self>, EventError> {
        let members =
            json::extract_object_members(arg.unwrap_or(RawValue::NULL).get(), HISTORY_OPTION_NAMES);
        let is_set = |text: &&str| !matches!(*text, "null" | "false");
        let option = match members
            .unwrap_or_default()
            .map(|it| it.map(RawValue::get).filter(is_set))
        {
            [None, None, None] => return Ok(None),
            [Some(count), None, None] => count
                .parse()
                .map(Self::Last)
                .map_err(|_| "last must be a whole number of events"),
            [None, Some(offset), None] => {
                let offset = serde_json::from_str::<String>(offset)
                    .ok()
                    .and_then(|it| ClientOffset::decode(&it).ok());
                offset
                    .map(Self::After)
                    .ok_or("after must be the offset that came with an event")
            }
            [None, None, Some("true")] => Ok(Self::All),
            _ => {
                Err("ask for earlier events with one of {last: N}, {after: offset} and {all: true}")
            }
        };
        option
            .map(Some)
            .map_err(|message| EventError::new("invalid_params", message))
    }

    /// Returns the range in `room`, which is one of the subscription's `rooms`.
    pub(super) fn range_in(&self, room: &str, rooms: &[Arc<str>]) -> HistoryRange {
        match self {
            Self::Last(count) => HistoryRange::Last(*count),
            Self::All => HistoryRange::All,
            Self::AfterEach(offsets) => {
                let slot = slot_of_room(room);
                let position = offsets
                    .get(room)
                    .and_then(|it| ClientOffset::decode(it).ok()?.position_in(slot));
                HistoryRange::after(position.map(|position| LogOffset { slot, position }))
            }
            Self::After(offset) => {
                let slot = slot_of_room(room);
                // Rooms are replayed one by one, so a replayed event tells nothing of another room in its slot.
                let is_ambiguous = offset.progress.event.is_some_and(|(at, _)| at.slot == slot)
                    && rooms
                        .iter()
                        .any(|other| **other != *room && slot_of_room(other) == slot);
                HistoryRange::after(
                    offset
                        .position_in(slot)
                        .filter(|_| !is_ambiguous)
                        .map(|position| LogOffset { slot, position }),
                )
            }
        }
    }
}
