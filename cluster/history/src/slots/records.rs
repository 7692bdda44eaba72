//! Records of connections: who may change them.
//!
//! The table is what the end of the log says. Every change is an entry, and is answered when that
//! is committed; so is a request that was made before and is repeated.

use bytes::Bytes;

use super::context::Context;
use super::entry::{MAX_EVENT_BYTES, MAX_NAME_BYTES};
use super::owner::{PendingOutcome, Requester};
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{EntryBody, Pid, Position, RecordOwner, RecoveryRecord, SlotRequest, SlotResponse};

/// How often records are looked through.
const SWEEP_INTERVAL_MS: u64 = 1000;

/// Whether the store takes what a change would write: if not, it would refuse all that comes with it.
fn is_storable(request: &SlotRequest) -> bool {
    match request {
        SlotRequest::PutRecord { pid, record, .. } => {
            let stale = record.stale_offset.as_ref().map_or(0, |stale| stale.len());
            // A room's place takes some bytes, too.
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
    /// Makes the change, or says at once why not.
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

    /// A record that a home holds.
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
            // One that was deleted, or lost with a branch: only a new one can begin.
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
        // The home may have taken it over on two branches, of which this is the other.
        // What it wrote last was written after that: if one is here, so is the other, though nobody
        // remembers its epoch.
        let is_taken_here = taken_at.is_none_or(is_on_branch)
            || last_write.is_some_and(is_on_branch)
            || !detects_fork;
        let is_own = old.record_owner == record.record_owner && is_taken_here;
        if is_own || !context.rules.is_enabled(Rule::RejectFormerRecordOwner) {
            let renews = old.version == record.version && record.is_renewal_of(old);
            if old.version >= record.version && !renews {
                // Late takes of this home and another raise the count without this change.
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
        // If what this home wrote last is on this branch, another took the record over from it.
        let is_known = is_taken_here && last_write.is_none_or(is_on_branch);
        if !is_known && detects_fork {
            // What this home did was lost with a branch, and the client may be at either: it must
            // be told.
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
            // This record lacks what the socket that sent the offset had written: its offset says
            // nothing about the rooms that are known here.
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

    /// Deletes records whose window is over: since they were left, or since their home was seen
    /// to be gone.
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
