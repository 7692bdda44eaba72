//! Turns MongoDB change streams into events.
//!
//! Each configured stream is read by one node of the cluster, which holds a lease in MongoDB. On
//! failover, another node resumes from the lease's checkpoint. Changes after the checkpoint are
//! emitted again with the same ids, so they can be deduplicated.
//!
//! | module | contents |
//! |---|---|
//! | `reader`, `reader/` | PURE: lease and checkpoint state machine |
//! | `run` | drives the state machine against MongoDB and the clock |
//! | `pump` | emits a stream's changes in order |
//! | `selection` | PURE: which changes are sent, and under which event names |
//! | `read_ahead` | limits the bytes that wait to be emitted |
//! | `metrics` | counters for health checks and metrics |

mod metrics;
mod pump;
mod read_ahead;
mod reader;
mod run;
mod selection;
#[cfg(test)]
mod sim;

pub(crate) use metrics::{StreamMetrics, create_stream_metrics};
pub(crate) use pump::StreamContext;
pub(crate) use run::run_change_stream;
