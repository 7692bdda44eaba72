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

#[path = "shard/admin.rs"]
mod admin_events;
#[path = "shard/state/connect/admit.rs"]
mod admit;
#[path = "shard/state/connect/approval.rs"]
mod app_admission;
#[path = "shard/state/input/backpressure.rs"]
mod backpressure;
#[path = "shard/state/close.rs"]
mod close;
#[path = "shard/connections/closing_handshake.rs"]
mod closing_handshake;
#[path = "shard/delivery/coalesce.rs"]
mod coalesce;
pub mod command;
#[path = "shard/delivery/conflate.rs"]
pub(crate) mod conflate;
#[path = "shard/state/connect.rs"]
mod connect;
#[path = "shard/state/connect/reply.rs"]
mod connect_reply;
#[path = "shard/connections/connection.rs"]
pub mod connection;
pub mod context;
#[path = "shard/state/deliver.rs"]
mod deliver;
#[path = "shard/state/effects.rs"]
mod effects;
#[path = "shard/state/linked/failover.rs"]
mod failover;
#[path = "shard/state/output.rs"]
mod flush;
#[path = "shard/state/input/websocket.rs"]
mod incoming;
#[path = "shard/state/inline_delivery.rs"]
pub mod inline_delivery;
#[path = "shard/state/membership/barrier.rs"]
mod interest_barrier;
#[path = "shard/state/linked.rs"]
mod linked_clients;
pub mod polling;
#[path = "shard/state/query.rs"]
mod query;
#[path = "shard/state/records.rs"]
mod recovery_records;
pub mod rooms;
#[path = "shard/sockets/snapshot_buffer.rs"]
mod snapshot_buffer;
pub mod state;
#[path = "shard/state/cell.rs"]
pub mod state_cell;
#[path = "shard/connections/state_machine.rs"]
pub mod state_machine;
pub mod target;
pub mod thread;
pub(crate) mod timers;

pub use crate::transport::outbox;
