//! MongoDB beside a node, as an application shares it.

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
