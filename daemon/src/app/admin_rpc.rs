//! What the admin socket can be asked: the command line speaks it, the daemon answers it, and where no
//! daemon runs the command line does both.

mod call;
mod perform;

pub(crate) use call::{AccountKind, AdminCall, CallError, URL_ESCAPE_SET};
pub(crate) use perform::{THIS_NODE_ONLY_FIELD, perform};

/// Where the admin socket tells of the cluster.
pub(crate) const CLUSTER_PATH: &str = "/admin/cluster";

/// Where it gives a backup.
pub(crate) const BACKUP_PATH: &str = "/admin/backup";

/// Where it tells of recoverable rooms.
pub(crate) const SLOTS_PATH: &str = "/admin/cluster/slots";

/// Where it is told that a node will not come back; the node's id follows.
pub(crate) const FORGET_PATH_PREFIX: &str = "/admin/cluster/forget/";

/// Where it says how the node is.
pub(crate) const HEALTH_PATH: &str = "/admin/health";

/// Where it says everything about itself.
pub(crate) const DETAILED_HEALTH_PATH: &str = "/admin/health/detailed";

/// Where it is told to read its settings anew.
pub(crate) const RELOAD_PATH: &str = "/admin/reload";

/// Where it is told to have its certificate renewed.
pub(crate) const RENEW_PATH: &str = "/admin/certificate/renew";

/// Its answer if they cannot be used.
pub(crate) const BAD_SETTINGS_CODE: &str = "bad_settings";
