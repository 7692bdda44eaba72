//! What the admin socket can be asked: the command line speaks it, the daemon answers it, and where no
//! daemon runs the command line does both.

mod call;
mod perform;

pub(crate) use call::{AdminCall, CallError, ESCAPED, People};
pub(crate) use perform::{HERE_ONLY, perform};

/// Where the admin socket tells of the cluster.
pub(crate) const CLUSTER: &str = "/admin/cluster";

/// Where it gives a backup.
pub(crate) const BACKUP: &str = "/admin/backup";

/// Where it tells of recoverable rooms.
pub(crate) const SLOTS: &str = "/admin/cluster/slots";

/// Where it is told that a node will not come back; the node's id follows.
pub(crate) const FORGET: &str = "/admin/cluster/forget/";

/// Where it says how the node is.
pub(crate) const HEALTH: &str = "/admin/health";

/// Where it says everything about itself.
pub(crate) const DETAILED: &str = "/admin/health/detailed";

/// Where it is told to read its settings anew.
pub(crate) const RELOAD: &str = "/admin/reload";

/// Where it is told to have its certificate renewed.
pub(crate) const RENEW: &str = "/admin/certificate/renew";

/// Its answer if they cannot be used.
pub(crate) const BAD_SETTINGS: &str = "bad_settings";
