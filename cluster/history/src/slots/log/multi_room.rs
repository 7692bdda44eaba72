//! Looks up the copies of multi-room emits that precede a client's positions.
//!
//! A reconnecting client has received one copy of each such emit, through any of its rooms. Other
//! copies may lie after its positions in other rooms and would be replayed, so recovery needs the
//! earlier copies in order to deduplicate.

use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, Position, Room};
use super::SlotLog;
use super::trim::stub;

impl SlotLog {
    /// Returns stubs of the copies up to each room's position whose ids are still retained. If they
    /// exceed the budget, returns the newest.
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
