//! A simulated Socket.IO client. Like the real ones, it remembers only its last offset and trusts
//! the server.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::oracle::Oracle;
use crate::slots::{Cursor, Position, Room, SlotNo};
use tidings_test_support::sim::SimRng;

/// The offset that a client presents when it reconnects. Without a cursor it is an arbitrary string
/// that the server did not issue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Offset {
    pub(super) text: Bytes,
    pub(super) cursor: Option<Cursor>,
    /// Position of the last write of the socket's record when this offset was sent.
    pub(super) record_position: Position,
}

impl Offset {
    pub(super) fn new(cursor: &Cursor, written: Position) -> Self {
        Self {
            text: Bytes::from(format!("{written:?} {cursor:?}")),
            cursor: Some(cursor.clone()),
            record_position: written,
        }
    }
}

/// A frame sent to the client. Frames arrive in order until the connection breaks.
#[derive(Debug)]
pub(super) enum Frame {
    Connect {
        pid: Bytes,
        recovered: Option<BTreeMap<Room, Position>>,
        quorum_committed: bool,
    },
    /// Acknowledges a join.
    Joined {
        room: Room,
        start: Position,
        quorum_committed: bool,
    },
    Left {
        room: Room,
        quorum_committed: bool,
    },
    Event {
        room: Room,
        slot: SlotNo,
        /// Position at which the client joined the room, which identifies the membership.
        start: Position,
        position: Position,
        offset: Offset,
    },
}

/// For each room, the position at which the client joined and the last position that it has
/// processed.
type ProcessedPositions = BTreeMap<Room, (Position, Position)>;

#[derive(Default)]
pub(super) struct Client {
    pub(super) pid: Option<Bytes>,
    /// The last offset received. Survives a change of pid.
    pub(super) offset: Option<Offset>,
    /// Frames that were sent and are not processed yet.
    pub(super) inbox: VecDeque<Frame>,
    /// Host, boot and connection number of the current connection.
    pub(super) connection: Option<(usize, u64, u64)>,
    /// Rooms that the server confirmed, each with its join position.
    pub(super) rooms: BTreeMap<Room, Position>,
    /// Number of unacknowledged joins and leaves.
    pub(super) pending_requests: usize,
    /// Whether the server may legitimately restore different rooms, because a change was
    /// unacknowledged or not quorum-committed.
    pub(super) rooms_uncertain: bool,
    pub(super) is_connected: bool,
    /// Whether the connection lost its record although the client had not reconnected elsewhere.
    pub(super) is_forked: bool,
    /// Whether the offset was received after all confirmed room changes, and so names the write
    /// that recorded them.
    offset_matches_rooms: bool,
    /// Memberships that the client has left. A minority partition or a lost change may restore
    /// them, in which case their events are not checked.
    pub(super) left_rooms: BTreeSet<(Room, Position)>,
    processed: ProcessedPositions,
    /// Each offset since the last reconnect, with what had been processed at that point.
    checkpoints: Vec<(Option<Offset>, ProcessedPositions)>,
}

impl Client {
    /// Processes the next frame. Returns false if the inbox is empty.
    pub(super) fn process_next_frame(&mut self, oracles: &[Oracle]) -> Result<bool, String> {
        let Some(frame) = self.inbox.pop_front() else {
            return Ok(false);
        };
        match frame {
            Frame::Connect {
                pid,
                recovered,
                quorum_committed,
            } => {
                self.on_connect(pid, recovered, quorum_committed)?;
                self.rooms_uncertain = !quorum_committed;
            }
            Frame::Joined {
                room,
                start,
                quorum_committed,
            } => {
                self.rooms.insert(room, start);
                self.on_rooms_changed(quorum_committed);
            }
            Frame::Left {
                room,
                quorum_committed,
            } => {
                self.rooms.remove(&room);
                self.on_rooms_changed(quorum_committed);
            }
            Frame::Event {
                room,
                slot,
                start,
                position,
                offset,
            } => {
                let oracle = &oracles[usize::from(slot)];
                self.on_event(&room, start, position, oracle)?;
                self.offset = Some(offset);
                self.offset_matches_rooms = self.pending_requests == 0;
                self.checkpoints
                    .push((self.offset.clone(), self.processed.clone()));
            }
        }
        Ok(true)
    }

    fn on_rooms_changed(&mut self, quorum_committed: bool) {
        self.offset_matches_rooms = false;
        self.pending_requests -= 1;
        if !quorum_committed {
            self.rooms_uncertain = true;
        } else if self.pending_requests == 0 {
            self.rooms_uncertain = false;
        }
    }

    fn on_connect(
        &mut self,
        pid: Bytes,
        recovered: Option<BTreeMap<Room, Position>>,
        quorum_committed: bool,
    ) -> Result<(), String> {
        self.is_connected = true;
        let is_forked = std::mem::take(&mut self.is_forked);
        let offset_matches_rooms = std::mem::take(&mut self.offset_matches_rooms);
        let Some(rooms) = recovered else {
            self.pid = Some(pid);
            self.rooms.clear();
            self.processed.clear();
            self.left_rooms.clear();
            self.checkpoints = vec![(self.offset.clone(), ProcessedPositions::new())];
            return Ok(());
        };
        if self.pid.as_ref() != Some(&pid) {
            return Err("recovery changed the pid".into());
        }
        // A side without a quorum may lack changes of the other side. The client finds out when the
        // partition heals.
        if quorum_committed && !self.rooms_uncertain && self.rooms != rooms {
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
        self.processed.insert(room.clone(), (start, position));
        Ok(())
    }

    /// Returns the position up to which the client has all events of a room.
    pub(super) fn received_up_to(&self, room: &Room, start: Position) -> Position {
        match self.processed.get(room) {
            Some((known, seen)) if *known == start => start.max(*seen),
            _ => start,
        }
    }

    /// Receives an event that consists only of its name, just before the connection closes. The
    /// client takes the name as its offset, and no failing handler can leave an earlier one in
    /// place.
    pub(super) fn receive_invalid_offset(&mut self, text: Bytes) {
        self.offset = Some(Offset {
            text,
            cursor: None,
            record_position: Position::default(),
        });
        self.checkpoints = vec![(self.offset.clone(), self.processed.clone())];
        self.offset_matches_rooms = false;
    }

    /// Breaks the connection and drops the frames in flight.
    pub(super) fn disconnect(&mut self) {
        self.inbox.clear();
        self.connection = None;
        self.is_connected = false;
        self.rooms_uncertain |= self.pending_requests > 0;
        self.offset_matches_rooms &= self.pending_requests == 0;
        self.pending_requests = 0;
    }

    /// Returns the offset to reconnect with. Sometimes it is that of an earlier event, as if a
    /// handler had thrown, but never earlier than the offset of the previous reconnect.
    pub(super) fn reconnect_offset(&mut self, rng: &mut SimRng) -> Option<Offset> {
        if !self.checkpoints.is_empty() && rng.percent(10) {
            let at = rng.below(self.checkpoints.len() as u64) as usize;
            (self.offset, self.processed) = self.checkpoints[at].clone();
            self.offset_matches_rooms = false;
        }
        if rng.percent(2) {
            // An unrelated event ended in a string, which the client mistook for an offset.
            self.offset_matches_rooms = false;
            self.offset = Some(Offset {
                text: Bytes::from(format!("broken{}", rng.next())),
                cursor: None,
                record_position: Position::default(),
            });
        }
        self.checkpoints = vec![(self.offset.clone(), self.processed.clone())];
        self.offset.clone()
    }
}
