//! Keeps a client from recovering if nothing proves what it has missed in one of its rooms.
//!
//! A record has log positions only for the rooms that were recoverable on the node that wrote it.
//! Any other room must still be live or conflated, and by a channel's choice.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_config::{RoomSet, is_implicit_room};
use tidings_history::HistoryError;
use tidings_storage::StoreError;

use super::{
    metrics::AttemptResult, returning::ReturningClient, service::RecoveryService,
    socket_state::RecoveryStartMode,
};
use crate::{
    cursor::{room::room_log_key, slot::slot_of_room},
    event::{BROADCAST_ROOM, RoomClass},
    handler::{ApplicationHandler, ConnectError},
    login::Login,
    peers::{Peers, room_classes::RoomPattern},
};

const PATTERNS_STORE_KEY: &str = "recoverable_rooms";
/// Time beyond the recovery window for which a dropped pattern is remembered.
const DROPPED_PATTERN_MARGIN: Duration = Duration::from_secs(7 * 24 * 3600);

/// Rooms that ceased to be recoverable at a start of this node, and when. If they are recoverable
/// again, their logs lack the events in between.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct DroppedPatterns(Vec<(RoomPattern, u64)>);

impl DroppedPatterns {
    fn was_dropped_since(&self, namespace: &str, room: &str, since_ms: u64) -> bool {
        self.0.iter().any(|((name, text), at_ms)| {
            *at_ms > since_ms
                && name == namespace
                && RoomSet::parse(text).is_some_and(|it| it.contains(room))
        })
    }
}

impl RecoveryService {
    /// Compares the recoverable rooms with the stored ones, and stores them. Call at startup and
    /// after a reload, which can add some but drops none.
    pub async fn record_room_classes(
        &self,
        handler: &dyn ApplicationHandler,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let stored = self
            .store()
            .get_metadata(PATTERNS_STORE_KEY)
            .await?
            .unwrap_or_default();
        let (previous, mut dropped): (Vec<RoomPattern>, DroppedPatterns) = serde_json::from_slice(
            &stored,
        )
        .unwrap_or_else(|error| {
            if !stored.is_empty() {
                tracing::warn!(%error, "failed to decode the recoverable rooms of the last run");
            }
            Default::default()
        });
        let current = handler.recoverable_room_templates().unwrap_or_default();
        let retention = self.recovery_window() + DROPPED_PATTERN_MARGIN;
        dropped
            .0
            .retain(|(_, at_ms)| Duration::from_millis(now_ms.saturating_sub(*at_ms)) < retention);
        let missing = previous.into_iter().filter(|it| !current.contains(it));
        dropped.0.extend(missing.map(|pattern| (pattern, now_ms)));
        let row = serde_json::to_vec(&(current, &dropped)).expect("strings and numbers serialize");
        self.dropped_patterns.get_or_init(|| dropped);
        if row != stored {
            self.store().put_metadata(PATTERNS_STORE_KEY, row).await?;
        }
        Ok(())
    }

    /// Returns whether a room was recoverable with the settings of an earlier start.
    pub fn was_room_recoverable(&self, namespace: &str, room: &str) -> bool {
        self.dropped_patterns
            .get()
            .is_some_and(|it| it.was_dropped_since(namespace, room, 0))
    }

    /// Starts a returning client as a new one, unless its record fits the current settings.
    pub(crate) async fn recheck_room_classes(
        &self,
        mut returning: Box<ReturningClient>,
        handler: &dyn ApplicationHandler,
        peers: &Peers,
    ) -> Result<RecoveryStartMode, ConnectError> {
        let failure = if has_undefined_room(&returning, handler) {
            AttemptResult::UndefinedRoom
        } else if self.add_quiet_rooms(&mut returning, handler).await.is_err() {
            AttemptResult::Unavailable
        } else if has_changed_room(&returning, handler, peers, self.dropped_patterns.get()) {
            AttemptResult::ClassChanged
        } else {
            return Ok(RecoveryStartMode::ResumeFromRecord(returning));
        };
        self.fail_recovery(returning, failure).await
    }

    /// Converts a record from before the implicit rooms were recoverable. Each gets the log's end as
    /// its position, if it has no event that the client may have missed.
    async fn add_quiet_rooms(
        &self,
        client: &mut ReturningClient,
        handler: &dyn ApplicationHandler,
    ) -> Result<(), HistoryError> {
        let namespace = &client.namespace;
        if has_position(client, BROADCAST_ROOM) {
            return Ok(());
        }
        let lacks_position = |room: &&str| {
            is_implicit_room(room)
                && !handler.fits_channel(namespace, room)
                && handler.room_class(namespace, room) == RoomClass::Recoverable
        };
        let rooms = rooms_of(client).filter(lacks_position);
        let rooms = rooms.map(|room| (slot_of_room(room), room_log_key(namespace, room)));
        for (slot, key) in Vec::from_iter(rooms) {
            let page = self
                .event_log()
                .read_room_page(key.clone(), None, 1)
                .await?;
            if page.entries.is_empty() {
                let positions = &mut client.recovery_record.room_positions;
                positions.entry(key).or_insert((slot, page.read_up_to));
                client.is_record_outdated = true;
            }
        }
        Ok(())
    }
}

/// Iterates over all rooms through which a client gets events.
fn rooms_of(client: &ReturningClient) -> impl Iterator<Item = &str> {
    let login = client.identity_if_recovery_fails.login.as_deref();
    let broadcasts = (!login.is_some_and(Login::is_guest)).then_some(BROADCAST_ROOM);
    let rooms = client.rooms.iter().map(String::as_str);
    rooms.chain([&*client.socket_id]).chain(broadcasts)
}

fn has_position(client: &ReturningClient, room: &str) -> bool {
    let positions = &client.recovery_record.room_positions;
    positions.contains_key(&room_log_key(&client.namespace, room))
}

fn has_undefined_room(client: &ReturningClient, handler: &dyn ApplicationHandler) -> bool {
    let mut rooms = client.rooms.iter().filter(|it| **it != client.socket_id);
    client.join_log.had_undefined_room
        || rooms.any(|it| is_undefined_room(handler, &client.namespace, it))
}

/// Returns whether a room is live without anybody's choice. A linked server's rooms are its concern.
pub(crate) fn is_undefined_room(
    handler: &dyn ApplicationHandler,
    namespace: &str,
    room: &str,
) -> bool {
    !is_implicit_room(room)
        && !handler.is_namespace_linked(namespace)
        && !handler.fits_channel(namespace, room)
}

fn has_changed_room(
    client: &ReturningClient,
    handler: &dyn ApplicationHandler,
    peers: &Peers,
    dropped: Option<&DroppedPatterns>,
) -> bool {
    let (namespace, connected_ms) = (&client.namespace, client.join_log.connected_ms());
    rooms_of(client).any(|room| match handler.room_class(namespace, room) {
        RoomClass::Recoverable => {
            !has_position(client, room)
                || dropped.is_some_and(|it| it.was_dropped_since(namespace, room, connected_ms))
        }
        _ => {
            has_position(client, room)
                || peers
                    .table()
                    .room_classes
                    .was_recoverable_since(namespace, room, connected_ms)
        }
    })
}
