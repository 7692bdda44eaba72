//! Health endpoints, and the periodic status report to the gateway.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_common::reloadable::Reloadable;

use super::Api;
use crate::{
    account_worker::{AccountVerification, AccountWorker, UserNotice},
    notifier::Notifier,
    order_json,
    timestamp::now_ms,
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

impl Api {
    /// Returns the health status together with metrics and the status of each account.
    pub(super) fn detailed_health_response(&self) -> (StatusCode, Value) {
        // Always respond with 200: the details are needed most when something is unhealthy.
        let (_, mut body) = self.health_response();
        for (name, value) in self.metrics.to_json().as_object().into_iter().flatten() {
            body[name] = value.clone();
        }
        body["discord"] = self.discord.operator.status_json();
        body["accounts"] = self
            .account_workers
            .iter()
            .map(|worker| self.account_status_json(worker))
            .collect();
        (StatusCode::OK, body)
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
            let (_, mut body) = api.detailed_health_response();
            if let Some(accounts) = body["accounts"].as_array_mut() {
                shorten_for_status_report(accounts);
            }
            body["accountsInAll"] = json!(api.account_workers.len());
            // A gateway that may place orders (it has the hook secret) may also flatten.
            (body["obeys"], body["obeyed"]) =
                (json!(api.hook_secret.is_some()), json!(handled_ids));
            // Errors are ignored: the next report supersedes this one, and older gateways lack the
            // route.
            if let Ok(response) = notifier.send_status_report(name, &body).await {
                let command = response["wanted"].as_array().into_iter().flatten();
                // The settings may have been reloaded during the request.
                let api = shared.load_full();
                let command = command.filter(|_| api.hook_secret.is_some());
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
                .notify_user(name, &format!("{name}: {}", notice.text));
            worker.notices.queue_notice(notice);
        }
    }

    /// Starts a flatten requested from the admin page. Returns the command's id as acknowledgement.
    fn start_flatten_from_admin_page(&self, command: &Value) -> Value {
        let account = command["account"].as_str().unwrap_or_default();
        let worker = self
            .account_workers
            .iter()
            .find(|worker| worker.account_name == account);
        let options = serde_json::from_value(json!({
            "id": command["id"],
            "cancelOnly": command["cancelOnly"],
        }));
        // Errors are ignored: the admin page shows the resulting account status.
        if let (Some(worker), Ok(options)) = (worker, options) {
            let _ = self.start_flatten(worker, options);
        }
        command["id"].clone()
    }

    /// Returns 200 if all connected accounts can execute orders, otherwise 503.
    pub(super) fn health_response(&self) -> (StatusCode, Value) {
        let is_healthy = |worker: &Arc<AccountWorker>| {
            worker.connection.verification_status() == AccountVerification::Confirmed
                && worker.last_error().is_none()
        };
        let mut connected = self.account_workers.iter().filter(|worker| {
            worker.connection.verification_status() != AccountVerification::Disconnected
        });
        match connected.all(is_healthy) {
            true => (StatusCode::OK, json!({"status": "ok"})),
            false => (
                StatusCode::SERVICE_UNAVAILABLE,
                json!({"status": "trouble"}),
            ),
        }
    }
}

/// Keeps the accounts that fit in a status report, unhealthy ones first, and the first unreadable
/// row of each.
fn shorten_for_status_report(accounts: &mut Vec<Value>) {
    accounts.sort_by_key(|it| {
        let is_healthy = it["state"] == "ok" && it["flattenResult"].is_null();
        (is_healthy, it["unreadableRows"][0].is_null())
    });
    accounts.truncate(MAX_REPORTED_ACCOUNTS);
    let mut size = 0;
    accounts.retain_mut(|account| {
        if let Some(rows) = account["unreadableRows"].as_array_mut() {
            rows.truncate(1);
        }
        size += account.to_string().len();
        size <= MAX_REPORTED_ACCOUNTS_BYTES
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_report_fits_despite_unreadable_rows() {
        let mut accounts = vec![json!({"state": "ok", "unreadableRows": []})];
        accounts.resize(
            150,
            json!({"state": "ok", "unreadableRows": ["x".repeat(2_000), "y"]}),
        );
        shorten_for_status_report(&mut accounts);
        assert_eq!(accounts[0]["unreadableRows"].as_array().unwrap().len(), 1);
        assert!(json!(accounts).to_string().len() < 256 << 10);
    }
}
