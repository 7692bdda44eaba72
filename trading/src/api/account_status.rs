//! An account's status in JSON.

use std::sync::atomic::Ordering::Relaxed;

use hyper::StatusCode;

use super::{Api, ApiResult};
use crate::{
    account_worker::{AccountVerification, AccountWorker, OrderError},
    notifier, order_json,
    responses::{AccountBody, AccountState, AccountWithPortfolioBody, to_json},
};

impl Api {
    /// Returns an account's status and portfolio. The portfolio is `null` if the account is not
    /// connected to its broker.
    pub(super) async fn account_with_portfolio(&self, name: &str) -> ApiResult {
        let worker = self.find_account_worker(name)?;
        let snapshot = worker.positions.fetch_account_snapshot().await;
        let mut account = self.account_status_json(worker);
        let is_confirmed = matches!(
            account.state,
            AccountState::Ok | AccountState::Halted | AccountState::Trouble
        );
        let portfolio = match snapshot {
            // The portfolio may be another user's.
            Ok(snapshot)
                if !is_confirmed || account.number.as_ref() != Some(&snapshot.account_number) =>
            {
                None
            }
            Ok(snapshot) => Some(notifier::portfolio_json(name, &snapshot)),
            Err(error) if is_confirmed && !error.needs_login() => {
                return Err((StatusCode::BAD_GATEWAY, "broker", error.to_string()));
            }
            Err(error) => {
                // The worker may not have met this error yet.
                if is_confirmed {
                    account.state = AccountState::Trouble;
                }
                account.reason.get_or_insert_with(|| error.to_string());
                None
            }
        };
        Ok((
            StatusCode::OK,
            to_json(AccountWithPortfolioBody { account, portfolio }),
        ))
    }

    /// Renders an account's status, including when its broker login expires.
    pub(crate) fn account_status_json(&self, worker: &AccountWorker) -> AccountBody {
        let (status, last_error) = (worker.connection.verification_status(), worker.last_error());
        let state = match &status {
            AccountVerification::Unconfirmed => AccountState::Unconfirmed,
            AccountVerification::Disconnected => AccountState::Disconnected,
            AccountVerification::CredentialsMismatch(_) => AccountState::CredentialsMismatch,
            AccountVerification::Confirmed if last_error.is_some() => AccountState::Trouble,
            AccountVerification::Confirmed if worker.is_halted() => AccountState::Halted,
            AccountVerification::Confirmed => AccountState::Ok,
        };
        let reason = match status {
            AccountVerification::CredentialsMismatch(reason) => Some(reason),
            AccountVerification::Disconnected => Some(OrderError::AccountDisconnected.to_string()),
            AccountVerification::Unconfirmed | AccountVerification::Confirmed => last_error,
        };
        let has_traded = worker.orders.order_book().has_traded();
        let login_expires_at = self.oauth_flow.login_expires_at(&worker.account_name);
        AccountBody {
            name: worker.account_name.clone(),
            user: worker.account_settings.gateway_user.clone(),
            broker: worker.account_settings.broker.name().to_owned(),
            environment: worker.account_settings.environment.name().to_owned(),
            state,
            has_traded,
            has_gateway_latest_portfolio: worker.gateway.has_latest_portfolio.load(Relaxed),
            limits: worker.account_settings.risk_limits.to_body(),
            is_flattening: worker
                .flattener
                .orders_blocked_by_flatten_reason()
                .is_some(),
            flatten_result: worker.flattener.describe_unclosed_positions(),
            reason,
            number: worker.identity.account_number(),
            restriction: worker.connection.trading_restriction(),
            unreadable_rows: worker.connection.unreadable_rows(),
            login_expires_at: login_expires_at.map(order_json::format_timestamp),
            discord: self.discord.account_status_json(&worker.account_name),
        }
    }
}
