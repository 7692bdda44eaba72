//! Configuration of recoverable rooms on one node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::slots::{
    LogLimits, Membership, NodeId, Room, RoomLimitsFn, SlotNo, StoredSlot, slot_of,
};

/// Maps a room to its slot.
pub type SlotMapper = Arc<dyn Fn(&Room) -> SlotNo + Send + Sync>;

/// Settings and stored state that `History::start` needs.
#[derive(Clone)]
pub struct HistoryConfig {
    /// This node's id, which is random and stored with the data. Wiping the store creates a new id.
    pub node: NodeId,
    /// Identifies this run of the process: its start time in Unix milliseconds, raised if necessary
    /// to exceed all earlier boots with this id.
    pub boot: u64,
    /// The `boot` that last used this data, if known. It lets peers notice an outdated copy.
    pub previous_boot: Option<u64>,
    /// The configured size of the cluster; at least 1.
    pub cluster_size: u64,
    /// Time after which a dead node is removed from the roster even without a replacement.
    pub remove_after: Duration,
    /// Whether to reject emits without a quorum instead of accepting them as not quorum-committed.
    pub requires_quorum: bool,
    /// Time for which a disconnected client can recover.
    pub recovery_window: Duration,
    /// Retention limits for slot logs.
    pub limits: LogLimits,
    /// Retention limits for each room.
    pub room_limits: RoomLimitsFn,
    /// Stored state of each slot.
    pub stored_slots: Vec<StoredSlot>,
    /// Stored cluster membership.
    pub membership: Membership,
    /// Whether the newest writes may be missing, because the machine rebooted without a clean
    /// shutdown or a backup was restored. The caller must remember this across restarts until
    /// [`History::startup_flushed`](super::History::startup_flushed) returns.
    pub unclean_shutdown: bool,
    /// Random seed, so that epoch ids and backoff delays differ between nodes.
    pub seed: u64,
    /// Maps rooms to slots. Must be identical on all nodes and never change. See [`slot_by_name`].
    pub slot_of: SlotMapper,
}

/// Returns the standard mapping, which hashes a room's name. The name is the UTF-8 text after the
/// last NUL of the room's key, or the whole key if it has no NUL.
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
