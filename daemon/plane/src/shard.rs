//! The data plane. A shard is one thread that owns a share of the node's connections, their
//! sockets, its part of every room and its outboxes.
//!
//! | module | what it is |
//! |---|---|
//! | `machine` | PURE: one connection's protocol state |
//! | `rooms` | PURE: who is in which room |
//! | `conflate` | PURE: at most one value per interval |
//! | `timers` | PURE: when what is due |
//! | `command` | what reaches a shard from elsewhere |
//! | `plane` | what the shards of a node share |
//! | `target` | what operators see of sockets, and do with them |
//! | `connect` | a client's way in, from its CONNECT to the answer |
//! | `admit` | who comes in, and with what to catch up on |
//! | `connection` | a connection, and how much may wait for its client |
//! | `goodbyes` | WebSockets that are closed and still have something to say |
//! | `state` | all that a shard owns |
//! | `shared`, `loan` | how its tasks have that; and others, while it sleeps |
//! | `incoming`, `effects`, `deliver`, `run`, `query` | what it does with it |
//! | `polling` | what clients ask of it by HTTP |
//! | `decision` | sockets over which an application decides before they are in |
//! | `welcome` | the answer to CONNECT, and what follows it |
//! | `linked`, `succession` | clients whose backends decide over them; and when those are gone |
//! | `pause` | clients that are not read until their backends have room |
//! | `records` | what recoverable rooms and coming back take |
//! | `registering` | answers that wait until the peers know of a room's member |
//! | `settling` | work that begins then, and what is held back for it |
//! | `writing`, `ending` | outboxes to sockets; how connections and sockets end |
//! | `watched` | what is told to whoever looks by the admin UI |
//! | `thread` | the loop |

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
