//! Integration tests of the store's public API, on a real disk. They share one binary to link sled
//! only once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "store/backup.rs"]
mod backup;
#[path = "store/calls.rs"]
mod calls;
#[path = "store/child.rs"]
mod child;
#[path = "store/damage.rs"]
mod damage;
#[path = "store/full.rs"]
mod full;
#[path = "store/harness.rs"]
mod harness;
#[path = "store/kill.rs"]
mod kill;
#[path = "store/many.rs"]
mod many;
#[path = "store/open.rs"]
mod open;
#[path = "store/pause.rs"]
mod pause;
#[path = "store/released.rs"]
mod released;
