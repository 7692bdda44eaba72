//! PURE: the quality of the network between this node and a peer.
//!
//! `estimator` derives loss and delay from QUIC's counters, for operators. Those are too slow for
//! a failover: an idle link sends a few packets per second, and QUIC sends fewer the more it
//! loses. So when they show loss, `detector` judges the path by probes at a fixed rate.

mod detector;
mod estimator;

use std::time::Duration;

pub(crate) use detector::LossDetector;
pub use detector::LossLevel;
pub use estimator::LinkQuality;
pub(crate) use estimator::{LinkReading, QualityEstimator};

/// Longest supported round trip between two nodes.
pub const MAX_SUPPORTED_ROUND_TRIP: Duration = Duration::from_millis(100);
/// Largest supported share of lost packets in one direction.
pub const MAX_SUPPORTED_LOSS: f64 = 0.02;
/// Smallest supported bandwidth between two nodes. Nodes do not measure it.
pub const MIN_SUPPORTED_MBIT_PER_SEC: u64 = 20;
