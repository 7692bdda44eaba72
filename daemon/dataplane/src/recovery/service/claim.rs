//! Gives a connecting client its recovery record: the one that it had, or a new one.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tidings_history::{HistoryError, RecordWriteReceipt, slots::RecoveryRecordOwner};
use tidings_protocol::reason::Reason;

use super::{RecoveryService, private_session_id_to_bytes};
use crate::{
    cursor::{self, progress::ClientOffset, room::split_room_log_key},
    handler::{AdmittedClient, ConnectError},
    ids,
    recovery::{
        metrics::AttemptResult,
        record::SavedSocket,
        returning::ReturningClient,
        socket_state::{
            OFFSET_RESET_PREFIX, RecoveryRecordRelease, RecoveryStartMode, recovery_record_slot,
        },
    },
};

/// Maximum length of an offset from an earlier `pid` that is remembered. Offsets issued here are
/// shorter.
const MAX_STALE_OFFSET_BYTES: usize = cursor::MAX_ENCODED_LEN + 64;

impl RecoveryService {
    /// Takes over the record of the `pid` that a client presents, or else starts a new record.
    pub(crate) async fn take_over_or_create_record(
        &self,
        namespace: &str,
        admission: &AdmittedClient,
        pid: Option<String>,
        offset: Option<String>,
    ) -> Result<RecoveryStartMode, ConnectError> {
        if let Some(pid) = pid
            && let Some(returning) = self
                .take_over_recovery_record(namespace, admission, pid.into(), offset.clone())
                .await?
        {
            return Ok(RecoveryStartMode::ResumeFromRecord(Box::new(returning)));
        }
        Ok(self.start_new_recovery_record(offset))
    }

    /// Starts a new record for a client without a usable `pid`.
    pub(crate) fn start_new_recovery_record(&self, offset: Option<String>) -> RecoveryStartMode {
        // A stale offset means that no event has arrived since. A page's own value would hide some.
        let previous_session_offset = offset.filter(|offset| {
            offset.len() <= MAX_STALE_OFFSET_BYTES
                && (offset.starts_with(OFFSET_RESET_PREFIX) || ClientOffset::decode(offset).is_ok())
        });
        let (private_session_id, owning_connection) =
            (ids::new_private_session_id(), self.new_record_owner());
        RecoveryStartMode::NewRecord {
            private_session_id,
            owning_connection,
            previous_session_offset,
        }
    }

    fn new_record_owner(&self) -> RecoveryRecordOwner {
        RecoveryRecordOwner {
            node: self.node_id(),
            boot_number: self.boot_number,
            connection_id: self.connection_counter.fetch_add(1, Relaxed) + 1,
        }
    }

    /// Takes a record over for a new connection. Returns `None` if there is none for this user and
    /// namespace.
    async fn take_over_recovery_record(
        &self,
        namespace: &str,
        admission: &AdmittedClient,
        private_session_id: Arc<str>,
        client_reported_offset: Option<String>,
    ) -> Result<Option<ReturningClient>, ConnectError> {
        let user = admission.user.as_deref();
        if !ids::is_private_session_id(&private_session_id)
            || self
                .ended_private_session_ids()
                .contains(&private_session_id)
        {
            self.metrics.record_for_user(user, AttemptResult::NoRecord);
            return Ok(None);
        }
        let (slot, owner) = (
            recovery_record_slot(user, &private_session_id),
            self.new_record_owner(),
        );
        let offset_text = client_reported_offset.as_deref();
        let mut offset = offset_text.map_or(Ok(ClientOffset::default()), ClientOffset::decode);
        let written = offset_text.and_then(|text| {
            let cursor = &offset.as_ref().ok()?.cursor;
            Some((
                text.to_owned().into(),
                cursor.recovery_record_position(slot)?,
            ))
        });
        let taken = self
            .event_log
            .take_over_recovery_record(
                slot,
                private_session_id_to_bytes(&private_session_id),
                owner,
                written,
            )
            .await;
        let taken = match taken {
            Ok(taken) => taken,
            // The log will not recover soon, so admit the client without recovery.
            Err(HistoryError::SlotUnavailable) if self.event_log.rejects_writes() => {
                self.metrics
                    .record_for_user(user, AttemptResult::StorageFailed);
                return Ok(None);
            }
            Err(HistoryError::SlotUnavailable) => {
                self.metrics
                    .record_for_user(user, AttemptResult::Unavailable);
                return Err(ConnectError::Transient(Reason::Unavailable));
            }
            Err(HistoryError::ShuttingDown) => {
                self.metrics
                    .record_for_user(user, AttemptResult::Unavailable);
                return Err(ConnectError::Transient(Reason::ShuttingDown));
            }
            Err(_) => {
                self.metrics.record_for_user(user, AttemptResult::NoRecord);
                return Ok(None);
            }
        };
        let keys = taken.recovery_record.room_positions.keys();
        let listed = keys.filter_map(|key| Some(split_room_log_key(key)?.1));
        let saved = SavedSocket::decode(&taken.recovery_record.opaque_session_data, listed).ok();
        let is_theirs = |saved: &SavedSocket<'_>| {
            saved.namespace == namespace && saved.user == user.unwrap_or_default()
        };
        let Some(saved) = saved.filter(is_theirs) else {
            self.metrics.record_for_user(user, AttemptResult::OtherUser);
            // Release the record, because its rightful client may still reconnect.
            let slot_and_owner = (slot, owner);
            self.release_recovery_record(RecoveryRecordRelease {
                private_session_id,
                slot_and_owner,
                keep_for_recovery: true,
            })
            .await;
            return Ok(None);
        };
        if offset_text.map(str::as_bytes)
            == taken.recovery_record.previous_session_offset.as_deref()
        {
            offset = Ok(ClientOffset::default());
        }
        let last_session = Some(saved.session_id.into_owned()).filter(|it| !it.is_empty());
        let has_other_login = last_session.as_deref() != admission.session_id.as_deref()
            || saved.device.as_deref() != admission.login.as_ref().and_then(|it| it.device_key());
        Ok(Some(ReturningClient {
            room_reservation: None,
            last_session,
            last_device: saved.device.map(String::from),
            limit_key: saved.limit_key,
            private_session_id,
            socket_id: saved.socket_id.into_owned(),
            namespace: saved.namespace.into_owned(),
            rooms: saved.rooms.into_iter().map(String::from).collect(),
            join_log: saved.join_log.into_owned(),
            catch_ups: saved.catch_ups.map(|it| it.into_owned()),
            saved_cursor: saved.cursor,
            wants_room_names: false,
            is_record_outdated: has_other_login,
            recovery_record: taken.recovery_record,
            record_takeover_receipt: RecordWriteReceipt {
                log_position: taken.log_position,
                quorum_committed: taken.quorum_committed,
            },
            client_reported_offset,
            offset,
            identity_if_recovery_fails: admission.clone(),
        }))
    }
}
