//! Linked servers. Shards and the hub queue messages in `servers`, and a `link` carries them.

pub mod link;
pub mod servers;
