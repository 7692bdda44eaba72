//! Releases the recovery records that connections no longer use.

use std::sync::Arc;

use futures_util::future::join_all;
use tidings_history::HistoryError;
use tidings_protocol::reason::Reason;

use super::{RecoveryService, private_session_id_to_bytes};
use crate::{
    handler::ConnectError,
    recovery::{
        metrics::AttemptResult,
        returning::ReturningClient,
        socket_state::{RecoveryRecordRelease, RecoveryStartMode, recovery_record_slot},
    },
};

impl RecoveryService {
    /// Starts a returning client as a new one, or makes it retry if the failure is transient.
    pub(in crate::recovery) async fn fail_recovery(
        &self,
        returning: Box<ReturningClient>,
        failure: AttemptResult,
    ) -> Result<RecoveryStartMode, ConnectError> {
        let is_transient = matches!(failure, AttemptResult::Unavailable);
        self.metrics.record(&returning, failure);
        self.release_taken_over_record(&returning, is_transient)
            .await;
        match is_transient {
            true => Err(ConnectError::Transient(Reason::Unavailable)),
            false => Ok(self.start_new_recovery_record(returning.client_reported_offset)),
        }
    }

    /// Releases the record of a client that does not resume from it.
    pub(in crate::recovery) async fn release_taken_over_record(
        &self,
        returning: &ReturningClient,
        keep_for_recovery: bool,
    ) {
        let user = returning.identity_if_recovery_fails.user.as_deref();
        let slot = recovery_record_slot(user, &returning.private_session_id);
        self.release_recovery_record(RecoveryRecordRelease {
            private_session_id: returning.private_session_id.clone(),
            slot_and_owner: (slot, returning.recovery_record.owning_connection),
            keep_for_recovery,
        })
        .await;
    }

    /// Marks a record as permanently ended. Synchronous, because the client may reconnect before
    /// `release_record` has deleted it.
    pub(crate) fn mark_private_session_ended(&self, pid: &Arc<str>) {
        self.ended_private_session_ids().insert(pid.clone());
    }

    /// Releases a record: keeps it for the recovery window, or deletes it.
    pub(crate) async fn release_recovery_record(&self, release: RecoveryRecordRelease) {
        let RecoveryRecordRelease {
            ref private_session_id,
            slot_and_owner: (slot, owner),
            keep_for_recovery,
        } = release;
        let done = match keep_for_recovery {
            true => {
                self.event_log
                    .mark_client_disconnected(
                        slot,
                        private_session_id_to_bytes(private_session_id),
                        owner,
                    )
                    .await
            }
            false => {
                self.event_log
                    .delete_recovery_record(
                        slot,
                        private_session_id_to_bytes(private_session_id),
                        owner,
                    )
                    .await
            }
        };
        if let Err(HistoryError::SlotUnavailable) = done {
            return self.record_releases_to_retry.lock().push(release);
        }
        // Any other result is final: done, taken over by another connection, or never written.
        if !keep_for_recovery {
            self.ended_private_session_ids().remove(private_session_id);
        }
    }

    /// Retries the releases that failed. Called every few seconds.
    pub async fn retry_record_releases(&self) {
        let pending_releases = std::mem::take(&mut *self.record_releases_to_retry.lock());
        self.release_recovery_records(pending_releases).await;
    }

    /// Releases records concurrently, so that they share disk writes.
    pub(crate) async fn release_recovery_records(&self, releases: Vec<RecoveryRecordRelease>) {
        join_all(
            releases
                .into_iter()
                .map(|release| self.release_recovery_record(release)),
        )
        .await;
    }
}
