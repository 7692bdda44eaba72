//! Settings of recoverable rooms on a node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::slots::{
    LogLimits, Membership, NodeId, Room, RoomLimitsFn, SlotNo, StoredSlot, slot_of,
};

/// Which slot a room belongs to.
pub type SlotMapper = Arc<dyn Fn(&Room) -> SlotNo + Send + Sync>;

/// What a node must know to keep recoverable rooms.
#[derive(Clone)]
pub struct HistoryConfig {
    /// This node's id: random, kept with the data. A wiped store is a new id.
    pub node: NodeId,
    /// This start of the node: its unix time in milliseconds, or more if that is not above every
    /// earlier one's with this id.
    pub boot: u64,
    /// The `boot` that last used this data, if known. It lets peers notice an outdated copy.
    pub previous_boot: Option<u64>,
    /// The configured size of the cluster; at least 1.
    pub cluster_size: u64,
    /// Time after which a dead node is removed from the roster even without a replacement.
    pub remove_after: Duration,
    /// Whether emits are refused without a quorum, rather than answered as not kept.
    pub requires_quorum: bool,
    /// How long a client can come back.
    pub recovery_window: Duration,
    /// How much of a slot is kept.
    pub limits: LogLimits,
    /// How much of each room.
    pub room_limits: RoomLimitsFn,
    /// What is stored of each slot.
    pub stored_slots: Vec<StoredSlot>,
    /// The membership as it is stored.
    pub membership: Membership,
    /// The newest part of what is stored may be missing: another boot of the machine without a
    /// clean stop, or a restored backup. That must be remembered until
    /// [`History::marked`](super::History::marked).
    pub unclean_shutdown: bool,
    /// Makes epochs' names and pauses differ between nodes.
    pub seed: u64,
    /// Which slot a room belongs to; the same on every node, for ever. See [`slot_by_name`].
    pub slot_of: SlotMapper,
}

/// The slot of a room whose bytes are its name, in UTF-8, behind a NUL if anything precedes it.
pub fn slot_by_name() -> SlotMapper {
    Arc::new(|room| {
        let name = room.rsplit(|byte| *byte == 0).next().unwrap_or_default();
        slot_of(&String::from_utf8_lossy(name))
    })
}

impl fmt::Debug for HistoryConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("HistoryConfig");
        debug.field("node", &self.node).field("boot", &self.boot);
        debug
            .field("size", &self.cluster_size)
            .field("window", &self.recovery_window);
        debug
            .field("unclean", &self.unclean_shutdown)
            .finish_non_exhaustive()
    }
}
