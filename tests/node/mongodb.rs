//! Tests for a node that shares a MongoDB with an application.

mod logout;
mod migrate;
mod outages;
mod resume;
mod sessions;
mod snapshots;
mod stored_lists;
mod streams;
mod support;
mod throughput;
