//! Changes to recovery records, and the checks on which connection may make them.
//!
//! The record table reflects the end of the log. Every change is a log entry and is acknowledged
//! when that entry commits; a retried request waits for the same commit.

use bytes::Bytes;

use super::commit_waiters::{Requester, ResponseAfterCommit};
use super::context::NodeContext;
use super::entry::{MAX_EVENT_BYTES, MAX_ROOM_KEY_BYTES};
use super::replica::{ReplicaRole, SlotReplica};
use super::rules::Rule;
use super::{
    EntryBody, Position, PrivateSessionId, RecoveryRecord, RecoveryRecordOwner, SlotRequest,
    SlotResponse,
};

/// Interval at which expired records are deleted.
const RECORD_SWEEP_INTERVAL_MS: u64 = 1000;

/// Returns whether a change is within the store's size limits. An oversized row would fail its
/// whole batch.
fn is_within_size_limits(request: &SlotRequest) -> bool {
    match request {
        SlotRequest::PutRecoveryRecord {
            private_session_id,
            record,
            ..
        } => {
            let stale = record
                .previous_session_offset
                .as_ref()
                .map_or(0, |stale| stale.len());
            // Allow for each room's slot and position.
            let rooms: usize = record
                .room_positions
                .keys()
                .map(|room| room.len() + 64)
                .sum();
            private_session_id.len() <= MAX_ROOM_KEY_BYTES
                && record.opaque_session_data.len() + stale + rooms <= MAX_EVENT_BYTES
        }
        SlotRequest::TakeOverRecoveryRecord {
            private_session_id, ..
        }
        | SlotRequest::MarkClientDisconnected {
            private_session_id, ..
        }
        | SlotRequest::DeleteRecoveryRecord {
            private_session_id, ..
        } => private_session_id.len() <= MAX_ROOM_KEY_BYTES,
        SlotRequest::Emit { .. }
        | SlotRequest::ReadMissedEntries { .. }
        | SlotRequest::PlanDeletion { .. }
        | SlotRequest::ReadRoomHistory { .. } => true,
    }
}

impl SlotReplica {
    /// Applies a record request. Returns a response only if the request is rejected immediately.
    pub(super) fn apply_recovery_record_request(
        &mut self,
        requester: Requester,
        request: SlotRequest,
        context: &mut NodeContext,
    ) -> Option<SlotResponse> {
        if !is_within_size_limits(&request) {
            return Some(SlotResponse::InvalidRequest);
        }
        match request {
            SlotRequest::PutRecoveryRecord {
                private_session_id,
                record,
                takeover_position,
                last_write_position,
            } => self.put_recovery_record(
                requester,
                private_session_id,
                *record,
                takeover_position,
                last_write_position,
                context,
            ),
            SlotRequest::TakeOverRecoveryRecord {
                private_session_id,
                new_owner,
                reconnect_offset,
            } => self.take_over_recovery_record(
                requester,
                private_session_id,
                new_owner,
                reconnect_offset,
                context,
            ),
            SlotRequest::MarkClientDisconnected {
                private_session_id,
                record_owner,
            } => {
                let (mut record, _) =
                    match self.recovery_record_if_owned_by(&private_session_id, record_owner) {
                        Some(found) => found,
                        None => return Some(SlotResponse::RecoveryRecordLost),
                    };
                record.disconnected_at_ms = Some(context.now.wall_clock_ms);
                self.append_recovery_record_change(
                    requester,
                    private_session_id,
                    Some(record),
                    ResponseAfterCommit::Committed,
                    context,
                )
            }
            SlotRequest::DeleteRecoveryRecord {
                private_session_id,
                record_owner,
            } => {
                if self
                    .recovery_record_if_owned_by(&private_session_id, record_owner)
                    .is_none()
                {
                    return Some(SlotResponse::RecoveryRecordLost);
                }
                self.append_recovery_record_change(
                    requester,
                    private_session_id,
                    None,
                    ResponseAfterCommit::Committed,
                    context,
                )
            }
            SlotRequest::Emit { .. }
            | SlotRequest::ReadMissedEntries { .. }
            | SlotRequest::PlanDeletion { .. }
            | SlotRequest::ReadRoomHistory { .. } => None,
        }
    }

    /// Returns a record and the sequence number of its last write, if the given connection owns it.
    fn recovery_record_if_owned_by(
        &self,
        pid: &PrivateSessionId,
        record_owner: RecoveryRecordOwner,
    ) -> Option<(RecoveryRecord, u64)> {
        let stored = self.log.recovery_records.get(pid)?;
        (stored.record.owning_connection == record_owner)
            .then_some((stored.record, stored.last_write_seq))
    }

    fn append_recovery_record_change(
        &mut self,
        requester: Requester,
        private_session_id: PrivateSessionId,
        record: Option<RecoveryRecord>,
        outcome: ResponseAfterCommit,
        context: &mut NodeContext,
    ) -> Option<SlotResponse> {
        let seq = self.append_entry(
            EntryBody::RecoveryRecordChange {
                private_session_id,
                record,
            },
            context,
        );
        self.respond_on_commit(seq, requester, outcome, context);
        None
    }

    fn put_recovery_record(
        &mut self,
        requester: Requester,
        private_session_id: PrivateSessionId,
        record: RecoveryRecord,
        taken_at: Option<Position>,
        last_write: Option<Position>,
        context: &mut NodeContext,
    ) -> Option<SlotResponse> {
        let Some(stored) = self.log.recovery_records.get(&private_session_id) else {
            // The record was deleted or lost with a branch. Only a first write may create it, once.
            let was_removed = self.log.removed_records.contains(&private_session_id)
                && context
                    .enabled_rules
                    .is_enabled(Rule::RememberRemovedRecords);
            if last_write.is_some() || was_removed {
                self.reject_after_barrier_commit(
                    requester,
                    ResponseAfterCommit::RecoveryRecordLost,
                    context,
                );
                return None;
            }
            return self.append_recovery_record_change(
                requester,
                private_session_id,
                Some(record),
                ResponseAfterCommit::Committed,
                context,
            );
        };
        let (old, seq) = (&stored.record, stored.last_write_seq);
        let is_on_branch = |position| {
            self.log
                .epoch_chain
                .contains_position(position, self.log.end_seq)
        };
        let detects_fork = context
            .enabled_rules
            .is_enabled(Rule::DisconnectOnLostRecordWrite);
        // The connection may have taken the record over on a different branch. Its last write came
        // after the takeover, so if that write is on this branch, the takeover is too, even if its
        // epoch has dropped out of the chain.
        let is_taken_here = taken_at.is_none_or(is_on_branch)
            || last_write.is_some_and(is_on_branch)
            || !detects_fork;
        // A delayed takeover can return the record to a connection that was replaced.
        let was_replaced = detects_fork && old.was_taken_over_since(record.version);
        let is_own =
            old.owning_connection == record.owning_connection && is_taken_here && !was_replaced;
        if is_own
            || !context
                .enabled_rules
                .is_enabled(Rule::RejectFormerRecordOwner)
        {
            let renews = old.version == record.version && record.is_renewal_of(old);
            if old.version >= record.version && !renews {
                self.respond_on_commit(seq, requester, ResponseAfterCommit::Committed, context);
                return None;
            }
            return self.append_recovery_record_change(
                requester,
                private_session_id,
                Some(record),
                ResponseAfterCommit::Committed,
                context,
            );
        }
        // If this connection's last write is on this branch, another connection took the record
        // over from it.
        let is_known = is_taken_here && last_write.is_none_or(is_on_branch);
        if !is_known && detects_fork {
            // This connection's writes were lost with a branch. The client may be at either
            // connection, so delete the record and close both.
            let other = old.owning_connection;
            self.append_entry(
                EntryBody::RecoveryRecordChange {
                    private_session_id: private_session_id.clone(),
                    record: None,
                },
                context,
            );
            context.send_message(
                other.node,
                self.slot,
                super::SlotMessage::EvictReplacedConnection {
                    private_session_id,
                    evicted_connection: other,
                },
            );
        }
        Some(SlotResponse::RecoveryRecordLost)
    }

    fn take_over_recovery_record(
        &mut self,
        requester: Requester,
        pid: PrivateSessionId,
        record_owner: RecoveryRecordOwner,
        offset: Option<(Bytes, Position)>,
        context: &mut NodeContext,
    ) -> Option<SlotResponse> {
        let Some(stored) = self.log.recovery_records.get(&pid) else {
            self.reject_after_barrier_commit(
                requester,
                ResponseAfterCommit::RecoveryRecordLost,
                context,
            );
            return None;
        };
        let offset =
            offset.filter(|(text, _)| stored.record.previous_session_offset.as_ref() != Some(text));
        if let Some((_, written)) = offset
            && !self
                .log
                .epoch_chain
                .contains_position(written, self.log.end_seq)
            && context
                .enabled_rules
                .is_enabled(Rule::TakeoverRejectsOutdatedRecord)
        {
            // The record lacks a write by the socket that issued the offset, so the offset does not
            // describe the rooms stored here.
            self.reject_after_barrier_commit(
                requester,
                ResponseAfterCommit::RecoveryRecordLost,
                context,
            );
            return None;
        }
        let (mut record, seq) = (stored.record, stored.last_write_seq);
        if record.owning_connection == record_owner {
            self.respond_on_commit(
                seq,
                requester,
                ResponseAfterCommit::RecoveryRecordTakenOver(Box::new((record, None))),
                context,
            );
            return None;
        }
        if record
            .disconnected_at_ms
            .is_some_and(|gone| self.has_recovery_window_passed(gone, context))
        {
            self.reject_after_barrier_commit(
                requester,
                ResponseAfterCommit::RecoveryRecordLost,
                context,
            );
            return None;
        }
        let old = record.transfer_to(record_owner);
        let taken = ResponseAfterCommit::RecoveryRecordTakenOver(Box::new((
            record.clone(),
            Some((pid.clone(), old)),
        )));
        self.append_recovery_record_change(requester, pid, Some(record), taken, context)
    }

    fn has_recovery_window_passed(&self, released_at_ms: u64, context: &NodeContext) -> bool {
        context.now.wall_clock_ms.saturating_sub(released_at_ms)
            > context.settings.recovery_window_ms
    }

    /// Deletes records whose recovery window has passed, counted from their release or from when
    /// their node was first seen dead.
    pub(super) fn sweep_expired_records(&mut self, context: &mut NodeContext) {
        let now_ms = context.now.monotonic_ms;
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        if now_ms < owner_state.last_record_sweep_at_ms + RECORD_SWEEP_INTERVAL_MS {
            return;
        }
        owner_state.last_record_sweep_at_ms = now_ms;
        let mut gone = std::mem::take(&mut owner_state.dead_since_ms_by_node_boot);
        gone.retain(|(node, boot), _| !context.is_boot_running(*node, *boot));
        let records = &self.log.recovery_records;
        #[cfg(test)]
        records.assert_indexes_match_rows();
        let mut expired: Vec<_> = records
            .disconnects()
            .take_while(|(at_ms, _)| self.has_recovery_window_passed(*at_ms, context))
            .map(|(_, pid)| PrivateSessionId::copy_from_slice(pid))
            .collect();
        for boot @ (node, boot_number) in records.boots_with_clients() {
            if context.is_boot_running(node, boot_number) {
                continue;
            }
            let dead_since_ms = *gone.entry(boot).or_insert(now_ms);
            if now_ms - dead_since_ms > context.settings.recovery_window_ms {
                expired.extend(
                    records
                        .clients_of_boot(boot)
                        .map(PrivateSessionId::copy_from_slice),
                );
            }
        }
        expired.sort_unstable();
        for private_session_id in expired {
            self.append_entry(
                EntryBody::RecoveryRecordChange {
                    private_session_id,
                    record: None,
                },
                context,
            );
        }
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            owner_state.dead_since_ms_by_node_boot = gone;
        }
    }
}
