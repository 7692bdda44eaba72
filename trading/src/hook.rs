//! The hook for orders from users' own clients, which the node calls as `docs/hooks.md` has it.

use hmac::{Hmac, KeyInit, Mac};
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::Sha256;

use crate::{
    account_worker::Desk,
    api::{Api, ApiFailure, Id, Outcome, from_object, list, missing, wrong},
    http::HttpRequest,
    order::Order,
    timestamp::now_ms,
};

/// A request that was signed longer ago is somebody's copy, in s.
const RECENT: u64 = 300;

#[derive(Deserialize)]
struct Told {
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Event {
    id: String,
    event: String,
    user: String,
    #[serde(default)]
    args: Vec<Value>,
}

/// The argument of `order:cancel`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cancel {
    id: Id,
    account: Option<String>,
}

impl Api {
    /// Does what clients ask for; each hears what came of it.
    pub(crate) async fn hook(&self, asked: &HttpRequest) -> Outcome {
        let secret = self
            .hook_secret
            .as_ref()
            .ok_or_else(|| missing("hook_secret"))?;
        let signature = asked.header("tidings-signature").unwrap_or_default();
        if !is_signed(secret.expose(), signature, asked.body(), now_ms() / 1_000) {
            let message = "the signature is none of this hook_secret, or old".to_owned();
            return Err((StatusCode::UNAUTHORIZED, "unauthorized", message));
        }
        let told: Told = asked.json().map_err(wrong)?;
        let mut results = Vec::new();
        for event in told.events {
            let result = match self.obey(&event).await {
                Ok(answer) => json!({"id": event.id, "ack": [answer]}),
                Err((_, code, message)) => {
                    json!({"id": event.id, "refuse": {"code": code, "message": message}})
                }
            };
            results.push(result);
        }
        Ok((StatusCode::OK, json!({ "results": results })))
    }

    async fn obey(&self, event: &Event) -> Result<Value, ApiFailure> {
        if event.args.len() > 1 {
            return Err(wrong("an event takes one argument: an object".into()));
        }
        let mut wanted = event.args.first().cloned().unwrap_or_default();
        match event.event.as_str() {
            "order:place" => {
                let named = taken(&mut wanted, "account");
                let mut desks = self.desks_of(event, named);
                let desk = desks
                    .next()
                    .ok_or_else(|| missing("such account of yours"))?;
                if desks.next().is_some() {
                    let message = "you have several accounts: name one as `account`";
                    return Err(wrong(message.into()));
                }
                let (_, order) = self.place(desk, from_object(wanted)?).await?;
                Ok(json!({"ok": true, "order": order}))
            }
            "order:cancel" => {
                let Cancel {
                    id: Id(id),
                    account,
                } = from_object(wanted)?;
                let (desk, _) = self.theirs(event, &id)?;
                if account.is_some_and(|account| account != desk.name) {
                    return Err(missing("such order in that account"));
                }
                let (_, order) = self.cancel(desk, &id).await?;
                Ok(json!({"ok": true, "order": order}))
            }
            "order:replace" => {
                let id = taken(&mut wanted, "id");
                let id = id.and_then(|id| serde_json::from_value(id).ok());
                let id = id.map_or_else(String::new, |Id(id)| id);
                let change = from_object(wanted)?;
                let (desk, order) = self.theirs(event, &id)?;
                let (_, order) = self.replace(desk, &order, &change).await?;
                Ok(json!({"ok": true, "order": order}))
            }
            "order:list" => {
                let desks = self.desks_of(event, None);
                let orders = desks.flat_map(|desk| list(desk, true, usize::MAX));
                Ok(json!({"ok": true, "orders": orders.collect::<Vec<_>>()}))
            }
            "order:flatten" => {
                let named = taken(&mut wanted, "account");
                let desks: Vec<&Desk> = self.desks_of(event, named).collect();
                let begun = self.leave_all(&desks, &from_object(wanted)?)?;
                let exits = begun.iter().map(|(desk, it)| desk.flattening_shown(it));
                let exits: Vec<Value> = exits.collect();
                match exits.is_empty() {
                    true => Err(missing("such account of yours")),
                    false => Ok(json!({"ok": true, "accounts": exits})),
                }
            }
            other => Err(missing(&format!(
                "event {other:?}: order:place, order:replace, order:cancel, order:list, order:flatten"
            ))),
        }
    }

    /// The accounts of whoever asks, or the one that is named.
    fn desks_of(&self, event: &Event, named: Option<Value>) -> impl Iterator<Item = &Desk> {
        let theirs = self.desks.iter().map(|desk| &**desk);
        theirs.filter(move |desk| {
            let is_meant = named.as_ref().is_none_or(|named| *named == *desk.name);
            desk.account.user == event.user && is_meant
        })
    }

    /// An order of whoever asks.
    fn theirs(&self, event: &Event, id: &str) -> Result<(&Desk, Order), ApiFailure> {
        let mut desks = self.desks.iter();
        let found = desks.find_map(|desk| {
            let order = desk.book().order(id)?.clone();
            (desk.account.user == event.user).then_some((&**desk, order))
        });
        found.ok_or_else(|| missing("such order of yours"))
    }
}

/// Takes a field out of what is wanted.
fn taken(wanted: &mut Value, name: &str) -> Option<Value> {
    wanted.as_object_mut()?.remove(name)
}

/// Whether somebody who knows the secret has signed this body, a moment ago.
fn is_signed(secret: &str, signature: &str, body: &[u8], now: u64) -> bool {
    let part = |name: &str| {
        signature
            .split(',')
            .find_map(|part| part.strip_prefix(name))
    };
    let (Some(at), Some(shown)) = (part("t="), part("v1=")) else {
        return false;
    };
    let is_recent = at.parse().is_ok_and(|at: u64| at.abs_diff(now) < RECENT);
    let digits = shown.as_bytes().chunks(2);
    let bytes = digits.map(|two| u8::from_str_radix(std::str::from_utf8(two).ok()?, 16).ok());
    let Some(bytes) = bytes.collect::<Option<Vec<u8>>>() else {
        return false;
    };
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("keys have any length");
    mac.update(format!("{at}.").as_bytes());
    mac.update(body);
    is_recent && mac.verify_slice(&bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_signed_a_moment_ago_counts() {
        // printf '1790000000.{}' | openssl dgst -sha256 -hmac secret
        let good =
            "t=1790000000,v1=d0cadd434460d4af55e7ab90d79c1802591d7001a77c9e06471d0e3ec8cc85ae";
        let now = 1_790_000_010;
        assert!(is_signed("secret", good, b"{}", now));
        assert!(!is_signed("secret", good, b"{}", now + RECENT));
        assert!(!is_signed("secret", good, b"{ }", now));
        assert!(!is_signed("other", good, b"{}", now));
        let bad = [
            "",
            "t=1790000000",
            "t=1790000000,v1=",
            "t=1790000000,v1=d0c",
            "t=x,v1=é",
        ];
        assert!(bad.iter().all(|bad| !is_signed("secret", bad, b"{}", now)));
    }
}
