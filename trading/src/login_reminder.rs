//! Reminders on Discord of broker logins that are needed or about to expire.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, Instant},
};

use tidings_common::reloadable::Reloadable;
use tidings_trading_common::timestamp::now_ms;

use crate::{api::Api, discord::EventSource};

const DAY_MS: u64 = 24 * 3_600_000;
/// Number of days before expiry at which daily reminders start.
const REMINDER_DAYS_BEFORE_EXPIRY: u64 = 3;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a login problem must last before it is posted.
const LOGIN_PROBLEM_DELAY: Duration = Duration::from_secs(60);

/// Returns the reminder for a login, if one is due. `open` is the number of orders working at the
/// broker.
fn reminder_text(name: &str, expires_at: u64, open: usize, now: u64) -> Option<String> {
    let days = expires_at.saturating_sub(now) / DAY_MS;
    if days >= REMINDER_DAYS_BEFORE_EXPIRY {
        return None;
    }
    let when = match (expires_at <= now, days) {
        (true, _) => "has expired".to_owned(),
        (false, 0) => "expires within a day".to_owned(),
        (false, 1) => "expires in a day".to_owned(),
        (false, days) => format!("expires in {days} days"),
    };
    let orders = match open {
        0 => String::new(),
        1 => " ⚠ An open order will stay at the broker unmonitored.".to_owned(),
        open => {
            format!(" ⚠ {open} open orders will stay at the broker unmonitored.")
        }
    };
    Some(format!(
        "{name}: the broker login {when}. Log in again: \"tidings-trader login {name}\".{orders}"
    ))
}

/// Periodically checks all logins and sends reminders.
pub(crate) async fn run_reminder_loop(api: &Reloadable<Api>) -> Infallible {
    // Last reminder per account: the expiry, the day, and whether the login had expired.
    let mut reminded = BTreeMap::new();
    let mut problems_since = BTreeMap::new();
    loop {
        let (now, api) = (now_ms(), api.load_full());
        problems_since = report_login_problems(&api, &problems_since);
        for worker in &api.account_workers {
            let Some(expires_at) = api.oauth_flow.login_expires_at(&worker.account_name) else {
                continue;
            };
            let open = worker.orders.order_book().working_order_count();
            let this = (expires_at, now / DAY_MS, expires_at <= now);
            if let Some(text) = reminder_text(&worker.account_name, expires_at, open, now)
                && reminded.insert(worker.account_name.clone(), this) != Some(this)
            {
                tracing::warn!("{text}");
                let id = format!("{}:{}:{}", this.0, this.1, this.2);
                api.discord
                    .operator
                    .offer(&worker.account_name, EventSource::Login, &[(id, text)]);
            }
        }
        drop(api);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Posts each lasting login problem once. Takes and returns when each account's problem began.
fn report_login_problems(
    api: &Api,
    known: &BTreeMap<String, Instant>,
) -> BTreeMap<String, Instant> {
    let mut current = BTreeMap::new();
    for worker in &api.account_workers {
        let name = &worker.account_name;
        if worker.connection.is_working() {
            api.discord.forget_offer(name, EventSource::LoginProblem);
        }
        let Some(problem) = worker.connection.login_problem() else {
            continue;
        };
        let since = known.get(name).copied().unwrap_or_else(Instant::now);
        current.insert(name.clone(), since);
        let expires_at = api.oauth_flow.login_expires_at(name);
        let has_expiry_reminder = expires_at.is_some_and(|at| at <= now_ms());
        if since.elapsed() >= LOGIN_PROBLEM_DELAY && !has_expiry_reminder {
            let text = format!("{name}: ⚠ orders are neither sent nor monitored: {problem}");
            // The webhooks store the id, so a restart does not repeat the message.
            api.discord
                .offer(name, EventSource::LoginProblem, &[("login".into(), text)]);
        }
    }
    current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reminder_precedes_expiry_and_mentions_open_orders() {
        let text = |expires_at, open| reminder_text("ann", expires_at, open, 10 * DAY_MS);
        assert_eq!(text(13 * DAY_MS, 1), None);
        assert!(
            text(13 * DAY_MS - 1, 0)
                .unwrap()
                .contains("expires in 2 days")
        );
        assert!(text(10 * DAY_MS + 1, 0).unwrap().contains("within a day"));
        let over = text(9 * DAY_MS, 2).unwrap();
        assert!(
            over.contains("has expired") && over.contains("2 open orders"),
            "{over}"
        );
    }
}
