//! The data plane's ways in. They use the hub, and nothing below them uses them.
//!
//! | module | contents |
//! |---|---|
//! | `pubsub` | publish and subscribe for opaque messages |
//! | `relay` | traffic from other nodes, and requests to them |
//! | `sender` | runs one sender's emits, joins and removals in order |
//! | `link` | the protocol spoken with linked servers |

pub mod link;
pub mod pubsub;
pub mod relay;
pub mod sender;
