//! Looks up the copies of multi-room emits that precede a client's positions.
//!
//! A reconnecting client has received one copy of each such emit, through any of its rooms. Other
//! copies may lie after its positions in other rooms and would be replayed, so recovery needs the
//! earlier copies in order to deduplicate.

use std::sync::Arc;

use super::super::chunk::ChunkBudget;
use super::super::{Entry, Position, Room};
use super::SlotLog;

/// Number of a room's copies that a read returns. Every recovery of a member fetches them.
const MAX_COPIES_PER_ROOM: usize = 1024;

impl SlotLog {
    /// Returns the copies of multi-room emits after `after_seq` and up to each room's position,
    /// without their payloads. Covers only the newest emits whose ids are still retained.
    pub(in super::super) fn multi_room_events_up_to(
        &self,
        rooms: &[(Room, Position)],
        after_seq: u64,
        mut budget: ChunkBudget,
    ) -> Vec<Arc<Entry>> {
        let mut seqs = Vec::new();
        for (room, up_to) in rooms.iter().filter(|(_, it)| it.seq > after_seq) {
            let of_room = (room.clone(), after_seq + 1)..=(room.clone(), up_to.seq);
            seqs.extend(
                self.entries
                    .multi_room_copies
                    .range(of_room)
                    .rev()
                    .take(MAX_COPIES_PER_ROOM)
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
