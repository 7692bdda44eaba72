//! End-to-end tests of the trader, with a real node and the simulated exchange. Run them with
//! `--workspace`, so that Cargo builds the daemon too.

mod log_priority;
mod orders;
mod released_formats;
