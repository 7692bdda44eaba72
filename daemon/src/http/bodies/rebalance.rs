//! PURE: the bodies of `tidings cluster rebalance`.

use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct StartRebalanceRequest {
    /// Overrides `cluster.rebalance_rate`.
    pub(crate) rate: Option<NonZeroUsize>,
}

/// The progress or result of a rebalance.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RebalanceBody {
    /// Reason why the rebalance ended; `null` while it runs.
    pub(crate) outcome: Option<String>,
    /// Explanation of the outcome.
    pub(crate) message: Option<String>,
    /// Number of connections closed on all nodes.
    pub(crate) reconnects: usize,
    pub(crate) nodes: Vec<NodeShareBody>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeShareBody {
    pub(crate) name: String,
    pub(crate) state: String,
    /// Number of clients when the rebalance started.
    pub(crate) before: usize,
    pub(crate) clients: usize,
    pub(crate) share: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoppedRebalanceBody {
    pub(crate) was_running: bool,
}
