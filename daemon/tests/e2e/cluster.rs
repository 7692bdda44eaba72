//! Tests with several nodes.

mod idempotency;
mod recovery;
mod routing;
mod sessions;
