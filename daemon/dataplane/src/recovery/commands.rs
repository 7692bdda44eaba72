//! PURE: the commands that every node stores, because clients that are offline must learn of them.
//!
//! A client's record may be in any slot and may seem to be in use, so commands do not change records.
//! They are applied when the client returns.

pub(super) mod missed;
pub(crate) mod rows;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_history::slots::Deletion;

/// In a command's `except`, marks it as a linked server's. No socket is in this room.
pub(crate) const FROM_SERVER_MARKER: &str = "\u{1}\u{1}from-server";

/// A command that outlasts its execution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredCommand {
    Sockets(SocketCommand),
    DeleteHistory(HistoryDeletion),
}

/// A join, leave or disconnect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SocketCommand {
    pub(crate) subjects: Vec<Subject>,
    /// `None` for all namespaces.
    pub(crate) namespace: Option<String>,
    /// Rooms whose members are exempt.
    pub(crate) except: Vec<String>,
    pub(crate) change: SocketChange,
    pub(crate) period: CommandPeriod,
}

impl SocketCommand {
    /// Tells the handler who is affected, if the command is a removal.
    pub(crate) fn report_removal(&self, handler: &dyn crate::handler::ApplicationHandler) {
        for subject in &self.subjects {
            match (subject, &self.change) {
                (_, SocketChange::Join(_)) | (Subject::Login(_), _) => {}
                (Subject::User(user), _) => handler.on_removal(&[user], &[]),
                (Subject::Member(room), _) => handler.on_removal(&[], &[room]),
            }
        }
    }

    /// Sorts commands by time. A join that follows a removal is never in the same millisecond.
    pub(crate) fn order_key(&self) -> (u64, bool) {
        (
            self.period.issued_ms,
            !matches!(self.change, SocketChange::Join(_)),
        )
    }
}

/// Some of the sockets that a command selects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Subject {
    User(String),
    /// The sockets of a session, or of the device with this logout key.
    Login(String),
    /// The members of a room, or the socket with this id.
    Member(String),
}

/// The effect of a command on its sockets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SocketChange {
    Join(Vec<String>),
    Leave(Vec<String>),
    Disconnect,
}

impl SocketChange {
    /// Returns the rooms that are joined or left.
    pub(crate) fn rooms(&self) -> &[String] {
        match self {
            Self::Join(rooms) | Self::Leave(rooms) => rooms,
            Self::Disconnect => &[],
        }
    }
}

/// When a command was given, and until when it is kept, in Unix milliseconds. Equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandPeriod {
    /// A removal that was repeated keeps only its latest time.
    #[serde(rename = "removed_ms")]
    pub(crate) issued_ms: u64,
    pub(crate) expires_ms: u64,
}

/// The deletion of a room's events and last values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryDeletion {
    pub(crate) namespace: String,
    pub(crate) room: Arc<str>,
    pub(crate) events: Deletion,
    /// The cluster's time before which last values are deleted.
    pub(crate) value_version: u64,
}
