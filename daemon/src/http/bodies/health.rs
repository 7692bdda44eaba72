//! The health of a node and of its components.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::redis::RefusedCommandBody;

/// The overall status of a node.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HealthBody {
    pub(crate) status: String,
    /// Reasons why the node is degraded or still starting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) reasons: Vec<String>,
}

/// The status of each component. A component that is not configured is `null`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DetailedHealthBody {
    pub(crate) status: String,
    pub(crate) reasons: Vec<String>,
    pub(crate) join_problems: Arc<Vec<String>>,
    pub(crate) node: String,
    pub(crate) version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<String>,
    pub(crate) uptime_seconds: u64,
    pub(crate) storage: StorageBody,
    pub(crate) connections: ConnectionsBody,
    pub(crate) rooms: usize,
    /// The metrics of each shard, under names derived from those in Prometheus.
    pub(crate) shards: Vec<Map<String, Value>>,
    pub(crate) recovery: RecoveryBody,
    #[serde(skip_deserializing)]
    pub(crate) memory: MemoryBody,
    pub(crate) certificate: Option<CertificateBody>,
    #[serde(skip_deserializing)]
    pub(crate) mongodb: Option<MongoBody>,
    #[serde(rename = "backends")]
    pub(crate) linked_servers: Option<LinkedServersBody>,
    pub(crate) hooks: Option<Vec<HookBody>>,
    pub(crate) open_files: OpenFilesBody,
    pub(crate) refused_redis_commands: Vec<RefusedCommandBody>,
    pub(crate) recent_failures: Vec<FailureBody>,
}

/// Something that has recently failed for clients or applications.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FailureBody {
    pub(crate) message: String,
    pub(crate) remedy: String,
}

/// The health of the embedded store.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StorageBody {
    pub(crate) status: StorageStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StorageStatus {
    Ok,
    Degraded,
    Stuck,
    /// Also stands for a status of a later release.
    #[default]
    #[serde(other)]
    Failed,
}

/// Client connections.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConnectionsBody {
    pub(crate) open: usize,
    pub(crate) limit: usize,
}

/// The history of recoverable rooms.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RecoveryBody {
    #[serde(rename = "enabled")]
    pub(crate) is_enabled: bool,
    pub(crate) entries: usize,
    pub(crate) bytes: u64,
    pub(crate) limit: u64,
    /// Memory of the records of connected and disconnected clients.
    #[serde(rename = "recordBytes")]
    pub(crate) record_bytes: u64,
}

/// The memory budget.
#[derive(Default, Serialize)]
pub(crate) struct MemoryBody {
    pub(crate) bytes: usize,
    pub(crate) limit: usize,
    pub(crate) shedding: bool,
    pub(crate) uses: BTreeMap<&'static str, usize>,
}

/// The TLS certificate that clients get.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct CertificateBody {
    pub(crate) starts: Option<String>,
    pub(crate) expires: Option<String>,
    #[serde(rename = "shown")]
    pub(crate) installed: u64,
    pub(crate) failed: u64,
    /// Names that a reload has dropped.
    pub(crate) dropped_names: Vec<String>,
    #[serde(skip_deserializing)]
    pub(crate) acme: Option<AcmeBody>,
}

/// Automatic renewal of the certificate.
#[derive(Serialize)]
pub(crate) struct AcmeBody {
    pub(crate) status: &'static str,
    pub(crate) domains: Vec<String>,
    pub(crate) directory: String,
    pub(crate) failures: u32,
    pub(crate) message: Option<String>,
    #[serde(rename = "waitsFor")]
    pub(crate) pending_order: Option<String>,
    #[serde(rename = "explanation")]
    pub(crate) explanation_url: Option<String>,
    #[serde(rename = "next")]
    pub(crate) next_attempt_at: Option<String>,
}

/// The application's MongoDB.
#[derive(Serialize)]
pub(crate) struct MongoBody {
    pub(crate) status: &'static str,
    #[serde(rename = "since", skip_serializing_if = "Option::is_none")]
    pub(crate) degraded_since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) logout: Option<LogoutDetectionBody>,
    pub(crate) streams: Vec<ChangeStreamBody>,
}

/// The way in which the node detects that sessions in MongoDB have ended.
#[derive(Serialize)]
#[serde(tag = "by", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum LogoutDetectionBody {
    Nothing,
    ChangeStream,
    Recheck {
        message: String,
        sessions: usize,
        took_ms: u64,
    },
}

/// A change stream that is turned into events.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChangeStreamBody {
    pub(crate) name: String,
    #[serde(rename = "reading")]
    pub(crate) is_reading: bool,
    pub(crate) lag_seconds: u64,
    pub(crate) emitted: u64,
    pub(crate) skipped: u64,
    pub(crate) lost: u64,
    pub(crate) lost_at: Option<String>,
}

/// The linked servers, and the clients that wait for one.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LinkedServersBody {
    pub(crate) linked: Vec<LinkedServerBody>,
    pub(crate) clients_waiting: u64,
}

/// The load of one linked server.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LinkedServerBody {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) clients: usize,
    #[serde(rename = "waitingBytes")]
    pub(crate) queued_bytes: usize,
    pub(crate) handled: u64,
    pub(crate) average_ms: Option<f64>,
}

/// The event counts and latest error of one hook.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HookBody {
    pub(crate) url: String,
    #[serde(rename = "waiting")]
    pub(crate) queued: usize,
    pub(crate) answered: u64,
    pub(crate) unanswered: u64,
    #[serde(rename = "trouble")]
    pub(crate) last_error: Option<String>,
}

/// File descriptors of the process. `None` is an unknown count, or no limit.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OpenFilesBody {
    pub(crate) open: Option<u64>,
    pub(crate) limit: Option<u64>,
}
