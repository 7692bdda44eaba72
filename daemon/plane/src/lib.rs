//! The data plane, the switchboard and the way to the other nodes. `daemon/src/lib.rs` has the whole
//! house.

pub mod admin_events;
pub mod cursor;
pub mod event;
pub mod handler;
pub mod hub;
pub mod ids;
pub mod limits;
pub mod link;
pub mod linked_servers;
pub mod peers;
pub mod recovery;
pub mod relay;
pub mod room_index;
pub mod shard;
pub mod transport;

// What stands below, by its names in the whole house.
use tidings_base::{clock, histogram, locks, protocol, random, rejection_log, reloadable};
