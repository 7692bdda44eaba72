//! Webhook through which the gateway forwards order events from users' clients (see
//! `docs/hooks.md`).

use hmac::{Hmac, KeyInit, Mac};
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::Sha256;
use tidings_trading_common::{
    http::{ErrorDetail, HttpRequest},
    timestamp::now_ms,
};

use crate::{
    account_worker::AccountWorker,
    api::{
        Api, ApiError, ApiResult, CallerSuppliedId, bad_request_error, deserialize_json_object,
        find_order_among, list_orders, not_found_error,
    },
    order::Order,
    responses::{FlattenJobBody, ListedOrderBody, OrderBody, to_json},
};

/// Maximum age of a signature. Older requests are rejected as replays.
const MAX_SIGNATURE_AGE_SECS: u64 = 300;

#[derive(Deserialize)]
struct HookPayload {
    events: Vec<HookEvent>,
}

#[derive(Deserialize)]
struct HookEvent {
    id: String,
    #[serde(rename = "event")]
    event_name: String,
    user: String,
    #[serde(default)]
    args: Vec<Value>,
}

/// Argument of `order:cancel`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CancelOrderArgs {
    id: CallerSuppliedId,
    account: Option<String>,
}

#[derive(Serialize)]
struct HookResponse {
    results: Vec<EventResult>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum EventResult {
    Accepted { id: String, ack: [Ack; 1] },
    Refused { id: String, refuse: ErrorDetail },
}

/// Argument of the acknowledgement that the client receives.
#[derive(Serialize)]
struct Ack {
    ok: bool,
    #[serde(flatten)]
    data: AckData,
}

/// Result of an event, in a field that is named after the variant.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum AckData {
    Order(Box<OrderBody>),
    Orders(Vec<ListedOrderBody>),
    Accounts(Vec<FlattenJobBody>),
}

impl Api {
    /// Verifies the signature, handles each event, and returns an acknowledgement or refusal for
    /// each.
    pub(crate) async fn handle_hook(&self, request: &HttpRequest) -> ApiResult {
        if self.hook_secrets.is_empty() {
            return Err(not_found_error("hook_secret"));
        }
        let signature = request.header("tidings-signature").unwrap_or_default();
        let (body, now) = (request.body(), now_ms() / 1_000);
        let mut secrets = self.hook_secrets.iter();
        if !secrets.any(|secret| verify_signature(secret.expose(), signature, body, now)) {
            let message = "the signature does not match hook_secret, or has expired".to_owned();
            return Err((StatusCode::UNAUTHORIZED, "unauthorized", message));
        }
        let payload: HookPayload = request.parse_json_body().map_err(bad_request_error)?;
        let mut results = Vec::new();
        for event in payload.events {
            let result = match self.handle_hook_event(&event).await {
                Ok(data) => EventResult::Accepted {
                    id: event.id,
                    ack: [Ack { ok: true, data }],
                },
                Err((_, code, message)) => EventResult::Refused {
                    id: event.id,
                    refuse: ErrorDetail {
                        code: code.into(),
                        message,
                    },
                },
            };
            results.push(result);
        }
        Ok((StatusCode::OK, to_json(HookResponse { results })))
    }

    async fn handle_hook_event(&self, event: &HookEvent) -> Result<AckData, ApiError> {
        if event.args.len() > 1 {
            return Err(bad_request_error("an event takes one argument: an object"));
        }
        let mut argument = event.args.first().cloned().unwrap_or_default();
        match event.event_name.as_str() {
            "order:place" => {
                let named = take_field(&mut argument, "account");
                let mut workers = self.account_workers_for_event(event, named);
                let worker = workers
                    .next()
                    .ok_or_else(|| not_found_error("such account for this user"))?;
                if workers.next().is_some() {
                    let message = "you have several accounts: specify one in `account`";
                    return Err(bad_request_error(message));
                }
                let (_, order) = self
                    .place_order(worker, deserialize_json_object(argument)?)
                    .await?;
                Ok(AckData::Order(order.into()))
            }
            "order:cancel" => {
                let CancelOrderArgs {
                    id: CallerSuppliedId(id),
                    account,
                } = deserialize_json_object(argument)?;
                let (worker, _) =
                    self.find_user_order_for_event(event, account.map(Value::from), &id)?;
                let (_, order) = self.cancel_order(worker, &id).await?;
                Ok(AckData::Order(order.into()))
            }
            "order:replace" => {
                let id = take_field(&mut argument, "id");
                let id = id.and_then(|id| serde_json::from_value(id).ok());
                let id = id.map_or_else(String::new, |CallerSuppliedId(id)| id);
                let named = take_field(&mut argument, "account");
                let change = deserialize_json_object(argument)?;
                let (worker, order) = self.find_user_order_for_event(event, named, &id)?;
                let (_, order) = self.replace_order(worker, &order, &change).await?;
                Ok(AckData::Order(order.into()))
            }
            "order:list" => {
                let workers = self.account_workers_for_event(event, None);
                let orders = workers.flat_map(|worker| list_orders(worker, true, usize::MAX));
                Ok(AckData::Orders(orders.collect()))
            }
            "order:flatten" => {
                let named = take_field(&mut argument, "account");
                let workers: Vec<&AccountWorker> =
                    self.account_workers_for_event(event, named).collect();
                let started =
                    self.start_flatten_for_accounts(&workers, &deserialize_json_object(argument)?)?;
                let jobs = started
                    .iter()
                    .map(|(worker, it)| worker.flattener.flatten_job_json(it));
                let jobs: Vec<_> = jobs.collect();
                match jobs.is_empty() {
                    true => Err(not_found_error("such account for this user")),
                    false => Ok(AckData::Accounts(jobs)),
                }
            }
            other => Err(not_found_error(&format!(
                "event {other:?}: order:place, order:replace, order:cancel, order:list, order:flatten"
            ))),
        }
    }

    /// Returns the workers of the event's user, optionally only the named account's.
    fn account_workers_for_event(
        &self,
        event: &HookEvent,
        named: Option<Value>,
    ) -> impl Iterator<Item = &AccountWorker> {
        let workers = self.account_workers.iter().map(|worker| &**worker);
        workers.filter(move |worker| {
            let is_selected = named
                .as_ref()
                .is_none_or(|named| *named == *worker.account_name);
            worker.account_settings.gateway_user == event.user && is_selected
        })
    }

    /// Finds an order among the accounts of the event's user.
    fn find_user_order_for_event(
        &self,
        event: &HookEvent,
        named: Option<Value>,
        id: &str,
    ) -> Result<(&AccountWorker, Order), ApiError> {
        let missing = match named {
            Some(_) => "such order in that account",
            None => "such order for this user",
        };
        find_order_among(self.account_workers_for_event(event, named), id)?
            .ok_or_else(|| not_found_error(missing))
    }
}

/// Removes and returns a field of a JSON object.
fn take_field(argument: &mut Value, name: &str) -> Option<Value> {
    argument.as_object_mut()?.remove(name)
}

/// Returns whether `signature` is a valid, recent HMAC of `body`.
fn verify_signature(secret: &str, signature: &str, body: &[u8], now: u64) -> bool {
    let part = |name: &str| {
        signature
            .split(',')
            .find_map(|part| part.strip_prefix(name))
    };
    let (Some(at), Some(presented)) = (part("t="), part("v1=")) else {
        return false;
    };
    let is_recent = at
        .parse()
        .is_ok_and(|at: u64| at.abs_diff(now) < MAX_SIGNATURE_AGE_SECS);
    let digits = presented.as_bytes().chunks(2);
    let bytes = digits.map(|two| u8::from_str_radix(std::str::from_utf8(two).ok()?, 16).ok());
    let Some(bytes) = bytes.collect::<Option<Vec<u8>>>() else {
        return false;
    };
    let mut mac =
        Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC accepts keys of any length");
    mac.update(format!("{at}.").as_bytes());
    mac.update(body);
    is_recent && mac.verify_slice(&bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_valid_signature_is_accepted() {
        // printf '1790000000.{}' | openssl dgst -sha256 -hmac secret
        let good =
            "t=1790000000,v1=d0cadd434460d4af55e7ab90d79c1802591d7001a77c9e06471d0e3ec8cc85ae";
        let now = 1_790_000_010;
        assert!(verify_signature("secret", good, b"{}", now));
        assert!(!verify_signature(
            "secret",
            good,
            b"{}",
            now + MAX_SIGNATURE_AGE_SECS
        ));
        assert!(!verify_signature("secret", good, b"{ }", now));
        assert!(!verify_signature("other", good, b"{}", now));
        let bad = [
            "",
            "t=1790000000",
            "t=1790000000,v1=",
            "t=1790000000,v1=d0c",
            "t=x,v1=é",
        ];
        assert!(
            bad.iter()
                .all(|bad| !verify_signature("secret", bad, b"{}", now))
        );
    }
}
