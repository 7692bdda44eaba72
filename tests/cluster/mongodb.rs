//! Tests of a cluster that shares MongoDB with an application.

mod sessions;
mod streams;
