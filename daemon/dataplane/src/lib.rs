//! The data plane: shards, the hub that routes emits to them, linked servers, and the relay to
//! other nodes. `daemon/src/lib.rs` lists all layers.

pub mod admin_events;
pub mod byte_permits;
pub mod compression;
pub mod connection_options;
pub mod cursor;
pub mod event;
pub mod handler;
pub mod hub;
pub mod ids;
pub mod ingress;
pub mod limits;
pub mod linked_servers;
pub mod login;
pub mod memory_budget;
pub mod peers;
pub mod rebalance;
pub mod recovery;
pub mod room_index;
pub mod shard;
pub mod transport;
