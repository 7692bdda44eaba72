//! Positions in the log of a slot.

pub use tidings_history::slots::{EpochId, Position, SlotNo, slot_of_hash_tag, slot_of_room};

/// Number of slots that rooms are hashed into; a slot number is one byte.
pub const SLOT_COUNT: usize = 256;

/// The location of a log entry, returned to the emitter of a recoverable event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogOffset {
    /// The slot of the entry's room.
    pub slot: SlotNo,
    /// The entry's position in that slot.
    pub position: Position,
}
