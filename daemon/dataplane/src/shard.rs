//! Shards. Each is one thread that owns some of the node's connections, with their sockets, room
//! memberships and outboxes.
//!
//! | module | contents |
//! |---|---|
//! | `thread` | the event loop |
//! | `state` | everything that a shard owns |
//! | `state_cell` | access to that state from the shard's tasks |
//! | `inline_delivery` | fast path: delivery on the caller's thread while the shard is parked |
//! | `context` | state shared by all shards of a node |
//! | `command` | the mailbox's commands, and shard metrics |
//! | `timers` | PURE: the timer queue |
//! | `connection` | a connection and its outbox limits |
//! | `state_machine` | PURE: one connection's protocol state |
//! | `incoming` | handles input from clients |
//! | `polling` | routes HTTP polls and POSTs to a shard |
//! | `backpressure` | pauses reading from a client |
//! | `flush` | queues frames and writes outboxes |
//! | `close`, `closing_handshake` | teardown of connections, sockets and WebSockets |
//! | `connect` | handles CONNECT, from the packet to the reply |
//! | `admit` | authentication and record lookup |
//! | `app_admission` | approval by a linked server or by the handler |
//! | `connect_reply` | the CONNECT reply, replay and buffered events |
//! | `effects` | applies a handler's effects |
//! | `rooms` | PURE: room membership |
//! | `interest_barrier` | delays replies until peers know of a join |
//! | `snapshot_buffer` | buffers emits while a snapshot is read |
//! | `deliver`, `coalesce` | delivery of emits to outboxes, singly and in batches |
//! | `conflate` | PURE: at most one value per interval |
//! | `recovery_records` | feeds and records of recoverable sockets |
//! | `linked_clients`, `failover` | clients of linked servers, and their failover |
//! | `target`, `query` | socket selectors, queries and operator actions |
//! | `admin_events` | reports to the Admin UI |

mod admin_events;
mod admit;
mod app_admission;
mod backpressure;
mod close;
mod closing_handshake;
mod coalesce;
pub mod command;
pub(crate) mod conflate;
mod connect;
mod connect_reply;
pub mod connection;
pub mod context;
mod deliver;
mod effects;
mod failover;
mod flush;
mod incoming;
pub mod inline_delivery;
mod interest_barrier;
mod linked_clients;
pub mod polling;
mod query;
mod recovery_records;
pub mod rooms;
mod snapshot_buffer;
pub mod state;
pub mod state_cell;
pub mod state_machine;
pub mod target;
pub mod thread;
pub(crate) mod timers;

pub use crate::transport::outbox;
