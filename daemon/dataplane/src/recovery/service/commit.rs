//! Starts the feeds of a socket's rooms, and writes its recovery record.

use bytes::Bytes;
use futures_util::future::join_all;
use tidings_history::{HistoryError, PendingSubscription, slots::RecoveryRecord};
use tidings_protocol::reason::Reason;

use super::{RecoveryService, private_session_id_to_bytes};
use crate::{
    cursor::room,
    recovery::socket_state::{
        OwnedRecoveryRecord, RecordWriteOutcome, RecoveryRecordDraft, RoomLogSubscription,
    },
};

impl RecoveryService {
    /// Subscribes this node to a room's feed. The request is sent immediately, so if this node owns
    /// the room, it misses nothing submitted here afterwards.
    pub(crate) fn subscribe_to_room(&self, namespace: &str, name: &str) -> PendingSubscription {
        self.event_log
            .subscribe(room::room_log_key(namespace, name))
    }

    /// Waits for the feeds of a socket's newly joined rooms, then commits its record, if it has
    /// one.
    pub(crate) async fn commit_recovery_record(
        &self,
        draft: Option<RecoveryRecordDraft>,
        pending_rooms: Vec<(String, PendingSubscription)>,
    ) -> RecordWriteOutcome {
        let joined = pending_rooms.into_iter().map(|(name, joining)| async move {
            let subscription = joining.wait().await?;
            let start_position = subscription.start_position();
            Ok((
                name,
                RoomLogSubscription {
                    start_position,
                    subscription: subscription.into_guard(),
                },
            ))
        });
        let joined = join_all(joined).await.into_iter();
        let room_subscriptions: Vec<(String, RoomLogSubscription)> = match joined.collect() {
            Ok(starts) => starts,
            Err(HistoryError::ShuttingDown) => {
                return RecordWriteOutcome::TransientFailure(Reason::ShuttingDown);
            }
            Err(_) => return RecordWriteOutcome::TransientFailure(Reason::Unavailable),
        };
        let Some(draft) = draft else {
            let write_receipt = None;
            return RecordWriteOutcome::Committed {
                room_subscriptions,
                write_receipt,
            };
        };
        let OwnedRecoveryRecord {
            slot,
            taken_over,
            last_write_position,
            ..
        } = draft.record;
        let pid = private_session_id_to_bytes(&draft.record.private_session_id);
        let record = build_recovery_record(draft, &room_subscriptions);
        match self
            .event_log
            .write_recovery_record(slot, pid, record, taken_over, last_write_position)
            .await
        {
            Ok(written) => RecordWriteOutcome::Committed {
                room_subscriptions,
                write_receipt: Some(written),
            },
            Err(HistoryError::RecoveryRecordLost) => RecordWriteOutcome::OwnershipLost,
            Err(HistoryError::ShuttingDown) => {
                RecordWriteOutcome::TransientFailure(Reason::ShuttingDown)
            }
            Err(error) => {
                tidings_common::warn_throttled!(error = error, "failed to write a recovery record");
                RecordWriteOutcome::NotCommitted { room_subscriptions }
            }
        }
    }
}

/// Builds a record from a draft and the feeds that have started since.
fn build_recovery_record(
    draft: RecoveryRecordDraft,
    starts: &[(String, RoomLogSubscription)],
) -> RecoveryRecord {
    let mut room_positions = draft.start_position_by_room;
    room_positions.extend(
        starts
            .iter()
            .map(|(_, start)| start.to_recovery_record_entry()),
    );
    RecoveryRecord {
        owning_connection: draft.record.owning_connection,
        version: draft.record.version,
        room_positions,
        previous_session_offset: draft.record.previous_session_offset.map(Bytes::from),
        disconnected_at_ms: None,
        opaque_session_data: draft.encoded_socket.into(),
    }
}
