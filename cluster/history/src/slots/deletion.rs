//! Rules *delete* and *tombstone*: deletes a room's events from every copy of its log.
//!
//! The owner only decides what is deleted. The daemon takes that decision to all nodes, because a
//! former replica keeps its copy and receives no more entries.

use std::collections::{BTreeMap, BTreeSet};

use super::commit_waiters::{Requester, ResponseAfterCommit};
use super::context::NodeContext;
use super::log::SlotLog;
use super::replica::{ReplicaRole, SlotReplica};
use super::rows::EntryRow;
use super::{LogWrite, Position, Room, SlotNo, SlotProtocol, SlotResponse};

/// Interval at which expired deletions are forgotten.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// Time by which a deletion outlasts the retention of its events.
const EXPIRY_MARGIN_MS: u64 = 24 * 60 * 60 * 1000;

/// Selects the deleted events of a room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// End of the deleted range, in a quorum-committed epoch.
    pub up_to: Position,
    /// Unix milliseconds after which none of the events was appended. Spares a later history that
    /// uses the same sequence numbers.
    pub cutoff_ms: u64,
    /// Whether all events are meant, including those of dropped branches.
    pub is_whole_room: bool,
    /// Unix milliseconds by which every copy has been trimmed for its age.
    pub expires_ms: u64,
}

/// The deletions that a node knows in one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Deletions {
    by_room: BTreeMap<Room, Vec<Deletion>>,
    /// Rooms of which the log may have deleted events.
    unchecked_rooms: BTreeSet<Room>,
    next_sweep_at_ms: u64,
}

impl Deletion {
    /// Returns the sequence number of the last deleted event that `log` still has.
    fn last_seq_in(&self, log: &SlotLog, room: &Room) -> Option<u64> {
        let is_on_branch = log.epoch_chain.contains_position(self.up_to, log.end_seq);
        let is_off_branch = !is_on_branch && !log.epoch_chain.may_have_dropped(self.up_to.epoch);
        let end = if is_off_branch && self.is_whole_room {
            log.end_seq
        } else {
            self.up_to.seq
        };
        log.read_room(room, 0, end)
            .filter(|(_, row)| is_on_branch || row.appended_at_ms() <= self.cutoff_ms)
            .map(|(seq, _)| seq)
            .last()
    }

    fn includes(&self, other: &Self) -> bool {
        self.up_to.epoch == other.up_to.epoch
            && self.up_to.seq >= other.up_to.seq
            && self.cutoff_ms >= other.cutoff_ms
            && self.expires_ms >= other.expires_ms
            && (self.is_whole_room || !other.is_whole_room)
    }
}

impl Deletions {
    /// Notes that the log has taken entries of any room from another node.
    pub(super) fn recheck_all(&mut self) {
        self.unchecked_rooms.extend(self.by_room.keys().cloned());
    }

    /// Notes a replicated entry, which may have been on its way since before a deletion.
    pub(super) fn recheck_entry(&mut self, entry: &EntryRow) {
        if let Some(event) = entry.event()
            && let Some((room, _)) = self.by_room.get_key_value(event.room)
        {
            self.unchecked_rooms.insert(room.clone());
        }
    }

    pub(super) fn sweep(&mut self, context: &NodeContext) {
        if context.now.monotonic_ms >= self.next_sweep_at_ms {
            self.next_sweep_at_ms = context.now.monotonic_ms + SWEEP_INTERVAL_MS;
            self.by_room.retain(|_, deletions| {
                deletions.retain(|it| it.expires_ms > context.now.wall_clock_ms);
                !deletions.is_empty()
            });
        }
    }
}

impl SlotProtocol {
    /// Deletes events from this node's copy, and from whatever it copies later.
    pub(crate) fn apply_deletion(&mut self, slot: SlotNo, room: Room, deletion: Deletion) {
        let Some(replica) = self.replicas.get_mut(usize::from(slot)) else {
            return;
        };
        let known = replica.deletions.by_room.entry(room.clone()).or_default();
        if known.iter().any(|it| it.includes(&deletion)) {
            return;
        }
        known.retain(|it| !deletion.includes(it));
        known.reserve_exact(1);
        known.push(deletion);
        // Events that were trimmed earlier may still be in the files.
        let mut writes = Vec::new();
        replica.log.erase_trimmed_payloads(&room, &mut writes);
        replica.deletions.unchecked_rooms.insert(room);
        replica.trim_deleted_events(&mut writes);
        self.node_context.store_log_writes(slot, writes, None);
    }
}

impl SlotReplica {
    /// Responds with a deletion once a barrier has proved that this node still owns the slot.
    pub(super) fn plan_deletion(
        &mut self,
        requester: Requester,
        room: &Room,
        up_to: Option<Position>,
        context: &mut NodeContext,
    ) {
        if up_to.is_some_and(|it| self.needs_backfill_to_verify(it)) {
            let response = SlotResponse::NotOwner;
            return context.send_response(
                requester.node,
                self.slot,
                requester.request_id,
                response,
            );
        }
        if up_to.is_some_and(|it| !self.log.contains_position(it, self.log.end_seq)) {
            let response = ResponseAfterCommit::HistoryUnavailable;
            return self.reject_after_barrier_commit(requester, response, context);
        }
        let barrier_seq = self.append_no_op(context);
        let seq = up_to.map_or(barrier_seq, |it| it.seq);
        // The clock of an earlier owner may have been ahead.
        let cutoff_ms = self
            .log
            .entries
            .range(0, seq)
            .filter(|(_, row)| row.event().is_some_and(|it| it.room == &room[..]))
            .map(|(_, row)| row.appended_at_ms())
            .fold(context.now.wall_clock_ms, u64::max);
        let retention_ms = context.settings.room_limits.limits_for(room).retention_ms;
        let deletion = Deletion {
            up_to: Position {
                epoch: self.owned_epoch().unwrap_or_default(),
                seq,
            },
            cutoff_ms,
            is_whole_room: up_to.is_none(),
            expires_ms: (cutoff_ms + EXPIRY_MARGIN_MS)
                .saturating_add(retention_ms)
                .min(super::ids::MAX_SEQ),
        };
        let response = ResponseAfterCommit::DeletionPlanned(Box::new(deletion));
        self.respond_on_commit(barrier_seq, requester, response, context);
    }

    /// Trims the deleted events of the unchecked rooms. A watermark rises only to the last such
    /// event, so a client that has received them all still recovers.
    pub(super) fn trim_deleted_events(&mut self, writes: &mut Vec<LogWrite>) {
        let max_seq = match &self.role {
            ReplicaRole::Owner(owner_state) => owner_state.commit_seq,
            _ => u64::MAX,
        };
        let Deletions {
            by_room,
            unchecked_rooms,
            ..
        } = &mut self.deletions;
        unchecked_rooms.retain(|room| {
            let deletions = by_room.get(room).into_iter().flatten();
            let Some(seq) = deletions
                .filter_map(|it| it.last_seq_in(&self.log, room))
                .max()
            else {
                return false;
            };
            let event_count = self.log.readable_event_count();
            self.log.trim_room(room, seq.min(max_seq), writes);
            if self.log.readable_event_count() < event_count {
                self.log.erase_trimmed_payloads(room, writes);
            }
            seq > max_seq
        });
    }
}
