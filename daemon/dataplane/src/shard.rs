//! Shards. Each is one thread that owns some of the node's connections, with their sockets, room
//! memberships and outboxes.
//!
//! Each concern has a type that owns its tables and knows nothing of `ShardState`. `ShardState`
//! holds one of each, and implements the operations that span several.
//!
//! A module may use only those above it in this table, which `daemon/tests/layers.rs` enforces. The
//! one exception is that `command` names the state, because a command can be a closure over it.
//!
//! | module | main type | contents |
//! |---|---|---|
//! | `keys` | `SocketKey` | keys of connections and sockets |
//! | `target` | `SocketSelector` | socket selectors and operator actions |
//! | `lagging_rooms` | `LaggingRooms` | rooms whose emitters must slow down |
//! | `metrics` | `ShardMetrics` | counters, and flags that other threads read |
//! | `timers` | `Timers` | PURE: the timer queue |
//! | `overtaking_commands` | `OvertakingCommands` | PURE: commands that were fetched after an outage |
//! | `loop_status` | `EventLoopStatus` | whether the event loop must be woken |
//! | `rooms` | `Rooms` | room members, and the interest barrier |
//! | `connections` | `ConnectionTable` | transports, outboxes, protocol state and teardown |
//! | `sockets` | `SocketTable` | sockets, their sessions and their buffered output |
//! | `delivery` | `DeliveryState` | batching, conflation, recipients and pending flushes |
//! | `linked` | `LinkedServerClients` | clients of linked servers, and failover plans |
//! | `admin` | `AdminReporter` | reports to the Admin UI |
//! | `jobs` | `JobBacklog` | jobs that wait for the control plane |
//! | `command` | `Command` | the mailbox's commands, and the handle to a shard |
//! | `context` | `DataPlane` | state shared by all shards of a node |
//! | `recovery` | `RecoveryTracker` | cursors, copied emits, and the owners, writes and releases of records |
//! | `membership` | `Memberships` | joins and leaves, and checks of one socket's rooms |
//! | `queries` | `SocketQueries` | finds and describes sockets |
//! | `recipients` | `Recipients` | chooses and reports the recipients of emits |
//! | `outboxes` | `Outboxes` | queues emits, frames and held output |
//! | `polling` | | routes HTTP polls and POSTs to a shard |
//! | `state` | `ShardState` | everything that a shard owns, and the operations on it |
//! | `moving` | `MovableClient` | connections that are made to reconnect |
//! | `thread` | `Shard` | the event loop |
//! | `sse` | `SseClient` | connects and subscribes for an event stream |

mod admin;
pub mod command;
pub mod connections;
pub mod context;
mod delivery;
pub mod jobs;
mod keys;
mod lagging_rooms;
mod linked;
mod loop_status;
mod membership;
pub mod metrics;
pub(crate) mod moving;
mod outboxes;
mod overtaking_commands;
pub mod polling;
mod queries;
mod recipients;
mod recovery;
mod rooms;
mod sockets;
pub mod sse;
pub mod state;
pub mod target;
pub mod thread;
mod timers;

/// Log target for what linked servers send. Operators' log filters may name it.
const LINKED_COMMANDS_LOG_TARGET: &str = "tidings_dataplane::shard::state::linked::commands";
