//! A shard's WebSocket transport and per-connection output queue.
//!
//! | module | contents |
//! |---|---|
//! | `outbox` | PURE: a connection's output queue |
//! | `queue_charge` | counts the memory of a client's queue |
//! | `websocket` | the stream, TLS and writing |
//! | `sse` | writes an outbox as Server-Sent Events |
//! | `reader` | decodes inbound messages |
//! | `boundary` | PURE: detects whether a read ended between messages |

mod boundary;
pub mod outbox;
pub(crate) mod queue_charge;
pub(crate) mod reader;
pub mod sse;
pub mod websocket;
