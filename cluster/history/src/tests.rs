//! Recoverable rooms with a disk in memory, alone and over links on loopback.

mod bench;
mod faults;
mod harness;
mod multi_node;
mod relay;
mod single_node;
