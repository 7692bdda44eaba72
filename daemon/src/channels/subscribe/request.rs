//! PURE: a request to subscribe, as it passes from step to step.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde::Deserialize;
use serde_json::value::RawValue;
use tidings_dataplane::{
    cursor::slot::LogOffset,
    handler::{LogEnds, SocketContext},
    login::RequestTicket,
};

use super::ReplyMode;
use crate::channels::{
    history::HistoryOption,
    params::{EventError, RejectedParamValue, Subscription, ValidatedSubscriptions},
    reply::to_raw_json,
};

/// Estimated memory of a waiting request and its task, besides its strings.
const REQUEST_OVERHEAD_BYTES: usize = 2048;

/// Estimated memory of one string in a request's lists, besides its text.
const STRING_OVERHEAD_BYTES: usize = 80;

pub(in crate::channels) struct SubscribeRequest {
    pub(in crate::channels) channel_name: Arc<str>,
    pub(super) reply_mode: ReplyMode,
    /// The number of a numbered request.
    pub(super) number: Option<u32>,
    pub(super) is_batched: bool,
    /// Whether the application was asked for the login's claims on behalf of this request.
    pub(super) has_awaited_claims: bool,
    pub(super) history: Option<HistoryOption>,
    /// For each room, the last event of an interrupted replay. Present if the client can continue.
    pub(super) received: Option<HashMap<Arc<str>, LogOffset>>,
    /// The ends of the earlier events. A repeated snapshot keeps them, so that its replay leaves no
    /// gap after the first.
    pub(super) log_ends: Option<Box<LogEnds>>,
    /// The removals that the client knows of. Present if the request must undo none.
    pub(super) known_removals: Option<HashSet<Arc<str>>>,
    pub(super) accepted: Vec<Subscription>,
    pub(super) rejected: Vec<RejectedParamValue>,
    /// The rooms that were not joined because of `known_removals`.
    pub(super) lost_rooms: Vec<Arc<str>>,
    /// The rooms of accepted values that are not joined. Their snapshot still needs the permission.
    pub(in crate::channels) skipped_rooms: Vec<Arc<str>>,
    /// The rooms that the client has unsubscribed from while the request waited.
    pub(in crate::channels) unsubscribed_rooms: HashSet<Arc<str>>,
    /// Finds the removals since the request began or, later, since it joined its rooms.
    pub(super) ticket: RequestTicket,
}

/// The second argument of a numbered request, apart from the usual history options.
#[derive(Default, Deserialize)]
struct NumberedOptions {
    request: Option<u32>,
    /// Only validated, because the rate limit has read it.
    #[serde(rename = "batch")]
    _batch: Option<u32>,
    /// For each room, the offset after which its events are wanted.
    offsets: Option<HashMap<String, String>>,
    received: Option<HashMap<Arc<str>, String>>,
    removed: Option<HashSet<Arc<str>>>,
}

impl SubscribeRequest {
    /// Creates a request without values or options.
    pub(in crate::channels) fn new(
        context: &SocketContext<'_>,
        channel_name: &str,
        reply_mode: ReplyMode,
    ) -> Self {
        Self {
            channel_name: channel_name.into(),
            reply_mode,
            number: None,
            is_batched: false,
            has_awaited_claims: false,
            history: None,
            received: None,
            log_ends: None,
            known_removals: None,
            accepted: Vec::new(),
            rejected: Vec::new(),
            lost_rooms: Vec::new(),
            skipped_rooms: Vec::new(),
            unsubscribed_rooms: HashSet::new(),
            ticket: context.request_ticket(),
        }
    }

    /// Returns whether this is a numbered request for a new listener's earlier events.
    pub(super) fn starts_listener_with_history(&self) -> bool {
        self.number.is_some()
            && matches!(
                self.history,
                Some(HistoryOption::Last(_) | HistoryOption::All)
            )
    }

    /// Reads the event's second argument.
    pub(super) fn parse_options(
        &mut self,
        arg: Option<&RawValue>,
        may_be_numbered: bool,
    ) -> Result<(), EventError> {
        let options = arg
            .filter(|_| may_be_numbered)
            .map_or(Ok(NumberedOptions::default()), |it| {
                serde_json::from_str(it.get())
            });
        let options = options.map_err(|_| {
            EventError::new("invalid_params", "the options of the request are malformed")
        })?;
        self.history = options
            .offsets
            .map(HistoryOption::AfterEach)
            .or(HistoryOption::parse(arg)?);
        let decode = |(room, text): (_, String)| Some((room, LogOffset::decode(&text).ok()?));
        self.received = options
            .request
            .and(options.received)
            .map(|it| it.into_iter().filter_map(decode).collect());
        (self.number, self.known_removals) = (options.request, options.removed);
        Ok(())
    }

    /// Sets the request's values, and drops what its options say of other rooms.
    pub(super) fn select(&mut self, selection: ValidatedSubscriptions) {
        (self.accepted, self.rejected) =
            (selection.accepted_subscriptions, selection.rejected_values);
        let rooms = || self.accepted.iter().flat_map(|it| &it.rooms);
        if let Some(known) = &mut self.known_removals {
            *known = rooms().filter_map(|it| known.take(it)).collect();
        }
        if let Some(received) = &mut self.received {
            *received = rooms().filter_map(|it| received.remove_entry(it)).collect();
        }
        if let Some(HistoryOption::AfterEach(offsets)) = &mut self.history {
            *offsets = rooms()
                .filter_map(|it| offsets.remove_entry(&**it))
                .collect();
        }
    }

    /// Drops the values whose rooms the client has unsubscribed from during a wait.
    pub(super) fn drop_unsubscribed_values(&mut self) {
        let unsubscribed = std::mem::take(&mut self.unsubscribed_rooms);
        self.accepted
            .retain(|it| !it.rooms.iter().any(|room| unsubscribed.contains(room)));
    }

    /// Returns the accepted values, as the client knows them.
    pub(in crate::channels) fn values(&self) -> Vec<String> {
        self.accepted
            .iter()
            .map(|it| it.client_facing_id.clone())
            .collect()
    }

    /// Returns the rooms of the accepted values, each once.
    pub(in crate::channels) fn rooms(&self) -> Vec<Arc<str>> {
        let (mut seen, rooms) = (
            HashSet::new(),
            self.accepted.iter().flat_map(|it| &it.rooms),
        );
        rooms.filter(|room| seen.insert(*room)).cloned().collect()
    }

    /// Takes the rooms that match `filter` out of the request, with the values that have no others.
    pub(super) fn take_rooms(&mut self, filter: impl Fn(&Arc<str>) -> bool) -> Vec<Arc<str>> {
        let mut taken = Vec::new();
        self.accepted.retain_mut(|Subscription { rooms, .. }| {
            let start = taken.len();
            taken.extend(rooms.extract_if(.., |room| filter(room)));
            if !rooms.is_empty() {
                self.skipped_rooms.extend_from_slice(&taken[start..]);
            }
            !rooms.is_empty()
        });
        taken
    }

    /// Rejects the values for whose rooms `refuse` returns a message.
    pub(super) fn reject(
        &mut self,
        code: &'static str,
        mut refuse: impl FnMut(&[Arc<str>]) -> Option<String>,
    ) {
        self.accepted.retain(|it| {
            let Some(message) = refuse(&it.rooms) else {
                return true;
            };
            self.rejected.push(RejectedParamValue {
                value: to_raw_json(&it.client_facing_id),
                code,
                message,
            });
            false
        });
    }

    /// Rejects the values of the rooms from which the socket was removed.
    pub(super) fn reject_removed(&mut self, is_removed: impl Fn(&Arc<str>) -> bool) {
        let message = "removed from the room while the subscription was pending";
        self.reject("forbidden", |rooms| {
            rooms.iter().any(&is_removed).then(|| message.to_owned())
        });
    }

    /// Fails if values were rejected, and none is left.
    pub(super) fn require_accepted_value(&self) -> Result<(), EventError> {
        match self.rejected.first().filter(|_| self.accepted.is_empty()) {
            Some(first) => Err(EventError::new(first.code, first.message.clone())),
            None => Ok(()),
        }
    }

    /// Returns the estimated memory of the request while it waits.
    pub(in crate::channels) fn memory_bytes(&self) -> usize {
        let offsets = match &self.history {
            Some(HistoryOption::AfterEach(offsets)) => Some(offsets),
            _ => None,
        };
        let rooms = self
            .accepted
            .iter()
            .flat_map(|it| &it.rooms)
            .chain(self.known_removals.iter().flatten())
            .chain(self.received.iter().flat_map(HashMap::keys))
            .chain(&self.lost_rooms);
        let values = self
            .accepted
            .iter()
            .flat_map(|it| it.variable_values.iter().chain([&it.client_facing_id]));
        let lengths = rooms
            .map(|it| it.len())
            .chain(values.map(String::len))
            .chain(
                self.rejected
                    .iter()
                    .flat_map(|it| [it.value.get().len(), it.message.len()]),
            )
            .chain(
                offsets
                    .into_iter()
                    .flatten()
                    .flat_map(|(room, offset)| [room.len(), offset.len()]),
            );
        REQUEST_OVERHEAD_BYTES + lengths.map(|it| it + STRING_OVERHEAD_BYTES).sum::<usize>()
    }
}
