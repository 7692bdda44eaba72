//! Types and utilities that the trader and the simulated exchange share.
//!
//! Each module may use only those above it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `timestamp` | time conversions |
//! | `http` | HTTP server |
//! | `order_types`, `json_fields` | PURE: basic types of orders; their fields in JSON |
//! | `instrument` | PURE: instrument identity |
//! | `hours` | PURE: market hours |

pub mod hours;
pub mod http;
pub mod instrument;
pub mod json_fields;
pub mod order_types;
pub mod timestamp;
