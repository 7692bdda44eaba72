//! Health of the accounts, and metrics.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_base::reloadable::Live;

use super::Api;
use crate::{
    account_worker::{AccountStanding, Desk, Notice},
    notifier::Notifier,
    order_json,
    timestamp::now_ms,
};

/// From one report to the node to the next, and the accounts in it.
const REPORTED: (Duration, usize) = (Duration::from_secs(2), 200);
const DAY: u64 = 24 * 3_600_000;
/// Users hear of the end of their login so many days before.
const REMINDED: u64 = 2;
/// The node is told so soon that it was heard.
const SOON: Duration = Duration::from_millis(100);

impl Api {
    /// The same with figures, and with what is wrong.
    pub(super) fn detailed_health(&self) -> (StatusCode, Value) {
        // Who asks for figures wants them most when something is wrong.
        let (_, mut shown) = self.health();
        for (name, value) in self.figures.shown().as_object().into_iter().flatten() {
            shown[name] = value.clone();
        }
        shown["discord"] = self.discord.shown();
        shown["accounts"] = self.desks.iter().map(|desk| self.account(desk)).collect();
        (StatusCode::OK, shown)
    }

    /// The same, now and then, for the node's admin page; those in trouble first, as it has no room for all. The
    /// node says what an admin wants there.
    pub(crate) async fn report(live: &Live<Self>, notifier: &Notifier, name: &str) -> Infallible {
        let mut obeyed: Vec<Value> = Vec::new();
        let mut reminded = BTreeMap::new();
        loop {
            let api = live.keep();
            api.remind(&mut reminded);
            let (_, mut shown) = api.detailed_health();
            if let Some(accounts) = shown["accounts"].as_array_mut() {
                accounts.sort_by_key(|it| it["state"] == "ok" && it["flattenResult"].is_null());
                accounts.truncate(REPORTED.1);
            }
            shown["accountsInAll"] = json!(api.desks.len());
            // Whoever may place orders may also end them.
            (shown["obeys"], shown["obeyed"]) = (json!(api.hook_secret.is_some()), json!(obeyed));
            // The next one has all that this one had. A node of before knows no reports.
            if let Ok(said) = notifier.report(name, &shown).await {
                let wanted = said["wanted"].as_array().into_iter().flatten();
                // The settings may have changed meanwhile.
                let api = live.keep();
                let wanted = wanted.filter(|_| api.hook_secret.is_some());
                obeyed = wanted.map(|wanted| api.obeys(wanted)).collect();
            }
            let is_heard = obeyed.is_empty();
            tokio::time::sleep(if is_heard { REPORTED.0 } else { SOON }).await;
        }
    }

    /// Tells users once a day that their login is about to end; `told` has for which end, on which
    /// day, and whether it had passed.
    fn remind(&self, told: &mut BTreeMap<String, (u64, u64, bool)>) {
        let now = now_ms();
        told.retain(|name, _| self.oauth.ends(name).is_some());
        for desk in &self.desks {
            let ends = self.oauth.ends(&desk.name);
            let Some(ends) = ends.filter(|ends| *ends < now + REMINDED * DAY) else {
                continue;
            };
            let has_ended = ends <= now;
            let this = (ends, now / DAY, has_ended);
            if told.insert(desk.name.clone(), this) == Some(this) {
                continue;
            }
            let when = order_json::moment(ends);
            desk.notice(Notice {
                id: format!(
                    "login:{ends}:{}{}",
                    now / DAY,
                    if has_ended { ":ended" } else { "" }
                ),
                kind: "login",
                order: None,
                text: match has_ended {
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
    fn obeys(&self, wanted: &Value) -> Value {
        let account = wanted["account"].as_str().unwrap_or_default();
        let desk = self.desks.iter().find(|desk| desk.name == account);
        let wish = serde_json::from_value(json!({
            "id": wanted["id"],
            "cancelOnly": wanted["cancelOnly"],
        }));
        // Whoever looks at the page sees there what has come of it.
        if let (Some(desk), Ok(wish)) = (desk, wish) {
            let _ = self.leave(desk, wish);
        }
        wanted["id"].clone()
    }

    /// Well, if orders can be carried out on all accounts.
    pub(super) fn health(&self) -> (StatusCode, Value) {
        let is_well =
            |desk: &Arc<Desk>| desk.standing() == AccountStanding::Good && desk.trouble().is_none();
        let mut connected = self
            .desks
            .iter()
            .filter(|desk| desk.standing() != AccountStanding::Disconnected);
        match connected.all(is_well) {
            true => (StatusCode::OK, json!({"status": "ok"})),
            false => (
                StatusCode::SERVICE_UNAVAILABLE,
                json!({"status": "trouble"}),
            ),
        }
    }
}
