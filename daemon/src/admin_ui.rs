//! The namespace of Socket.IO's Admin UI (`@socket.io/admin-ui`): a page that is served from
//! elsewhere, logs in here, and sees and acts on all nodes. `docs/admin.md` is for operators.
//!
//! | module | what it is |
//! |---|---|
//! | `handler` | the namespace, beside those of the application |
//! | `login` | who may look, and for how long |
//! | `wish` | PURE: what the page asks for |
//! | `watch` | this node's one task for whoever looks, on any node |
//! | `figures` | what the node has done, second by second |
//!
//! Whoever looks is in the room `ROOM` of the namespace, so each node knows by the interest in
//! that room, as with any other, whether there is somebody. If so, its shards note what happens
//! ([`crate::notes`]), and its task emits that to the room: the way of all emits carries it to every node. If not, the shards
//! note nothing and the task collects nothing.

mod command;
mod handler;
mod login;
mod monitor;
mod stats;

pub use handler::AdminUiHandler;
pub use login::Operator;
pub use monitor::Monitor;
pub(crate) use monitor::run;

/// The room of everybody who looks.
pub(crate) const OPERATORS_ROOM: &str = "operators";
