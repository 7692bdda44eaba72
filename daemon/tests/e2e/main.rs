//! End-to-end tests of the daemon's main job, with real nodes on loopback. They need no privileges
//! and no other program; tests that do are in `tests`.

mod access;
mod api;
mod backup;
mod client_events;
mod cluster;
mod disk_writes;
mod drain;
mod emit_api;
mod history_deletion;
mod log_priority;
mod logout;
mod power_loss;
mod presence;
mod recovery;
mod released_formats;
mod removal;
mod requests;
mod retention;
mod sessions;
mod sse;
mod stop_signals;
mod trading;
mod vital_tasks;
