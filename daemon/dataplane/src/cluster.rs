//! The two directions of traffic between nodes. Shards and the hub use `outbound`, and `inbound`
//! uses them.

pub mod inbound;
pub mod outbound;
