//! Integration tests of `History` with an in-memory store, on one node and over loopback links.

mod bench;
mod faults;
mod harness;
mod many_rooms;
mod multi_node;
mod relay;
mod single_node;
