//! Sessions: who is logged in, and questions that wait for a yes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::StatusCode;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{super::venue::Venue, Credentials, parse::Submission};
use crate::{
    http::{self, HttpRequest, HttpResponse},
    order_types::OrderType,
};

/// From one list to the next.
const MIN_LIST_INTERVAL: Duration = Duration::from_millis(4_900);
/// Pages of positions are so old.
const POSITION_CACHE_TTL: Duration = Duration::from_secs(60);
/// Whoever comes without a login comes through the gateway, where a person has logged in.
const GATEWAY_USER: &str = "gateway";

#[derive(Debug, Default)]
pub(in super::super) struct Sessions {
    /// By the token that requests carry.
    tokens: BTreeMap<String, String>,
    /// Those who have asked for their accounts.
    initialized: BTreeSet<String>,
    /// What each is not asked any more.
    suppressed: BTreeMap<String, BTreeSet<String>>,
    /// When each has had a list that can be had once in a while.
    listed_at: BTreeMap<(String, String), Instant>,
    /// The lists that each has asked for in this session: before that, they are empty.
    primed: BTreeSet<(String, String)>,
    /// How many orders each had when this session began.
    prior_order_count: BTreeMap<String, usize>,
    /// What each held a while ago.
    position_cache: BTreeMap<String, (Instant, Vec<Value>)>,
    /// The question that each has to answer, and the order that it is about.
    pending_confirmations: BTreeMap<String, (String, Submission)>,
}

impl Sessions {
    /// Whose account a request is about.
    pub(super) fn credentials_for_request(&self, request: &HttpRequest) -> Option<Credentials> {
        self.credentials_for_token(request.bearer_token())
    }

    pub(super) fn credentials_for_token(&self, token: Option<&str>) -> Option<Credentials> {
        let user = match token {
            None => GATEWAY_USER,
            Some(token) => self.tokens.get(token)?,
        };
        Some((user.to_owned(), String::new()))
    }

    /// Another session begins for somebody with so many orders.
    pub(super) fn renew(&mut self, user: &str, orders: usize) {
        self.initialized.remove(user);
        self.suppressed.remove(user);
        self.pending_confirmations.remove(user);
        self.primed.retain(|(owner, _)| owner != user);
        self.prior_order_count.insert(user.to_owned(), orders);
    }

    /// How many orders an earlier session has left.
    pub(super) fn prior_order_count(&self, user: &str) -> usize {
        self.prior_order_count
            .get(user)
            .copied()
            .unwrap_or_default()
    }

    /// Whether this session has asked for this list before.
    pub(super) fn prime_list(&mut self, user: &str, path: &str) -> bool {
        !self.primed.insert((user.to_owned(), path.to_owned()))
    }

    /// What somebody held when it was last looked at, so long ago at most.
    pub(super) fn position_cache(
        &mut self,
        user: &str,
        load: impl FnOnce() -> Vec<Value>,
    ) -> &[Value] {
        self.position_cache
            .retain(|_, (at, _)| at.elapsed() < POSITION_CACHE_TTL);
        let cached_positions = self.position_cache.entry(user.to_owned());
        &cached_positions
            .or_insert_with(|| (Instant::now(), load()))
            .1
    }

    pub(super) fn invalidate_positions(&mut self, user: &str) {
        self.position_cache.remove(user);
    }

    pub(super) fn mark_initialized(&mut self, user: &str) {
        self.initialized.insert(user.to_owned());
    }

    pub(super) fn is_initialized(&self, user: &str) -> bool {
        self.initialized.contains(user)
    }

    /// Whether a list can be had again.
    pub(super) fn try_acquire_list(&mut self, user: &str, path: &str) -> bool {
        let key = (user.to_owned(), path.to_owned());
        let last = self.listed_at.get(&key);
        let has_waited = last.is_none_or(|last| last.elapsed() >= MIN_LIST_INTERVAL);
        if has_waited {
            self.listed_at.insert(key, Instant::now());
        }
        has_waited
    }

    pub(super) fn suppress(&mut self, user: &str, ids: &Value) {
        let ids = ids.as_array().into_iter().flatten();
        let ids = ids.filter_map(Value::as_str).map(str::to_owned);
        let suppressed = self.suppressed.entry(user.to_owned()).or_default();
        suppressed.extend(ids);
    }

    /// What is asked back before an order is taken, if anything is.
    pub(super) fn request_confirmation(
        &mut self,
        user: &str,
        submission: &Submission,
    ) -> Option<Value> {
        self.pending_confirmations.remove(user);
        let order = submission.order_request();
        let stop = order.oco_stop.as_ref().map(|(stop, _)| *stop);
        let (id, text) = match stop.unwrap_or(order.kind) {
            OrderType::Market => return None,
            OrderType::Stop { .. } | OrderType::TrailingStop(_) => (
                "o10331",
                "You are about to submit a stop order. Are you sure you want to submit this order?",
            ),
            OrderType::Limit { .. } | OrderType::StopLimit { .. } => (
                "o354",
                "You are submitting an order without market data. Are you sure you want to submit this order?",
            ),
        };
        let suppressed = self.suppressed.get(user);
        if suppressed.is_some_and(|suppressed| suppressed.contains(id)) {
            return None;
        }
        let reply = Uuid::from_u128(fastrand::u128(..)).to_string();
        let pending = (reply.clone(), submission.clone());
        self.pending_confirmations.insert(user.to_owned(), pending);
        Some(json!([{
            "id": reply,
            "message": [text],
            "isSuppressed": false,
            "messageIds": [id],
            "messageOptions": ["Yes", "No"],
        }]))
    }

    /// The order that a question was about.
    pub(super) fn take_confirmation(&mut self, user: &str, reply: &str) -> Option<Submission> {
        let pending = self.pending_confirmations.get(user);
        pending.filter(|(pending, _)| pending == reply)?;
        self.pending_confirmations
            .remove(user)
            .map(|(_, submission)| submission)
    }
}

/// What a signed text says of itself; whether the signature is right is not looked at.
fn unverified_claims(jwt: &str) -> Option<Value> {
    let body = URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&body).ok()
}

/// The first token, for a program that proves who it is.
pub(super) fn token(request: &HttpRequest) -> HttpResponse {
    let form = request.form();
    let jwt = form
        .get("client_assertion")
        .and_then(|jwt| unverified_claims(jwt));
    match jwt.is_some_and(|claims| claims["sub"].is_string()) {
        true => {
            let body = json!({
                "access_token": format!("{:032x}", fastrand::u128(..)),
                "token_type": "Bearer",
                "expires_in": 86_399,
                "scope": "sso-sessions.write",
            });
            http::json(StatusCode::OK, &body)
        }
        false => http::json(
            StatusCode::UNAUTHORIZED,
            &json!({"error": "invalid_client"}),
        ),
    }
}

/// The second one, for a user's session.
pub(super) fn open_sso_session(venue: &Venue, request: &HttpRequest) -> HttpResponse {
    let jwt = unverified_claims(&String::from_utf8_lossy(request.body()));
    let user = jwt.and_then(|claims| claims["credential"].as_str().map(str::to_owned));
    let Some(user) = user.filter(|_| request.bearer_token().is_some()) else {
        return http::json(
            StatusCode::UNAUTHORIZED,
            &json!({"error": "invalid_request"}),
        );
    };
    let token = format!("{:032x}", fastrand::u128(..));
    venue.lock().ibkr.tokens.insert(token.clone(), user);
    let body = json!({"active": true, "access_token": token, "token_type": "Bearer"});
    http::json(StatusCode::OK, &body)
}
