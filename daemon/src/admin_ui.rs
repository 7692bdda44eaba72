//! Server side of the Socket.IO Admin UI (`@socket.io/admin-ui`).
//!
//! The UI is a separately hosted page that logs in to this namespace to monitor and control all
//! nodes. `docs/admin.md` describes it for operators.
//!
//! | module | contents |
//! |---|---|
//! | `handler` | serves the admin namespace alongside the application's |
//! | `login` | operator authentication |
//! | `command` | PURE: parses the UI's commands |
//! | `executor` | runs them in order |
//! | `monitor` | per-node task that streams events and statistics to operators |
//! | `stats` | per-second traffic statistics |
//!
//! Connected operators join `OPERATORS_ROOM`, so every node learns of them through ordinary room
//! interest. While there are any, shards record admin events (`admin_events`), and the monitor task
//! emits them to that room, which delivers them across the cluster. Without operators, nothing is
//! collected.

mod command;
mod executor;
mod handler;
mod login;
mod monitor;
mod stats;

pub use handler::AdminUiHandler;
pub use login::OperatorAccount;
pub use monitor::AdminUiMonitor;
pub(crate) use monitor::run_monitor;

/// Room that every connected operator joins.
pub(crate) const OPERATORS_ROOM: &str = "operators";
