//! Keeps a client from recovering across a change of its rooms' classes.
//!
//! A record has log positions only for the rooms that were recoverable on the node that wrote it.
//! For any other room with logged events, nothing proves what the client has missed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_config::RoomTemplate;
use tidings_storage::StoreError;

use super::{
    metrics::AttemptResult, returning::ReturningClient, service::RecoveryService,
    socket_state::RecoveryStartMode,
};
use crate::{
    cursor::room::room_log_key,
    event::{BROADCAST_ROOM, RoomClass},
    handler::ApplicationHandler,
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
        self.0.iter().any(|((name, template), at_ms)| {
            *at_ms > since_ms
                && name == namespace
                && RoomTemplate::parse(template).is_ok_and(|it| it.matches(room))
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
        start: RecoveryStartMode,
        handler: &dyn ApplicationHandler,
        peers: &Peers,
    ) -> RecoveryStartMode {
        match start {
            RecoveryStartMode::ResumeFromRecord(returning)
                if has_changed_room(&returning, handler, peers, self.dropped_patterns.get()) =>
            {
                self.metrics.record(&returning, AttemptResult::ClassChanged);
                self.release_taken_over_record(&returning, false).await;
                self.start_new_recovery_record(returning.client_reported_offset)
            }
            start => start,
        }
    }
}

fn has_changed_room(
    client: &ReturningClient,
    handler: &dyn ApplicationHandler,
    peers: &Peers,
    dropped: Option<&DroppedPatterns>,
) -> bool {
    let (namespace, positions) = (&client.namespace, &client.recovery_record.room_positions);
    let connected_ms = client.join_log.connected_ms();
    let rooms = client.rooms.iter().map(String::as_str);
    rooms
        .chain([&*client.socket_id, BROADCAST_ROOM])
        .any(|room| {
            let has_position = positions.contains_key(&room_log_key(namespace, room));
            match handler.room_class(namespace, room) {
                RoomClass::Recoverable => {
                    !has_position
                        || dropped
                            .is_some_and(|it| it.was_dropped_since(namespace, room, connected_ms))
                }
                _ => {
                    has_position
                        || peers.table().room_classes.was_recoverable_since(
                            namespace,
                            room,
                            connected_ms,
                        )
                }
            }
        })
}
