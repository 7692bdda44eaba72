//! Input from clients.
//!
//! `websocket` and `polling` read it from the transports, and `upgrade` switches between them.
//! `packets` acts on it, and `backpressure` pauses it.

mod backpressure;
mod packets;
mod polling;
mod upgrade;
mod websocket;
