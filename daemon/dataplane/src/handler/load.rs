//! A handler's request for a new subscriber's earlier events and positions.

use std::{collections::HashMap, sync::Arc, time::Duration};

use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;

use super::{BoxFuture, LogEnds, SocketContext};
use crate::cursor::{range::HistoryRange, slot::LogOffset};

/// The wait for a turn to read earlier events. A refusal holds the time until a retry.
pub type ReplayPermit = BoxFuture<Result<OwnedSemaphorePermit, Duration>>;

/// Runs after the earlier events are queued, or the permit is refused, and before any new event.
pub type LoadCallback =
    Box<dyn FnOnce(&mut SocketContext<'_>, Result<LoadOutcome, Duration>) + Send>;

/// A request for what a subscriber gets ahead of its acknowledgement.
pub struct LoadRequest {
    /// The rooms in the order of their replay, each with the earlier events to send.
    pub rooms: Vec<(Arc<str>, Option<HistoryRange>)>,
    /// The number of a numbered request, which marks its events.
    pub number: Option<u32>,
    /// For each room, the last event that the client has of an interrupted replay. If present, the
    /// events get the marks with which a later request continues.
    pub received: Option<HashMap<Arc<str>, LogOffset>>,
    /// The ends of a numbered request's earlier events. Without them, those end at the socket's
    /// own positions.
    pub log_ends: Option<Box<LogEnds>>,
    /// Whether the acknowledgement has a snapshot, which even last values must follow.
    pub has_snapshot: bool,
    /// Awaited before earlier events are read. The permit is held until they are queued.
    pub replay_permit: Option<ReplayPermit>,
    /// Acknowledges the request.
    pub on_loaded: LoadCallback,
}

/// The result of a [`LoadRequest`].
#[derive(Clone, Debug)]
pub struct LoadOutcome {
    /// The rooms of a numbered request that the socket is still in.
    pub states: Option<Vec<RoomState>>,
    /// Whether the client has all events that it asked for.
    pub is_complete: bool,
    /// Number of events that were read.
    pub event_count: usize,
}

/// A room's class, and the position at which a listener starts in it.
#[derive(Clone, Debug, Serialize)]
pub struct RoomState {
    pub(crate) room: Arc<str>,
    pub(crate) class: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offset: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seq: Option<u64>,
    /// Whether the replay has left out the events that the client had received.
    #[serde(rename = "continued", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_continued: bool,
}
