//! Looks up the copies of multi-room emits that precede a client's positions.
//!
//! A reconnecting client has received one copy of each such emit, through any of its rooms. Other
//! copies may lie after its positions in other rooms and would be replayed, so recovery needs the
//! earlier copies in order to deduplicate.

use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, Position, Room};
use super::SlotLog;

impl SlotLog {
    /// Returns the copies of multi-room emits at or before each room's position, without their
    /// payloads. Covers only emits whose ids are still retained, and only the newest if they exceed
    /// the budget.
    pub(in super::super) fn multi_room_events_up_to(
        &self,
        rooms: &[(Room, Position)],
        mut budget: ChunkBudget,
    ) -> Vec<Arc<Entry>> {
        let mut seqs = Vec::new();
        for (room, up_to) in rooms {
            let of_room = (room.clone(), 0)..=(room.clone(), up_to.seq);
            seqs.extend(
                self.entries
                    .multi_room_copies
                    .range(of_room)
                    .map(|(_, seq)| *seq),
            );
        }
        seqs.sort_unstable_by(|one, other| other.cmp(one));
        let stubs = seqs
            .into_iter()
            .filter_map(|seq| Some(self.entries.get(seq)?.to_stub(seq)));
        stubs
            .take_while(|stub| budget.try_add_item(stub.encoded_len()))
            .collect()
    }
}
