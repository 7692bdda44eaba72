//! Access to the MongoDB in which an application stores its sessions and data.
//!
//! This is a crate of its own so that a release build can skip optimising it: the driver's generic
//! code, which is compiled here, is larger than all of `tidings-storage`.

#[cfg_attr(not(feature = "driver"), path = "driver/stub.rs")]
mod driver;

pub use driver::*;
