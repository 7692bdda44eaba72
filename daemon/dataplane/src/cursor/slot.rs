//! Positions in the log of a slot.

pub use tidings_history::slots::{EpochId, Position, SlotNo, slot_of, slot_of_tag};

/// Number of slots that rooms are hashed into; a slot number is one byte.
pub const SLOTS: usize = 256;

/// The location of a log entry, returned to the emitter of a recoverable event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Offset {
    /// The slot of the entry's room.
    pub slot: SlotNo,
    /// The entry's position in that slot.
    pub position: Position,
}
