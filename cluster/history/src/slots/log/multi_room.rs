//! Copies of emits to many rooms: which of them a room had before a position.
//!
//! A client that comes back has been given one copy of each, by any of its rooms. The others stand
//! after its positions in their rooms, and would be replayed: so it is told of those before, too.

use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, Position, Room};
use super::SlotLog;
use super::trim::stub;

impl SlotLog {
    /// The copies that rooms had up to a position each, without their payloads, as long as their ids
    /// are known. Of more than fit into the piece the newest.
    pub(in super::super) fn multi_room_copies_before(
        &self,
        rooms: &[(Room, Position)],
        mut budget: ChunkBudget,
    ) -> Vec<Arc<Entry>> {
        let mut seqs = Vec::new();
        for (room, up_to) in rooms {
            let of_room = (room.clone(), 0)..=(room.clone(), up_to.seq);
            seqs.extend(self.multi_room_copies.range(of_room).map(|(_, seq)| *seq));
        }
        seqs.sort_unstable_by(|one, other| other.cmp(one));
        let copies = seqs.iter().filter_map(|seq| self.entries.get(seq));
        let stubs = copies.map(|entry| Arc::new(stub(entry)));
        stubs
            .take_while(|stub| budget.try_add(stub.encoded_len()))
            .collect()
    }
}
