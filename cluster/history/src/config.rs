//! Configuration of recoverable rooms on one node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::slots::{
    LogLimits, Membership, NodeId, Room, RoomLimitsFn, SlotNo, StartMode, StoredSlot, slot_of_room,
};

/// Maps a room to its slot.
pub type RoomToSlotFn = Arc<dyn Fn(&Room) -> SlotNo + Send + Sync>;

/// Settings and stored state that `History::start` needs.
#[derive(Clone)]
pub struct HistoryConfig {
    /// This node's id, which is random and stored with the data. Wiping the store creates a new id.
    pub node_id: NodeId,
    /// Identifies this run of the process: its start time in Unix milliseconds, raised if necessary
    /// to exceed all earlier boots with this id.
    pub boot_number: u64,
    /// Number of the boot that last used this data directory, if known. It lets peers notice that
    /// the node runs on an outdated copy of its data.
    pub previous_boot_number: Option<u64>,
    /// The configured size of the cluster; at least 1.
    pub cluster_size: u64,
    /// Time after which a dead node is removed from the roster even without a replacement.
    pub remove_dead_node_after: Duration,
    /// Whether to reject emits without a quorum instead of accepting them as not quorum-committed.
    /// `None` does so from three nodes.
    pub requires_quorum: Option<bool>,
    /// Time for which silent nodes are awaited before this one continues without a quorum.
    pub grace_period: Duration,
    /// Time for which a disconnected client can recover.
    pub recovery_window: Duration,
    /// Retention limits for slot logs.
    pub log_limits: LogLimits,
    /// Retention limits for each room.
    pub room_limits: RoomLimitsFn,
    /// Returns whether two payloads hold the same event. It must ignore whatever can differ between
    /// nodes that accept the same emit.
    pub is_same_event: fn(&[u8], &[u8]) -> bool,
    /// Stored state of each slot.
    pub stored_slots: Vec<StoredSlot>,
    /// Stored cluster membership.
    pub membership: Membership,
    /// How the node gets its roster.
    pub start: StartMode,
    /// Whether writes may be missing, because the machine lost power, the journal is damaged
    /// or a backup was restored. The caller must remember this across restarts until
    /// [`History::wait_for_startup_flush`](super::History::wait_for_startup_flush) returns.
    pub had_unclean_shutdown: bool,
    /// Whether the events are kept after an unclean shutdown (rule *salvage*). Requires a store
    /// that lacks at most its last writes.
    pub may_salvage_logs: bool,
    /// Whether the node was down for so long that its disk may have been rolled back (rule *absence*).
    /// The caller must remember this across restarts until
    /// [`History::wait_until_absence_settled`](super::History::wait_until_absence_settled) returns.
    pub was_absent: bool,
    /// Random seed, so that epoch ids and backoff delays differ between nodes.
    pub rng_seed: u64,
    /// Maps rooms to slots. Must be identical on all nodes and never change. See
    /// [`default_room_to_slot_fn`].
    pub room_to_slot: RoomToSlotFn,
}

/// Returns the standard mapping, which hashes a room's name. The name is the UTF-8 text after the
/// last NUL of the room's key, or the whole key if it has no NUL.
pub fn default_room_to_slot_fn() -> RoomToSlotFn {
    Arc::new(|room| {
        let name = room.rsplit(|byte| *byte == 0).next().unwrap_or_default();
        slot_of_room(&String::from_utf8_lossy(name))
    })
}

impl fmt::Debug for HistoryConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("HistoryConfig");
        debug
            .field("node", &self.node_id)
            .field("boot", &self.boot_number);
        debug
            .field("size", &self.cluster_size)
            .field("window", &self.recovery_window);
        debug
            .field("unclean", &self.had_unclean_shutdown)
            .finish_non_exhaustive()
    }
}
