//! Changes in an application's MongoDB that become events.
//!
//! Each stream of the configuration is read by one node of a cluster. Another takes over when that
//! leaves or dies, and goes on where the document in MongoDB says: what was emitted and not written
//! down is emitted again, with the same ids, by which it is known.
//!
//! | module | what it is |
//! |---|---|
//! | `reader`, `reader/` | PURE: which node reads, and how far it has come |
//! | `run` | carries that out: the document in MongoDB, the stream, the clock |
//! | `pump` | from the stream to the rooms, in order |
//! | `figures` | what health and metrics tell |

mod metrics;
mod pump;
mod reader;
mod run;
#[cfg(test)]
mod sim;

pub(crate) use metrics::{StreamMetrics, metrics_for_streams};
pub(crate) use pump::StreamContext;
pub(crate) use run::run;
