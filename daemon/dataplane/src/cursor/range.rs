//! PURE: a part of a room's history.

use serde::{Deserialize, Serialize};

use super::slot::LogOffset;

/// The earlier events of a room that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistoryRange {
    /// The newest events, up to this number.
    Last(u32),
    /// The events after an encoded [`LogOffset`]. `None` if the client's offset has no position in
    /// the room.
    After(Option<String>),
    /// All events.
    All,
}

impl HistoryRange {
    /// Returns the range after an event.
    pub fn after(offset: Option<LogOffset>) -> Self {
        Self::After(offset.as_ref().map(LogOffset::encode))
    }
}
