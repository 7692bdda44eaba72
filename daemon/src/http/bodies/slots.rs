//! The roster and the history slots.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The roster and all slots, as known to the responding node.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SlotsBody {
    #[serde(rename = "node")]
    pub(crate) node_id: String,
    #[serde(rename = "counted")]
    pub(crate) roster: Vec<RosterMemberBody>,
    #[serde(rename = "size")]
    pub(crate) cluster_size: u64,
    pub(crate) quorum: u64,
    pub(crate) roster_version: u32,
    #[serde(rename = "failing", skip_deserializing)]
    pub(crate) storage_failure: Option<StorageFailureBody>,
    /// The history metrics, under names derived from those in Prometheus.
    #[serde(rename = "figures")]
    pub(crate) metrics: Map<String, Value>,
    pub(crate) slots: Vec<SlotBody>,
}

/// A node that counts towards the quorum.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RosterMemberBody {
    pub(crate) id: String,
    pub(crate) name: Option<Arc<str>>,
    #[serde(rename = "alive")]
    pub(crate) is_alive: bool,
    #[serde(rename = "ready")]
    pub(crate) is_ready: bool,
}

/// The cause and duration of failing disk writes.
#[derive(Serialize)]
pub(crate) struct StorageFailureBody {
    #[serde(rename = "why")]
    pub(crate) error: String,
    pub(crate) seconds: u64,
}

/// A partition of the recoverable rooms.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SlotBody {
    pub(crate) slot: u64,
    pub(crate) owner: Option<String>,
    pub(crate) owner_name: Option<Arc<str>>,
    pub(crate) epoch: Option<u64>,
    #[serde(skip_deserializing)]
    pub(crate) owned: Option<OwnedSlotBody>,
}

/// The part of a slot's status that only its owner knows.
#[derive(Serialize)]
pub(crate) struct OwnedSlotBody {
    #[serde(rename = "copies")]
    pub(crate) replicas: Vec<String>,
    #[serde(rename = "kept")]
    pub(crate) is_epoch_quorum_committed: bool,
    pub(crate) committed: u64,
    pub(crate) entries: usize,
    pub(crate) bytes: u64,
    pub(crate) records: usize,
    #[serde(rename = "listeners")]
    pub(crate) subscriber_node_count: usize,
}

/// The result of removing a node from the roster.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RemovedMemberBody {
    #[serde(rename = "forgotten")]
    pub(crate) node_id: String,
    #[serde(rename = "wasCounted")]
    pub(crate) was_in_roster: bool,
}

impl SlotsBody {
    /// Returns the number of the node's own slots that have too few replicas.
    pub(crate) fn under_replicated_slots(&self) -> Option<f64> {
        self.metrics.get("underCopiedSlots")?.as_f64()
    }
}
