//! Route that requests a settings reload.

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Api, ApiError, ApiResult};
use crate::{responses::to_json, settings::SettingsError};

/// Result of a successful reload.
#[derive(Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ReloadOutcome {
    /// Changed settings that are now in effect.
    #[serde(rename = "applied")]
    pub(crate) applied_settings: Vec<String>,
    /// Changed settings that take effect only after a restart.
    #[serde(rename = "restart")]
    pub(crate) settings_needing_restart: Vec<String>,
}

/// Error from a reload. Nothing was applied, except after `AccountsStopped`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    #[error(transparent)]
    InvalidSettings(#[from] SettingsError),
    #[error("{0}")]
    RemovalRefused(String),
    #[error("{0}; the other changes were applied")]
    AccountsStopped(String),
    #[error("the trader is shutting down")]
    ShuttingDown,
}

/// Request for a reload: the channel that receives its result.
pub(crate) type ReloadReplySender = oneshot::Sender<Result<ReloadOutcome, ReloadError>>;

impl Api {
    /// Requests a reload and waits for the result.
    pub(super) async fn handle_reload_request(&self) -> ApiResult {
        let failed = |status, reason: String| -> ApiError { (status, "not_reloaded", reason) };
        let (reply, reply_rx) = oneshot::channel();
        self.reload_sender.try_send(reply).map_err(|_| {
            let reason = "too many reloads are pending".to_owned();
            failed(StatusCode::SERVICE_UNAVAILABLE, reason)
        })?;
        let stopping = |_| Err(ReloadError::ShuttingDown);
        let reloaded = reply_rx.await.unwrap_or_else(stopping);
        let outcome = reloaded
            .map_err(|reason| failed(StatusCode::UNPROCESSABLE_ENTITY, reason.to_string()))?;
        Ok((StatusCode::OK, to_json(outcome)))
    }
}
