//! A simulated client as others write it: it keeps the last offset, and trusts what it is told.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::oracle::Oracle;
use crate::slots::{Cursor, Position, Room, SlotNo};
use tidings_bounds::sim::SimRng;

/// What a client returns; without a cursor it is none of ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Offset {
    pub(super) text: Bytes,
    pub(super) cursor: Option<Cursor>,
    /// Where the socket's record was written last when this was sent.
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

/// What travels to the client, in order, until the connection breaks.
#[derive(Debug)]
pub(super) enum Frame {
    Connect {
        pid: Bytes,
        recovered: Option<BTreeMap<Room, Position>>,
        quorum_committed: bool,
    },
    /// A room was joined, and whether that is kept.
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
        /// Where the membership began: names it.
        start: Position,
        position: Position,
        offset: Offset,
    },
}

/// What the client has processed: by room, in which membership and up to where.
type ProcessedPositions = BTreeMap<Room, (Position, Position)>;

#[derive(Default)]
pub(super) struct Client {
    pub(super) pid: Option<Bytes>,
    /// Outlives the pid that it came with.
    pub(super) offset: Option<Offset>,
    /// On its way.
    pub(super) inbox: VecDeque<Frame>,
    /// Host, boot and connection that it uses, if any.
    pub(super) connection: Option<(usize, u64, u64)>,
    /// The rooms it was told it is in, and where it came in.
    pub(super) rooms: BTreeMap<Room, Position>,
    /// Requests without an answer yet.
    pub(super) pending_requests: usize,
    /// Which rooms it is in is for the server to say: something went unanswered, or was not kept.
    pub(super) rooms_uncertain: bool,
    pub(super) is_connected: bool,
    /// Its home was turned away, though it had not come back elsewhere.
    pub(super) is_forked: bool,
    /// Its offset came after all that it was told it is in, and names the write of that.
    offset_matches_rooms: bool,
    /// Memberships that it left. It may be in them again where that is not known, on a side of a
    /// partition that keeps nothing or as that side's change was lost; then they promise nothing.
    pub(super) left_rooms: BTreeSet<(Room, Position)>,
    processed: ProcessedPositions,
    /// What had been processed at each offset since it came back.
    checkpoints: Vec<(Option<Offset>, ProcessedPositions)>,
}

impl Client {
    /// Processes the next frame; none if there is none.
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
            return Err("a recovery changes the pid".into());
        }
        // A side that keeps nothing may lack what another kept; at the heal the client is told.
        if quorum_committed && !self.rooms_uncertain && self.rooms != rooms {
            return Err(format!(
                "10: {pid:?} is in {:?}, restored is {rooms:?}",
                self.rooms
            ));
        }
        if quorum_committed && is_forked && self.rooms != rooms {
            return Err(format!(
                "6: {pid:?} was in {:?}, restored is {rooms:?}",
                self.rooms
            ));
        }
        if quorum_committed && offset_matches_rooms && self.rooms != rooms {
            return Err(format!(
                "6: the offset of {pid:?} is of {:?}, restored is {rooms:?}",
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
                "4: {pid:?} gets {position:?}, which is not committed"
            ));
        }
        let after = self.received_up_to(room, start);
        if self.left_rooms.contains(&(room.clone(), start)) {
            return Ok(());
        }
        if position <= after {
            return Err(format!(
                "5: {pid:?} gets {position:?} of {room:?} after {after:?}"
            ));
        }
        let Some(expected) = oracle.events_between(room, after, position) else {
            return Err(format!(
                "5: {pid:?} in {room:?}: {after:?} is not before {position:?}"
            ));
        };
        if expected != [position] {
            return Err(format!(
                "5: {pid:?} in {room:?} after {after:?}: {position:?}, not {expected:?}"
            ));
        }
        self.processed.insert(room.clone(), (start, position));
        Ok(())
    }

    /// Up to where it has everything of a room.
    pub(super) fn received_up_to(&self, room: &Room, start: Position) -> Position {
        match self.processed.get(room) {
            Some((known, seen)) if *known == start => start.max(*seen),
            _ => start,
        }
    }

    /// An event that is nothing but its name arrives, before the connection is closed. No handler
    /// can leave an earlier offset.
    pub(super) fn receive_invalid_offset(&mut self, text: Bytes) {
        self.offset = Some(Offset {
            text,
            cursor: None,
            record_position: Position::default(),
        });
        self.checkpoints = vec![(self.offset.clone(), self.processed.clone())];
        self.offset_matches_rooms = false;
    }

    /// The connection breaks; what was on its way is lost.
    pub(super) fn disconnect(&mut self) {
        self.inbox.clear();
        self.connection = None;
        self.is_connected = false;
        self.rooms_uncertain |= self.pending_requests > 0;
        self.offset_matches_rooms &= self.pending_requests == 0;
        self.pending_requests = 0;
    }

    /// It comes back, with the offset that it has. Now and then a handler threw, and that is one of
    /// an earlier event; but never earlier than what it came with the last time.
    pub(super) fn reconnect_offset(&mut self, rng: &mut SimRng) -> Option<Offset> {
        if !self.checkpoints.is_empty() && rng.percent(10) {
            let at = rng.below(self.checkpoints.len() as u64) as usize;
            (self.offset, self.processed) = self.checkpoints[at].clone();
            self.offset_matches_rooms = false;
        }
        if rng.percent(2) {
            // An event from elsewhere ended in a string, and the client took that for an offset.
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
