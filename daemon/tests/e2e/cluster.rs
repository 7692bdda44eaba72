//! Tests with several nodes.

mod idempotency;
mod large_commands;
mod recovery;
mod routing;
mod sessions;
