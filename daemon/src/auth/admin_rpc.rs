//! RPC between the CLI and the daemon over the admin socket.
//!
//! If no daemon is running, the CLI performs account calls on the store itself.

mod call;
mod perform;
pub(crate) mod response;

pub(crate) use call::{AccountKind, AdminCall, CallDecodeError, URL_ESCAPE_SET};
pub(crate) use perform::perform_admin_call;

/// Route that returns the cluster status.
pub(crate) const CLUSTER_STATUS_PATH: &str = "/admin/cluster";

/// Route that streams a backup.
pub(crate) const BACKUP_PATH: &str = "/admin/backup";

/// Route that returns the owners of recovery slots.
pub(crate) const CLUSTER_SLOTS_PATH: &str = "/admin/cluster/slots";

/// Route that removes a node from the quorum; the node's id is appended.
pub(crate) const FORGET_NODE_PATH_PREFIX: &str = "/admin/cluster/forget/";

/// Route that starts, reports and stops a rebalance.
pub(crate) const REBALANCE_PATH: &str = "/admin/cluster/rebalance";

/// Route that returns the health summary.
pub(crate) const HEALTH_PATH: &str = "/admin/health";

/// Route that returns the detailed health report.
pub(crate) const DETAILED_HEALTH_PATH: &str = "/admin/health/detailed";

/// Route that `tidings tail` polls.
pub(crate) const TAIL_PATH: &str = "/admin/tail";

/// Route that reloads the configuration.
pub(crate) const RELOAD_PATH: &str = "/admin/reload";

/// Route that renews the ACME certificate.
pub(crate) const RENEW_CERTIFICATE_PATH: &str = "/admin/certificate/renew";

/// Error code for a reload that was rejected because of invalid settings.
pub(crate) const BAD_SETTINGS_ERROR_CODE: &str = "bad_settings";
