//! A shard's side of linked namespaces: applies linked servers' commands, and fails their clients
//! over.
//!
//! A connection has at most one server, assigned at its first CONNECT to a linked namespace. The
//! server is asked for approval as the last step before the CONNECT reply. Events that the handler
//! does not handle go to the server.

mod commands;
mod failover;
