//! Integration tests of the store's public API, on a real disk. They share one binary to link sled
//! only once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "store/api.rs"]
mod api;
#[path = "store/backup.rs"]
mod backup;
#[path = "store/child.rs"]
mod child;
#[path = "store/churn.rs"]
mod churn;
#[path = "store/damage.rs"]
mod damage;
#[path = "store/disk_full.rs"]
mod disk_full;
#[path = "store/harness.rs"]
mod harness;
#[path = "store/kill.rs"]
mod kill;
#[path = "store/open.rs"]
mod open;
#[path = "store/released.rs"]
mod released;
#[path = "store/suspend.rs"]
mod suspend;
