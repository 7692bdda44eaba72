//! Serves chunked reads on the slot's owner.

use std::sync::Arc;

use super::chunk::ChunkBudget;
use super::commit_waiters::{Requester, ResponseAfterCommit};
use super::context::NodeContext;
use super::log::PositionError;
use super::replica::{ReplicaRole, SlotReplica};
use super::rules::Rule;
use super::{Entry, Position, Room, SlotRequest, SlotResponse};

impl SlotReplica {
    /// Responds to a read with its entries, or with their size if that exceeds `max_bytes`.
    pub(super) fn on_read(
        &mut self,
        requester: Requester,
        request: SlotRequest,
        max_bytes: Option<u32>,
        context: &mut NodeContext,
    ) {
        let mut response = match request {
            SlotRequest::ReadMissedEntries {
                room_start_positions,
                required_positions,
                up_to,
            } => {
                self.read_missed_entries(&room_start_positions, &required_positions, up_to, context)
            }
            SlotRequest::ReadRoomHistory {
                room,
                after_position,
                limit,
            } => self.read_room(&room, after_position, limit, context),
            _ => SlotResponse::InvalidRequest,
        };
        if response == SlotResponse::InvalidRequest {
            let outcome = ResponseAfterCommit::HistoryUnavailable;
            return self.reject_after_barrier_commit(requester, outcome, context);
        }
        if let (SlotResponse::NotOwner, ReplicaRole::Owner(_), Some(backfill)) =
            (&response, &self.role, &mut self.backfill)
        {
            backfill.is_awaited = true;
        }
        let bytes = response.read_bytes().unwrap_or(0) as u32;
        if max_bytes.is_some_and(|max| bytes > max) {
            response = SlotResponse::ReadTooLarge { bytes };
        }
        context.send_response(requester.node, self.slot, requester.request_id, response);
    }

    /// Reads the committed entries of several rooms, each after its own position and all up to
    /// `up_to`. Also returns stubs of earlier multi-room copies; see `log/multi_room.rs`.
    pub(super) fn read_missed_entries(
        &self,
        rooms: &[(Room, Position)],
        required: &[Position],
        up_to: Option<Position>,
        context: &NodeContext,
    ) -> SlotResponse {
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return SlotResponse::NotOwner;
        };
        let epoch = owner_state.epoch;
        let commit = Position {
            epoch,
            seq: owner_state.commit_seq,
        };
        let up_to = up_to
            .filter(|_| {
                context
                    .enabled_rules
                    .is_enabled(Rule::ReadOnlyUpToFeedPosition)
            })
            .unwrap_or(commit);
        if up_to.epoch > epoch {
            // The reader's feed comes from a later owner.
            return SlotResponse::NotOwner;
        }
        let mut all = rooms.iter().map(|(_, after)| after).chain(required);
        if all.any(|position| self.is_undecided(*position)) || self.is_undecided(up_to) {
            return SlotResponse::NotOwner;
        }
        let is_on_branch = |position: &Position| {
            self.log
                .contains_position(*position, owner_state.commit_seq)
        };
        if !(is_on_branch(&up_to) && required.iter().all(is_on_branch))
            && context
                .enabled_rules
                .is_enabled(Rule::ReadPositionMustBeInOwnerLog)
        {
            return SlotResponse::InvalidRequest;
        }
        for (room, after) in rooms {
            match self.check_readable_from(room, *after, owner_state.commit_seq, context) {
                Ok(()) => {}
                Err(PositionError::NotBackfilled) if self.backfill.is_some() => {
                    return SlotResponse::NotOwner;
                }
                Err(_) => return SlotResponse::InvalidRequest,
            }
        }
        let wall_ms = context.now.wall_clock_ms;
        let has_gap =
            |(room, after): &(Room, Position)| self.log.has_gap(room, *after, up_to.seq, wall_ms);
        if rooms.iter().any(has_gap) && context.enabled_rules.is_enabled(Rule::GapFailsRecovery) {
            return SlotResponse::InvalidRequest;
        }
        let budget = ChunkBudget::new(&context.settings);
        // A client was sent nothing before its lowest position.
        let after_seq = required.iter().map(|it| it.seq).min().unwrap_or(u64::MAX);
        let mut entries = self.log.multi_room_events_up_to(rooms, after_seq, budget);
        let rooms = rooms.iter().map(|(room, after)| (room, after.seq));
        let (missed, read_up_to) = self.read_entries_within_budget(rooms, up_to, budget);
        entries.extend(missed);
        entries.sort_by_key(|entry| entry.position.seq);
        SlotResponse::Entries {
            entries,
            read_up_to,
        }
    }

    /// Reads one page of a room's committed entries, without proving that none is missing.
    pub(super) fn read_room(
        &self,
        room: &Room,
        after: Option<Position>,
        limit: u32,
        context: &NodeContext,
    ) -> SlotResponse {
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return SlotResponse::NotOwner;
        };
        let commit = Position {
            epoch: owner_state.epoch,
            seq: owner_state.commit_seq,
        };
        if after.is_some_and(|after| self.is_undecided(after)) {
            return SlotResponse::NotOwner;
        }
        let wall_ms = context.now.wall_clock_ms;
        let after = match after.map(|after| {
            (
                after,
                self.log
                    .check_readable_from(room, after, commit.seq, wall_ms),
            )
        }) {
            None if self.backfill.is_some() && self.log.complete_above_seq > 0 => {
                return SlotResponse::NotOwner;
            }
            None => 0,
            Some((after, Ok(()))) => after.seq,
            Some((_, Err(PositionError::NotBackfilled))) if self.backfill.is_some() => {
                return SlotResponse::NotOwner;
            }
            // A room is trimmed from its start, so it still has what follows one of its events.
            Some((after, Err(PositionError::NotBackfilled)))
                if self.log.has_event_up_to(room, after.seq) =>
            {
                after.seq
            }
            Some(_) => return SlotResponse::InvalidRequest,
        };
        let budget = ChunkBudget::with_max_items(&context.settings, limit as usize);
        let (entries, read_up_to) =
            self.read_entries_within_budget([(room, after)].into_iter(), commit, budget);
        SlotResponse::Entries {
            entries,
            read_up_to,
        }
    }

    /// Returns whether a reader must retry, because this node cannot judge a position yet.
    fn is_undecided(&self, position: Position) -> bool {
        self.is_awaiting_follower_ack(position) || self.needs_backfill_to_verify(position)
    }

    /// Returns whether a position is appended but not committed here. The follower may have issued
    /// it already, and its acknowledgement is about to arrive.
    fn is_awaiting_follower_ack(&self, position: Position) -> bool {
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return false;
        };
        position.epoch == owner_state.epoch
            && position.seq > owner_state.commit_seq
            && position.seq <= self.log.end_seq
    }

    /// Reads the first entries that fit in the budget, after each room's sequence number and up to
    /// `up_to`. Also returns the position up to which the result is complete.
    pub(super) fn read_entries_within_budget<'a>(
        &self,
        rooms: impl Iterator<Item = (&'a Room, u64)>,
        up_to: Position,
        mut budget: ChunkBudget,
    ) -> (Vec<Arc<Entry>>, Position) {
        let mut found = Vec::new();
        for (room, after) in rooms {
            // Take what would fit from this room alone, plus one entry to detect truncation.
            let mut of_room = budget;
            let entries = self.log.read_room(room, after, up_to.seq);
            for (seq, row) in entries.filter(|(_, row)| !row.is_gap_marker()) {
                found.push((seq, row));
                if !of_room.try_add_item(row.len()) {
                    break;
                }
            }
        }
        found.sort_by_key(|(seq, _)| *seq);
        let entries: Vec<_> = found
            .iter()
            .map(|(seq, row)| row.to_entry(*seq))
            .take_while(|entry| budget.try_add_item(entry.encoded_len()))
            .collect();
        let last = entries.last().filter(|_| entries.len() < found.len());
        let up_to = last.map_or(up_to, |entry| entry.position);
        (entries, up_to)
    }

    pub(super) fn check_readable_from(
        &self,
        room: &Room,
        position: Position,
        commit: u64,
        context: &NodeContext,
    ) -> Result<(), PositionError> {
        let wall_ms = context.now.wall_clock_ms;
        let rule = match self
            .log
            .check_readable_from(room, position, commit, wall_ms)
        {
            Ok(()) => return Ok(()),
            Err(PositionError::OnDivergedBranch) => Rule::ReadPositionMustBeInOwnerLog,
            Err(PositionError::Trimmed) => Rule::RejectTrimmedReadPosition,
            Err(PositionError::NotBackfilled) => Rule::RejectReadBeforeCompleteLog,
        };
        if context.enabled_rules.is_enabled(rule) {
            self.log
                .check_readable_from(room, position, commit, wall_ms)
        } else {
            Ok(())
        }
    }
}
