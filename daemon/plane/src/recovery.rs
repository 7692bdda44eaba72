//! Recoverable rooms: what a client missed can be replayed, or it is told that it cannot.
//!
//! A recoverable emit is appended to the log of its room's slot, by the slot's owner, wherever that
//! is, and only then delivered, with a cursor as the event's last argument. A client that returns
//! with its cursor, to any node, gets what followed it, once and in order, or is told
//! `recovered: false`. The rules (`docs/recovery.md`), and what runs them, are the cluster's
//! ([`tidings_history`]); a node alone is a cluster of one.
//!
//! | module | what it is |
//! |---|---|
//! | `event` | an event in the log: what is delivered, and to whom not |
//! | `record` | what of a socket is restored, in the record that the cluster keeps |
//! | `copies` | PURE: one entry of an emit that is in many histories |
//! | `following` | what a shard keeps for a socket that may be recovered |
//! | `keep` | the store as the cluster sees it; what is read from it at a start |
//! | `desk` | where shards and emitters ask for recovery |
//! | `lost` | who may be coming back, so that limits of addresses do not hit them |

pub(crate) mod copies;
pub mod event;
pub mod reconnect_allowance;
pub mod record;
pub mod service;
pub(crate) mod socket_state;
pub mod store_adapter;
