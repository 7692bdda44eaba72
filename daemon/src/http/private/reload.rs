//! Requests to reload the settings, and their results. The reload itself is done by the lifecycle
//! layer.

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::PrivateApi;

/// Result of a successful reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReloadReport {
    /// Changed settings that are now in effect.
    #[serde(rename = "applied")]
    pub(crate) applied_settings: Vec<String>,
    /// Changed settings that need a restart.
    #[serde(rename = "restart")]
    pub(crate) settings_needing_restart: Vec<String>,
    /// Number of memberships that the new channels have ended. Absent if no channel has changed.
    #[serde(rename = "endedMemberships", skip_serializing_if = "Option::is_none")]
    pub(crate) ended_membership_count: Option<usize>,
    /// Warnings about the access that the channels now grant.
    #[serde(rename = "warnings", skip_serializing_if = "Vec::is_empty")]
    pub(crate) access_warnings: Vec<String>,
}

/// A reload request, which consists of the channel for its result.
pub(crate) type ReloadRequest = oneshot::Sender<Result<ReloadReport, String>>;

impl PrivateApi {
    /// Enables reloading, by sending requests to `reload`.
    pub(crate) fn with_reload_channel(mut self, reload: mpsc::Sender<ReloadRequest>) -> Self {
        self.reload_tx = Some(reload);
        self
    }

    /// Requests a reload of the settings and waits for the result.
    pub(in crate::http) async fn reload_settings(&self) -> Result<ReloadReport, String> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let reload = self
            .reload_tx
            .as_ref()
            .ok_or("this node has no settings to reload")?;
        let sent = reload.try_send(reply_tx);
        sent.map_err(|_| "too many reloads are pending, or the node is stopping")?;
        let stopping = |_| Err("the node is stopping".to_owned());
        reply_rx.await.unwrap_or_else(stopping)
    }
}
