//! The lines of a tail, and the filter that selects them. Both travel between nodes as JSON.

use serde::{Deserialize, Serialize};

use crate::{clock::now_ms, utf8::truncate_utf8};

/// Length at which names and details are cut.
const MAX_TEXT_BYTES: usize = 512;

/// Maximum number of rooms that a line names.
const MAX_ROOMS: usize = 10;

/// The selection of one watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// Selects one user's lines.
    pub user: Option<String>,
    /// Selects one room's lines.
    pub room: Option<String>,
    /// The channels that `room` fits. A refused subscription has a channel, but no room.
    pub channels: Vec<String>,
    /// Whether emits include their arguments.
    pub payloads: bool,
}

impl Filter {
    /// Returns whether a line about `user` is selected.
    pub fn allows_user(&self, user: Option<&str>) -> bool {
        self.user.is_none() || self.user.as_deref() == user
    }

    /// Returns whether a line about `rooms` is selected.
    pub fn allows_rooms(&self, rooms: &[impl AsRef<str>]) -> bool {
        self.room
            .as_deref()
            .is_none_or(|room| rooms.iter().any(|it| it.as_ref() == room))
    }
}

/// The subject of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A node started to record.
    Watching,
    /// A node dropped lines.
    Dropped,
    /// A node did not return its lines.
    Unreachable,
    /// A socket connected.
    Connect,
    /// A socket disconnected.
    Disconnect,
    /// A socket joined a room.
    Join,
    /// A socket left a room.
    Leave,
    /// A socket lost rooms without asking to.
    Evicted,
    /// A client sent an event.
    Received,
    /// A connection, a client's event or an emit was refused.
    Refused,
    /// A client tried to recover.
    Recovery,
    /// An event was emitted.
    Emit,
    /// An event reached sockets that its `Emit` line does not count.
    Delivered,
    /// An emit was not sent again, because an earlier one had its id.
    Duplicate,
    /// A kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

/// One thing that happened on a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Line {
    /// Time on the node's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// Node name.
    pub node: String,
    /// Type of the activity.
    pub kind: Kind,
    /// Namespace name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// User id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Public socket id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub socket: Option<String>,
    /// Event name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The rooms concerned; none for a broadcast.
    pub rooms: Vec<String>,
    /// Number of sockets that an emit was sent to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recipients: Option<usize>,
    /// Whether `recipients` may be too low, because lines are missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// The cause or outcome, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// An emit's name and arguments, as the text of a JSON array.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Links the reports of one emit until they are merged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub emit_id: Option<String>,
}

impl Line {
    /// Creates a line with the current time.
    pub fn new(kind: Kind) -> Self {
        Self {
            at_ms: now_ms(),
            kind,
            ..Self::default()
        }
    }

    /// Sets the cause or outcome.
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = Some(detail.into());
        self
    }

    /// Sets the socket that the line is about.
    pub fn with_socket(mut self, namespace: &str, id: &str, user: Option<&str>) -> Self {
        self.namespace = Some(namespace.to_owned());
        self.socket = Some(id.to_owned());
        self.user = user.map(str::to_owned);
        self
    }

    /// Sets the rooms, without the unnamed one of broadcasts. A long list ends in `…`.
    pub fn with_rooms(mut self, rooms: &[impl AsRef<str>]) -> Self {
        let mut named = rooms.iter().map(AsRef::as_ref).filter(|it| !it.is_empty());
        self.rooms = named.by_ref().take(MAX_ROOMS).map(str::to_owned).collect();
        self.rooms.extend(named.next().map(|_| "…".to_owned()));
        self
    }

    /// Iterates over the texts that clients and backends can influence, except the payload.
    pub(super) fn texts_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let texts = [
            &mut self.namespace,
            &mut self.user,
            &mut self.event,
            &mut self.detail,
        ];
        texts.into_iter().flatten().chain(&mut self.rooms)
    }

    /// Cuts long texts, and returns the approximate memory of the line.
    pub(super) fn truncate_and_measure(&mut self) -> usize {
        let others = [&self.payload, &self.emit_id, &self.socket]
            .into_iter()
            .flatten();
        let mut bytes = size_of::<Self>() + others.map(String::len).sum::<usize>();
        for text in self.texts_mut() {
            if text.len() > MAX_TEXT_BYTES {
                *text = format!("{}…", truncate_utf8(text, MAX_TEXT_BYTES));
            }
            bytes += text.len();
        }
        bytes
    }
}
