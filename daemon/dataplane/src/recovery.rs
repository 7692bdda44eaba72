//! Connection state recovery: replays the events that a client missed, or reports that it cannot.
//!
//! A recoverable emit is appended to the log of its room's slot by the slot's owner. Only then is it
//! delivered, with a cursor as its last argument. A client that reconnects to any node with its
//! cursor gets all later events, once and in order, or else `recovered: false`. [`tidings_history`]
//! implements the rules in `docs/recovery.md`; a standalone node is a cluster of one.
//!
//! | module | contents |
//! |---|---|
//! | `event` | log format of an event and its exclusions |
//! | `record` | the socket state stored in a recovery record |
//! | `copies` | deduplicates an emit that was copied to several rooms |
//! | `replay` | missed events, shared by the clients that replay them |
//! | `reader` | reads the events of a replay, within the memory budget |
//! | `throttle` | limits concurrent replays after memory has run short |
//! | `catch_up` | PURE: requests for the events from before a socket joined a room |
//! | `socket_state` | a shard's recovery state for one socket |
//! | `returning` | PURE: a reconnecting client, and what its record says about its past |
//! | `stalls` | ends a loop of recoveries at an event that the client cannot parse |
//! | `store_adapter` | connects the log to the store, and loads it at startup |
//! | `service` | the recovery API for shards and emitters |
//! | `skips` | PURE: the entries that a socket was spared, which its client's cursor does not cover |
//! | `commands` | PURE: the commands that offline clients must learn of, and their stored form |
//! | `recheck` | applies those commands and the current permissions to a returning client |
//! | `unrecorded` | stores the joins and removals that a record lacked when its connection ended |
//! | `classes` | keeps a client from recovering across a change of its rooms' classes |
//! | `quorum` | PURE: whether some of the log's voters form a quorum |
//! | `metrics` | counts attempts to recover |
//! | `reconnect_allowance` | exempts reconnecting clients from per-address limits |

pub mod catch_up;
pub(crate) mod classes;
pub(crate) mod commands;
pub mod copies;
pub mod event;
pub mod metrics;
pub mod quorum;
pub(crate) mod reader;
pub(crate) mod recheck;
pub mod reconnect_allowance;
pub mod record;
pub(crate) mod replay;
pub(crate) mod returning;
pub mod service;
pub(crate) mod skips;
pub(crate) mod socket_state;
mod stalls;
pub mod store_adapter;
mod throttle;
pub(crate) mod unrecorded;
