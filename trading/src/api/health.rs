//! Health endpoints, and the periodic status report to the gateway.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidings_common::reloadable::Reloadable;
use tidings_trading_common::timestamp::now_ms;

use super::{Api, FlattenRequest};
use crate::{
    account_worker::{AccountVerification, AccountWorker, UserNotice},
    notifier::Notifier,
    order_json,
    responses::{AccountBody, AccountState, DetailedHealthBody, HealthStatus, to_json},
};

/// Interval between status reports to the gateway.
const STATUS_REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of accounts in a status report.
const MAX_REPORTED_ACCOUNTS: usize = 200;
/// Maximum size of the accounts in a status report. The gateway refuses reports above 256 KiB.
const MAX_REPORTED_ACCOUNTS_BYTES: usize = 224 << 10;
const DAY_MS: u64 = 24 * 3_600_000;
/// Number of days before a broker login expires from which its user is reminded.
const LOGIN_REMINDER_DAYS: u64 = 2;
/// Delay before the next status report after an admin command, which that report acknowledges.
const ADMIN_COMMAND_ACK_DELAY: Duration = Duration::from_millis(100);

/// Status report to the gateway.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusReport {
    #[serde(flatten)]
    health: DetailedHealthBody,
    /// Number of accounts, including those that the report leaves out.
    #[serde(rename = "accountsInAll")]
    account_count: usize,
    #[serde(rename = "obeys")]
    accepts_commands: bool,
    #[serde(rename = "obeyed")]
    handled_ids: Vec<Value>,
}

/// The gateway's response to a status report.
#[derive(Default, Deserialize)]
struct StatusReply {
    #[serde(rename = "wanted")]
    commands: Vec<FlattenCommand>,
}

/// A flatten request from the admin page.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct FlattenCommand {
    /// Id of the job, which the next report returns unchanged.
    id: Value,
    account: String,
    /// Whether to keep the positions. A command that does not say is not run.
    cancel_only: Option<bool>,
}

impl Api {
    /// Returns the health status together with metrics and the status of each account.
    pub(super) fn detailed_health(&self) -> DetailedHealthBody {
        let workers = self.account_workers.iter();
        DetailedHealthBody {
            status: self.health().1,
            metrics: self.metrics.summary(),
            discord: self.discord.operator.status_json(),
            accounts: workers.map(|it| self.account_status_json(it)).collect(),
        }
    }

    /// Periodically sends the detailed health to the gateway for its admin page, and runs the admin
    /// commands in the response.
    pub(crate) async fn report_status_to_gateway(
        shared: &Reloadable<Self>,
        notifier: &Notifier,
        name: &str,
    ) -> Infallible {
        let mut handled_ids: Vec<Value> = Vec::new();
        let mut reminded = BTreeMap::new();
        loop {
            let api = shared.load_full();
            api.remind_of_login_expiry(&mut reminded);
            let mut health = api.detailed_health();
            shorten_for_status_report(&mut health.accounts);
            let body = to_json(StatusReport {
                health,
                account_count: api.account_workers.len(),
                // A gateway that may place orders (it has the hook secret) may also flatten.
                accepts_commands: !api.hook_secrets.is_empty(),
                handled_ids: handled_ids.clone(),
            });
            // Errors are ignored: the next report supersedes this one.
            if let Ok(response) = notifier.send_status_report(name, &body).await {
                let reply = StatusReply::deserialize(response).unwrap_or_default();
                // The settings may have been reloaded during the request.
                let api = shared.load_full();
                let command = reply
                    .commands
                    .iter()
                    .filter(|_| !api.hook_secrets.is_empty());
                handled_ids = command
                    .map(|command| api.start_flatten_from_admin_page(command))
                    .collect();
            }
            let is_idle = handled_ids.is_empty();
            tokio::time::sleep(if is_idle {
                STATUS_REPORT_INTERVAL
            } else {
                ADMIN_COMMAND_ACK_DELAY
            })
            .await;
        }
    }

    /// Notifies users once a day that their broker login is about to expire. `reminded` holds, per
    /// account, the expiry, the day and whether the login had expired at the last reminder.
    fn remind_of_login_expiry(&self, reminded: &mut BTreeMap<String, (u64, u64, bool)>) {
        let now = now_ms();
        reminded.retain(|name, _| self.oauth_flow.login_expires_at(name).is_some());
        for worker in &self.account_workers {
            let expires_at = self.oauth_flow.login_expires_at(&worker.account_name);
            let Some(expires_at) =
                expires_at.filter(|expires_at| *expires_at < now + LOGIN_REMINDER_DAYS * DAY_MS)
            else {
                continue;
            };
            let has_expired = expires_at <= now;
            let this = (expires_at, now / DAY_MS, has_expired);
            if reminded.insert(worker.account_name.clone(), this) == Some(this) {
                continue;
            }
            let when = order_json::format_timestamp(expires_at);
            let notice = UserNotice {
                id: format!(
                    "login:{expires_at}:{}{}",
                    now / DAY_MS,
                    if has_expired { ":ended" } else { "" }
                ),
                kind: "login",
                unprotected: None,
                order_id_and_symbol: None,
                text: match has_expired {
                    false => {
                        format!("your broker login expires at {when}: log in again before then")
                    }
                    true => "your broker login has ended: log in again".into(),
                },
                created_at: now,
            };
            let name = &worker.account_name;
            self.discord
                .remind_user_of_login(name, &notice.id, format!("{name}: {}", notice.text));
            worker.notices.queue_notice(notice);
        }
    }

    /// Starts a flatten requested from the admin page. Returns the command's id as acknowledgement.
    fn start_flatten_from_admin_page(&self, command: &FlattenCommand) -> Value {
        let worker = self
            .account_workers
            .iter()
            .find(|worker| worker.account_name == command.account);
        let id = Option::deserialize(&command.id);
        // Errors are ignored: the admin page shows the resulting account status.
        if let (Some(worker), Ok(id), Some(cancel_only)) = (worker, id, command.cancel_only) {
            let _ = self.start_flatten(worker, FlattenRequest { id, cancel_only });
        }
        command.id.clone()
    }

    /// Returns 200 if all connected accounts can execute orders, otherwise 503.
    pub(super) fn health(&self) -> (StatusCode, HealthStatus) {
        let is_healthy = |worker: &Arc<AccountWorker>| {
            worker.connection.verification_status() == AccountVerification::Confirmed
                && worker.last_error().is_none()
        };
        let mut connected = self.account_workers.iter().filter(|worker| {
            worker.connection.verification_status() != AccountVerification::Disconnected
        });
        match connected.all(is_healthy) {
            true => (StatusCode::OK, HealthStatus::Ok),
            false => (StatusCode::SERVICE_UNAVAILABLE, HealthStatus::Trouble),
        }
    }
}

/// Keeps the accounts that fit in a status report, unhealthy ones first, and the first unreadable
/// row of each.
fn shorten_for_status_report(accounts: &mut Vec<AccountBody>) {
    accounts.sort_by_key(|it| {
        let is_healthy = it.state == AccountState::Ok && it.flatten_result.is_none();
        (is_healthy, it.unreadable_rows.is_empty())
    });
    accounts.truncate(MAX_REPORTED_ACCOUNTS);
    let mut size = 0;
    accounts.retain_mut(|account| {
        account.unreadable_rows.truncate(1);
        size += to_json(account).to_string().len();
        size <= MAX_REPORTED_ACCOUNTS_BYTES
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_report_fits_despite_unreadable_rows() {
        let account = |unreadable_rows| AccountBody {
            state: AccountState::Ok,
            unreadable_rows,
            ..AccountBody::default()
        };
        let mut accounts = vec![account(vec![])];
        accounts.resize_with(150, || account(vec!["x".repeat(2_000), "y".into()]));
        shorten_for_status_report(&mut accounts);
        assert_eq!(accounts[0].unreadable_rows.len(), 1);
        assert!(to_json(accounts).to_string().len() < 256 << 10);
    }
}
