//! Health of the trader as a whole.

use serde::Serialize;

use super::AccountBody;
use crate::metrics::MetricsSummary;

/// Summary for health probes.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HealthBody {
    pub(crate) status: HealthStatus,
}

/// Whether all connected accounts can execute orders.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HealthStatus {
    Ok,
    Trouble,
}

/// Health with metrics and the status of each account.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DetailedHealthBody {
    pub(crate) status: HealthStatus,
    #[serde(flatten)]
    pub(crate) metrics: MetricsSummary,
    pub(crate) discord: WebhookBody,
    pub(crate) accounts: Vec<AccountBody>,
}

/// Delivery counters of a Discord webhook.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WebhookBody {
    #[serde(rename = "configured")]
    pub(crate) is_configured: bool,
    pub(crate) sent: u64,
    pub(crate) waiting: usize,
    pub(crate) dropped: u64,
    #[serde(rename = "trouble")]
    pub(crate) last_error: Option<String>,
}
