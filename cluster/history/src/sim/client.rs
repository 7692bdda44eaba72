//! A simulated Socket.IO client. Like the real ones, it remembers only its last offset and trusts
//! the server.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::oracle::Oracle;
use crate::slots::{DeliveryCursor, Position, Room, SlotNo};
use tidings_test_support::sim::SimRng;

/// The offset that a client presents when it reconnects. Without a cursor it is an arbitrary string
/// that the server did not issue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecoveryOffset {
    pub(super) text: Bytes,
    pub(super) cursor: Option<DeliveryCursor>,
    /// Position of the last write of the socket's record when this offset was sent.
    pub(super) record_write_position: Position,
}

impl RecoveryOffset {
    pub(super) fn new(cursor: &DeliveryCursor, written: Position) -> Self {
        Self {
            text: Bytes::from(format!("{written:?} {cursor:?}")),
            cursor: Some(cursor.clone()),
            record_write_position: written,
        }
    }
}

/// A frame sent to the client. Frames arrive in order until the connection breaks.
#[derive(Debug)]
pub(super) enum Frame {
    ConnectReply {
        pid: Bytes,
        recovered_rooms: Option<BTreeMap<Room, Position>>,
        quorum_committed: bool,
    },
    /// Acknowledges a join.
    JoinAck {
        room: Room,
        join_position: Position,
        quorum_committed: bool,
    },
    LeaveAck {
        room: Room,
        quorum_committed: bool,
    },
    Event {
        room: Room,
        slot: SlotNo,
        /// Position at which the client joined the room, which identifies the membership.
        join_position: Position,
        position: Position,
        offset: RecoveryOffset,
    },
}

/// For each room, the position at which the client joined and the last position that it has
/// processed.
type ProcessedPositions = BTreeMap<Room, (Position, Position)>;

#[derive(Default)]
pub(super) struct Client {
    pub(super) pid: Option<Bytes>,
    /// The last offset received. Survives a change of pid.
    pub(super) last_received_offset: Option<RecoveryOffset>,
    /// Frames that were sent and are not processed yet.
    pub(super) inbox: VecDeque<Frame>,
    /// Host, boot and connection number of the current connection.
    pub(super) connection: Option<(usize, u64, u64)>,
    /// Rooms that the server confirmed, each with its join position.
    pub(super) rooms: BTreeMap<Room, Position>,
    /// Number of unacknowledged joins and leaves.
    pub(super) pending_room_change_count: usize,
    /// Whether the server may legitimately restore different rooms, because a change was
    /// unacknowledged or not quorum-committed.
    pub(super) may_restore_other_rooms: bool,
    pub(super) is_connected: bool,
    /// Whether the connection lost its record although the client had not reconnected elsewhere.
    pub(super) has_lost_recovery_record: bool,
    /// Whether the client received its offset after all confirmed room changes, so that the offset
    /// refers to the record write that stored them.
    offset_reflects_room_changes: bool,
    /// Memberships that the client has left. A minority partition or a lost change may restore
    /// them, in which case their events are not checked.
    pub(super) left_rooms: BTreeSet<(Room, Position)>,
    processed_positions: ProcessedPositions,
    /// Each offset since the last reconnect, with what had been processed at that point.
    offset_checkpoints: Vec<(Option<RecoveryOffset>, ProcessedPositions)>,
}

impl Client {
    /// Processes the next frame. Returns false if the inbox is empty.
    pub(super) fn process_next_frame(&mut self, oracles: &[Oracle]) -> Result<bool, String> {
        let Some(frame) = self.inbox.pop_front() else {
            return Ok(false);
        };
        match frame {
            Frame::ConnectReply {
                pid,
                recovered_rooms,
                quorum_committed,
            } => {
                self.on_connect(pid, recovered_rooms, quorum_committed)?;
                self.may_restore_other_rooms = !quorum_committed;
            }
            Frame::JoinAck {
                room,
                join_position,
                quorum_committed,
            } => {
                self.rooms.insert(room, join_position);
                self.on_rooms_changed(quorum_committed);
            }
            Frame::LeaveAck {
                room,
                quorum_committed,
            } => {
                self.rooms.remove(&room);
                self.on_rooms_changed(quorum_committed);
            }
            Frame::Event {
                room,
                slot,
                join_position,
                position,
                offset,
            } => {
                let oracle = &oracles[usize::from(slot)];
                self.on_event(&room, join_position, position, oracle)?;
                self.last_received_offset = Some(offset);
                self.offset_reflects_room_changes = self.pending_room_change_count == 0;
                self.offset_checkpoints.push((
                    self.last_received_offset.clone(),
                    self.processed_positions.clone(),
                ));
            }
        }
        Ok(true)
    }

    fn on_rooms_changed(&mut self, quorum_committed: bool) {
        self.offset_reflects_room_changes = false;
        self.pending_room_change_count -= 1;
        if !quorum_committed {
            self.may_restore_other_rooms = true;
        } else if self.pending_room_change_count == 0 {
            self.may_restore_other_rooms = false;
        }
    }

    fn on_connect(
        &mut self,
        pid: Bytes,
        recovered: Option<BTreeMap<Room, Position>>,
        quorum_committed: bool,
    ) -> Result<(), String> {
        self.is_connected = true;
        let is_forked = std::mem::take(&mut self.has_lost_recovery_record);
        let offset_matches_rooms = std::mem::take(&mut self.offset_reflects_room_changes);
        let Some(rooms) = recovered else {
            self.pid = Some(pid);
            self.rooms.clear();
            self.processed_positions.clear();
            self.left_rooms.clear();
            self.offset_checkpoints =
                vec![(self.last_received_offset.clone(), ProcessedPositions::new())];
            return Ok(());
        };
        if self.pid.as_ref() != Some(&pid) {
            return Err("recovery changed the pid".into());
        }
        // A side without a quorum may lack changes of the other side. The client finds out when the
        // partition heals.
        if quorum_committed && !self.may_restore_other_rooms && self.rooms != rooms {
            return Err(format!(
                "10: {pid:?} is in {:?}, but recovery restored {rooms:?}",
                self.rooms
            ));
        }
        if quorum_committed && is_forked && self.rooms != rooms {
            return Err(format!(
                "6: {pid:?} was in {:?}, but recovery restored {rooms:?}",
                self.rooms
            ));
        }
        if quorum_committed && offset_matches_rooms && self.rooms != rooms {
            return Err(format!(
                "6: the offset of {pid:?} covers {:?}, but recovery restored {rooms:?}",
                self.rooms
            ));
        }
        self.rooms = rooms;
        Ok(())
    }

    fn on_event(
        &mut self,
        room: &Room,
        start: Position,
        position: Position,
        oracle: &Oracle,
    ) -> Result<(), String> {
        let pid = &self.pid;
        if !oracle.is_committed(position) {
            return Err(format!(
                "4: {pid:?} received uncommitted position {position:?}"
            ));
        }
        let after = self.received_up_to(room, start);
        if self.left_rooms.contains(&(room.clone(), start)) {
            return Ok(());
        }
        if position <= after {
            return Err(format!(
                "5: {pid:?} received {position:?} of {room:?} out of order, after {after:?}"
            ));
        }
        let Some(expected) = oracle.events_between(room, after, position) else {
            return Err(format!(
                "5: {pid:?} in {room:?}: {after:?} is not on the branch of {position:?}"
            ));
        };
        if expected != [position] {
            return Err(format!(
                "5: {pid:?} in {room:?} after {after:?}: received {position:?}, expected \
                 {expected:?}"
            ));
        }
        self.processed_positions
            .insert(room.clone(), (start, position));
        Ok(())
    }

    /// Returns the position up to which the client has all events of a room.
    pub(super) fn received_up_to(&self, room: &Room, start: Position) -> Position {
        match self.processed_positions.get(room) {
            Some((known, seen)) if *known == start => start.max(*seen),
            _ => start,
        }
    }

    /// Receives an event that consists only of its name, just before the connection closes. The
    /// client takes the name as its offset, and no failing handler can leave an earlier one in
    /// place.
    pub(super) fn receive_invalid_offset(&mut self, text: Bytes) {
        self.last_received_offset = Some(RecoveryOffset {
            text,
            cursor: None,
            record_write_position: Position::default(),
        });
        self.offset_checkpoints = vec![(
            self.last_received_offset.clone(),
            self.processed_positions.clone(),
        )];
        self.offset_reflects_room_changes = false;
    }

    /// Breaks the connection and drops the frames in flight.
    pub(super) fn disconnect(&mut self) {
        self.inbox.clear();
        self.connection = None;
        self.is_connected = false;
        self.may_restore_other_rooms |= self.pending_room_change_count > 0;
        self.offset_reflects_room_changes &= self.pending_room_change_count == 0;
        self.pending_room_change_count = 0;
    }

    /// Returns the offset to reconnect with. Sometimes it is that of an earlier event, as if a
    /// handler had thrown, but never earlier than the offset of the previous reconnect.
    pub(super) fn choose_reconnect_offset(&mut self, rng: &mut SimRng) -> Option<RecoveryOffset> {
        if !self.offset_checkpoints.is_empty() && rng.true_with_percent_chance(10) {
            let at = rng.next_below(self.offset_checkpoints.len() as u64) as usize;
            (self.last_received_offset, self.processed_positions) =
                self.offset_checkpoints[at].clone();
            self.offset_reflects_room_changes = false;
        }
        if rng.true_with_percent_chance(2) {
            // An unrelated event ended in a string, which the client mistook for an offset.
            self.offset_reflects_room_changes = false;
            self.last_received_offset = Some(RecoveryOffset {
                text: Bytes::from(format!("broken{}", rng.next())),
                cursor: None,
                record_write_position: Position::default(),
            });
        }
        self.offset_checkpoints = vec![(
            self.last_received_offset.clone(),
            self.processed_positions.clone(),
        )];
        self.last_received_offset.clone()
    }
}
