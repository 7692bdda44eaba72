//! Changes to recovery records, and the checks on which connection may make them.
//!
//! The record table reflects the end of the log. Every change is a log entry and is acknowledged
//! when that entry commits; a retried request waits for the same commit.

use bytes::Bytes;

use super::context::Context;
use super::entry::{MAX_EVENT_BYTES, MAX_NAME_BYTES};
use super::owner::{PendingOutcome, Requester};
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{EntryBody, Pid, Position, RecordOwner, RecoveryRecord, SlotRequest, SlotResponse};

/// Interval at which expired records are deleted.
const SWEEP_INTERVAL_MS: u64 = 1000;

/// Returns whether a change is within the store's size limits. An oversized row would fail its
/// whole batch.
fn is_storable(request: &SlotRequest) -> bool {
    match request {
        SlotRequest::PutRecord { pid, record, .. } => {
            let stale = record.stale_offset.as_ref().map_or(0, |stale| stale.len());
            // Allow for each room's slot and position.
            let rooms: usize = record.rooms.keys().map(|room| room.len() + 64).sum();
            pid.len() <= MAX_NAME_BYTES && record.data.len() + stale + rooms <= MAX_EVENT_BYTES
        }
        SlotRequest::TakeOverRecord { pid, .. }
        | SlotRequest::ReleaseRecord { pid, .. }
        | SlotRequest::DeleteRecord { pid, .. } => pid.len() <= MAX_NAME_BYTES,
        SlotRequest::Emit { .. }
        | SlotRequest::ReadMissed { .. }
        | SlotRequest::ReadRoom { .. } => true,
    }
}

impl SlotReplica {
    /// Applies a record request. Returns a response only if the request is rejected immediately.
    pub(super) fn change_record(
        &mut self,
        requester: Requester,
        request: SlotRequest,
        context: &mut Context,
    ) -> Option<SlotResponse> {
        if !is_storable(&request) {
            return Some(SlotResponse::Invalid);
        }
        match request {
            SlotRequest::PutRecord {
                pid,
                record,
                taken_at,
                last_write,
            } => self.put_record(requester, pid, record, taken_at, last_write, context),
            SlotRequest::TakeOverRecord {
                pid,
                record_owner,
                offset,
            } => self.take_over_record(requester, pid, record_owner, offset, context),
            SlotRequest::ReleaseRecord { pid, record_owner } => {
                let (mut record, _) = match self.record_owned_by(&pid, record_owner) {
                    Some(found) => found,
                    None => return Some(SlotResponse::RecordLost),
                };
                record.released_at_ms = Some(context.now.wall_ms);
                self.append_record(
                    requester,
                    pid,
                    Some(record),
                    PendingOutcome::Committed,
                    context,
                )
            }
            SlotRequest::DeleteRecord { pid, record_owner } => {
                if self.record_owned_by(&pid, record_owner).is_none() {
                    return Some(SlotResponse::RecordLost);
                }
                self.append_record(requester, pid, None, PendingOutcome::Committed, context)
            }
            SlotRequest::Emit { .. }
            | SlotRequest::ReadMissed { .. }
            | SlotRequest::ReadRoom { .. } => None,
        }
    }

    /// Returns a record and the sequence number of its last write, if the given connection owns it.
    fn record_owned_by(
        &self,
        pid: &Pid,
        record_owner: RecordOwner,
    ) -> Option<(RecoveryRecord, u64)> {
        let stored = self.log.records.get(pid)?;
        (stored.record.record_owner == record_owner).then(|| (stored.record.clone(), stored.seq))
    }

    fn append_record(
        &mut self,
        requester: Requester,
        pid: Pid,
        record: Option<RecoveryRecord>,
        outcome: PendingOutcome,
        context: &mut Context,
    ) -> Option<SlotResponse> {
        let seq = self.append(EntryBody::Record { pid, record }, context);
        self.respond_on_commit(seq, requester, outcome, context);
        None
    }

    fn put_record(
        &mut self,
        requester: Requester,
        pid: Pid,
        record: RecoveryRecord,
        taken_at: Option<Position>,
        last_write: Option<Position>,
        context: &mut Context,
    ) -> Option<SlotResponse> {
        let Some(stored) = self.log.records.get(&pid) else {
            // The record was deleted or lost with a branch. Only a first write may create it.
            if last_write.is_some() {
                self.deny_after_barrier(requester, PendingOutcome::RecordLost, context);
                return None;
            }
            return self.append_record(
                requester,
                pid,
                Some(record),
                PendingOutcome::Committed,
                context,
            );
        };
        let (old, seq) = (&stored.record, stored.seq);
        let is_on_branch = |position| self.log.chain.contains_position(position, self.log.end_seq);
        let detects_fork = context.rules.is_enabled(Rule::DetectRecordFork);
        // The connection may have taken the record over on a different branch. Its last write came
        // after the takeover, so if that write is on this branch, the takeover is too, even if its
        // epoch has dropped out of the chain.
        let is_taken_here = taken_at.is_none_or(is_on_branch)
            || last_write.is_some_and(is_on_branch)
            || !detects_fork;
        let is_own = old.record_owner == record.record_owner && is_taken_here;
        if is_own || !context.rules.is_enabled(Rule::RejectFormerRecordOwner) {
            let renews = old.version == record.version && record.is_renewal_of(old);
            if old.version >= record.version && !renews {
                // Delayed takeovers can raise the version without including this change.
                if detects_fork && !old.rooms.keys().eq(record.rooms.keys()) {
                    return Some(SlotResponse::RecordLost);
                }
                self.respond_on_commit(seq, requester, PendingOutcome::Committed, context);
                return None;
            }
            return self.append_record(
                requester,
                pid,
                Some(record),
                PendingOutcome::Committed,
                context,
            );
        }
        // If this connection's last write is on this branch, another connection took the record
        // over from it.
        let is_known = is_taken_here && last_write.is_none_or(is_on_branch);
        if !is_known && detects_fork {
            // This connection's writes were lost with a branch. The client may be at either
            // connection, so delete the record and close both.
            let other = old.record_owner;
            self.append(
                EntryBody::Record {
                    pid: pid.clone(),
                    record: None,
                },
                context,
            );
            context.send(
                other.node,
                self.slot,
                super::SlotMessage::EvictRecordOwner {
                    pid,
                    record_owner: other,
                },
            );
        }
        Some(SlotResponse::RecordLost)
    }

    fn take_over_record(
        &mut self,
        requester: Requester,
        pid: Pid,
        record_owner: RecordOwner,
        offset: Option<(Bytes, Position)>,
        context: &mut Context,
    ) -> Option<SlotResponse> {
        let Some(stored) = self.log.records.get(&pid) else {
            self.deny_after_barrier(requester, PendingOutcome::RecordLost, context);
            return None;
        };
        let offset = offset.filter(|(text, _)| stored.record.stale_offset.as_ref() != Some(text));
        if let Some((_, written)) = offset
            && !self.log.chain.contains_position(written, self.log.end_seq)
            && context.rules.is_enabled(Rule::RecordCoversOffset)
        {
            // The record lacks a write by the socket that issued the offset, so the offset does not
            // describe the rooms stored here.
            self.deny_after_barrier(requester, PendingOutcome::RecordLost, context);
            return None;
        }
        let (mut record, seq) = (stored.record.clone(), stored.seq);
        if record.record_owner == record_owner {
            self.respond_on_commit(
                seq,
                requester,
                PendingOutcome::RecordTaken(record, None),
                context,
            );
            return None;
        }
        if record
            .released_at_ms
            .is_some_and(|gone| self.is_expired(gone, context))
        {
            self.deny_after_barrier(requester, PendingOutcome::RecordLost, context);
            return None;
        }
        let old = record.transfer_to(record_owner);
        let taken = PendingOutcome::RecordTaken(record.clone(), Some((pid.clone(), old)));
        self.append_record(requester, pid, Some(record), taken, context)
    }

    fn is_expired(&self, released_at_ms: u64, context: &Context) -> bool {
        context.now.wall_ms.saturating_sub(released_at_ms) > context.settings.recovery_window_ms
    }

    /// Deletes records whose recovery window has passed, counted from their release or from when
    /// their node was first seen dead.
    pub(super) fn sweep_expired_records(&mut self, context: &mut Context) {
        let now_ms = context.now.monotonic_ms;
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        if now_ms < owner_state.swept_at_ms + SWEEP_INTERVAL_MS {
            return;
        }
        owner_state.swept_at_ms = now_ms;
        let mut gone = std::mem::take(&mut owner_state.dead_boots_since_ms);
        gone.retain(|(node, boot), _| !context.is_boot_alive(*node, *boot));
        let mut expired = Vec::new();
        for (pid, stored) in &self.log.records {
            let record_owner = stored.record.record_owner;
            let is_expired = match stored.record.released_at_ms {
                Some(released_at_ms) => self.is_expired(released_at_ms, context),
                None if context.is_boot_alive(record_owner.node, record_owner.boot) => false,
                None => {
                    let since = *gone
                        .entry((record_owner.node, record_owner.boot))
                        .or_insert(now_ms);
                    now_ms - since > context.settings.recovery_window_ms
                }
            };
            if is_expired {
                expired.push(pid.clone());
            }
        }
        for pid in expired {
            self.append(EntryBody::Record { pid, record: None }, context);
        }
        if let Role::Owner(owner_state) = &mut self.role {
            owner_state.dead_boots_since_ms = gone;
        }
    }
}
