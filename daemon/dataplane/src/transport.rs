//! A shard's WebSocket transport and per-connection output queue.
//!
//! | module | contents |
//! |---|---|
//! | `outbox` | PURE: a connection's output queue |
//! | `queue_charge` | counts the memory of a client's queue |
//! | `read_rate` | PURE: the time that a client needs to read its output |
//! | `poll_window` | PURE: the size of poll responses |
//! | `ping_spacing` | PURE: the pings within a WebSocket's output |
//! | `websocket` | the stream, TLS and writing |
//! | `sse` | writes an outbox as Server-Sent Events |
//! | `reader` | decodes inbound messages |
//! | `boundary` | PURE: detects whether a read ended between messages |

mod boundary;
pub mod outbox;
pub(crate) mod ping_spacing;
pub(crate) mod poll_window;
pub(crate) mod queue_charge;
mod read_rate;
pub(crate) mod reader;
pub mod sse;
pub mod websocket;
