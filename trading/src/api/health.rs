//! Health of the accounts, and metrics.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_base::reloadable::Reloadable;

use super::Api;
use crate::{
    account_worker::{AccountStatus, AccountWorker, Notice},
    notifier::Notifier,
    order_json,
    timestamp::now_ms,
};

/// From one report to the node to the next, and the accounts in it.
const REPORT_INTERVAL_AND_MAX_ACCOUNTS: (Duration, usize) = (Duration::from_secs(2), 200);
const DAY_MS: u64 = 24 * 3_600_000;
/// Users hear of the end of their login so many days before.
const LOGIN_REMINDER_DAYS: u64 = 2;
/// The node is told so soon that it was heard.
const COMMAND_ACK_DELAY: Duration = Duration::from_millis(100);

impl Api {
    /// The same with figures, and with what is wrong.
    pub(super) fn detailed_health(&self) -> (StatusCode, Value) {
        // Who asks for figures wants them most when something is wrong.
        let (_, mut body) = self.health();
        for (name, value) in self.metrics.to_json().as_object().into_iter().flatten() {
            body[name] = value.clone();
        }
        body["discord"] = self.discord.status_json();
        body["accounts"] = self
            .workers
            .iter()
            .map(|worker| self.account_status(worker))
            .collect();
        (StatusCode::OK, body)
    }

    /// The same, now and then, for the node's admin page; those in trouble first, as it has no room for all. The
    /// node says what an admin wants there.
    pub(crate) async fn report_to_gateway(
        shared: &Reloadable<Self>,
        notifier: &Notifier,
        name: &str,
    ) -> Infallible {
        let mut handled_ids: Vec<Value> = Vec::new();
        let mut reminded = BTreeMap::new();
        loop {
            let api = shared.load_full();
            api.remind_of_login_expiry(&mut reminded);
            let (_, mut body) = api.detailed_health();
            if let Some(accounts) = body["accounts"].as_array_mut() {
                accounts.sort_by_key(|it| it["state"] == "ok" && it["flattenResult"].is_null());
                accounts.truncate(REPORT_INTERVAL_AND_MAX_ACCOUNTS.1);
            }
            body["accountsInAll"] = json!(api.workers.len());
            // Whoever may place orders may also end them.
            (body["obeys"], body["obeyed"]) =
                (json!(api.hook_secret.is_some()), json!(handled_ids));
            // The next one has all that this one had. A node of before knows no reports.
            if let Ok(response) = notifier.put_status_report(name, &body).await {
                let command = response["wanted"].as_array().into_iter().flatten();
                // The settings may have changed meanwhile.
                let api = shared.load_full();
                let command = command.filter(|_| api.hook_secret.is_some());
                handled_ids = command
                    .map(|command| api.run_admin_flatten(command))
                    .collect();
            }
            let is_idle = handled_ids.is_empty();
            tokio::time::sleep(if is_idle {
                REPORT_INTERVAL_AND_MAX_ACCOUNTS.0
            } else {
                COMMAND_ACK_DELAY
            })
            .await;
        }
    }

    /// Tells users once a day that their login is about to end; `told` has for which end, on which
    /// day, and whether it had passed.
    fn remind_of_login_expiry(&self, reminded: &mut BTreeMap<String, (u64, u64, bool)>) {
        let now = now_ms();
        reminded.retain(|name, _| self.oauth.login_expires_at(name).is_some());
        for worker in &self.workers {
            let expires_at = self.oauth.login_expires_at(&worker.name);
            let Some(expires_at) =
                expires_at.filter(|expires_at| *expires_at < now + LOGIN_REMINDER_DAYS * DAY_MS)
            else {
                continue;
            };
            let has_expired = expires_at <= now;
            let this = (expires_at, now / DAY_MS, has_expired);
            if reminded.insert(worker.name.clone(), this) == Some(this) {
                continue;
            }
            let when = order_json::format_timestamp(expires_at);
            worker.queue_notice(Notice {
                id: format!(
                    "login:{expires_at}:{}{}",
                    now / DAY_MS,
                    if has_expired { ":ended" } else { "" }
                ),
                kind: "login",
                order: None,
                text: match has_expired {
                    false => {
                        format!("your login at the broker ends at {when}: log in again before")
                    }
                    true => "your login at the broker has ended: log in again".into(),
                },
                at: now,
            });
        }
    }

    /// Leaves an account, as an admin wants it; gives the name of that wish.
    fn run_admin_flatten(&self, command: &Value) -> Value {
        let account = command["account"].as_str().unwrap_or_default();
        let worker = self.workers.iter().find(|worker| worker.name == account);
        let options = serde_json::from_value(json!({
            "id": command["id"],
            "cancelOnly": command["cancelOnly"],
        }));
        // Whoever looks at the page sees there what has come of it.
        if let (Some(worker), Ok(options)) = (worker, options) {
            let _ = self.start_flatten(worker, options);
        }
        command["id"].clone()
    }

    /// Well, if orders can be carried out on all accounts.
    pub(super) fn health(&self) -> (StatusCode, Value) {
        let is_healthy = |worker: &Arc<AccountWorker>| {
            worker.status() == AccountStatus::Confirmed && worker.last_error().is_none()
        };
        let mut connected = self
            .workers
            .iter()
            .filter(|worker| worker.status() != AccountStatus::Disconnected);
        match connected.all(is_healthy) {
            true => (StatusCode::OK, json!({"status": "ok"})),
            false => (
                StatusCode::SERVICE_UNAVAILABLE,
                json!({"status": "trouble"}),
            ),
        }
    }
}
