//! An account's status in JSON.

use std::sync::atomic::Ordering::Relaxed;

use hyper::StatusCode;
use serde_json::{Value, json};

use super::{Api, ApiResult};
use crate::{
    account_worker::{AccountVerification, AccountWorker, OrderError},
    notifier, order_json,
};

impl Api {
    /// Returns an account's status and portfolio. The portfolio is `null` if the account is not
    /// connected to its broker.
    pub(super) async fn account_with_portfolio(&self, name: &str) -> ApiResult {
        let worker = self.find_account_worker(name)?;
        let snapshot = worker.positions.fetch_account_snapshot().await;
        let is_confirmed =
            worker.connection.verification_status() == AccountVerification::Confirmed;
        let mut response = self.account_status_json(worker);
        response["portfolio"] = match snapshot {
            Ok(snapshot) => notifier::portfolio_json(name, &snapshot),
            Err(error) if is_confirmed && !error.needs_login() => {
                return Err((StatusCode::BAD_GATEWAY, "broker", error.to_string()));
            }
            Err(error) => {
                // The worker may not have met this error yet.
                if is_confirmed {
                    response["state"] = json!("trouble");
                }
                if response["reason"].is_null() {
                    response["reason"] = json!(error.to_string());
                }
                Value::Null
            }
        };
        Ok((StatusCode::OK, response))
    }

    /// Renders an account's status, including when its broker login expires.
    pub(crate) fn account_status_json(&self, worker: &AccountWorker) -> Value {
        let mut body = account_summary_json(worker);
        let ends = self.oauth_flow.login_expires_at(&worker.account_name);
        body["loginEnds"] = json!(ends.map(order_json::format_timestamp));
        body["discord"] = self.discord.account_status_json(&worker.account_name);
        body
    }
}

fn account_summary_json(worker: &AccountWorker) -> Value {
    let (status, last_error) = (worker.connection.verification_status(), worker.last_error());
    let state = match &status {
        AccountVerification::Unconfirmed => "asked",
        AccountVerification::Disconnected => "disconnected",
        AccountVerification::CredentialsMismatch(_) => "wrong",
        AccountVerification::Confirmed if last_error.is_some() => "trouble",
        AccountVerification::Confirmed if worker.is_halted() => "halted",
        AccountVerification::Confirmed => "ok",
    };
    let reason = match status {
        AccountVerification::CredentialsMismatch(reason) => Some(reason),
        AccountVerification::Disconnected => Some(OrderError::AccountDisconnected.to_string()),
        AccountVerification::Unconfirmed | AccountVerification::Confirmed => last_error,
    };
    json!({
        "name": worker.account_name,
        "user": worker.account_settings.gateway_user,
        "broker": worker.account_settings.broker.name(),
        "environment": worker.account_settings.environment.name(),
        "state": state,
        "hasTraded": worker.orders.order_book().has_traded(),
        "isShown": worker.gateway.has_latest_portfolio.load(Relaxed),
        "limits": worker.account_settings.risk_limits.to_json(),
        "flattening": worker.flattener.orders_blocked_by_flatten_reason().is_some(),
        "flattenResult": worker.flattener.describe_unclosed_positions(),
        "reason": reason,
        "number": worker.identity.account_number(),
        "restriction": worker.connection.trading_restriction(),
        "unreadableRows": worker.connection.unreadable_rows(),
    })
}
