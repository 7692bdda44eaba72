//! IBKR sessions: logins, per-session state, and pending order confirmations.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_trading_common::{
    http::{self, HttpRequest, HttpResponse},
    order_types::OrderType,
};
use uuid::Uuid;

use super::{super::venue::SimulatedExchange, Credentials, parse::OrderSubmission};

/// Minimum time between requests for a rate-limited list.
const MIN_LIST_REQUEST_INTERVAL: Duration = Duration::from_millis(4_900);
/// Time for which pages of positions are cached.
const POSITION_CACHE_TTL: Duration = Duration::from_secs(60);
/// User name assumed for requests without a bearer token. Such requests are treated as coming
/// through IBKR's gateway, where a person has logged in.
const GATEWAY_USER: &str = "gateway";

#[derive(Debug, Default)]
pub(in super::super) struct Sessions {
    /// Maps each bearer token to its user.
    user_by_token: BTreeMap<String, String>,
    /// Users who have called `/iserver/accounts` in this session.
    users_with_initialized_session: BTreeSet<String>,
    /// Ids of the confirmation prompts that each user has suppressed.
    suppressed_prompts_by_user: BTreeMap<String, BTreeSet<String>>,
    /// Time of the last request for each rate-limited list, by user and path.
    last_list_request_times: BTreeMap<(String, String), Instant>,
    /// Pairs of user and list (`orders` or `trades`) requested in the current session. The first
    /// request for each returns an empty list.
    lists_requested_in_session: BTreeSet<(String, String)>,
    /// Number of orders that each user had when the current session began.
    earlier_session_order_count: BTreeMap<String, usize>,
    /// Cached positions of each user, with the time they were read.
    position_cache: BTreeMap<String, (Instant, Vec<Value>)>,
    /// Each user's pending confirmation: its reply id and the order.
    pending_confirmations: BTreeMap<String, (String, OrderSubmission)>,
}

impl Sessions {
    /// Returns the credentials of the account that a request belongs to.
    pub(super) fn credentials_for_request(&self, request: &HttpRequest) -> Option<Credentials> {
        self.credentials_for_token(request.bearer_token())
    }

    pub(super) fn credentials_for_token(&self, token: Option<&str>) -> Option<Credentials> {
        let user = match token {
            None => GATEWAY_USER,
            Some(token) => self.user_by_token.get(token)?,
        };
        Some((user.to_owned(), String::new()))
    }

    /// Starts a new session for a user who has `orders` orders so far.
    pub(super) fn start_new_session(&mut self, user: &str, orders: usize) {
        self.users_with_initialized_session.remove(user);
        self.suppressed_prompts_by_user.remove(user);
        self.pending_confirmations.remove(user);
        self.lists_requested_in_session
            .retain(|(owner, _)| owner != user);
        self.earlier_session_order_count
            .insert(user.to_owned(), orders);
    }

    /// Returns the number of orders placed in earlier sessions.
    pub(super) fn earlier_session_order_count(&self, user: &str) -> usize {
        self.earlier_session_order_count
            .get(user)
            .copied()
            .unwrap_or_default()
    }

    /// Marks a list as requested in this session, and returns whether it had been requested before.
    pub(super) fn mark_list_requested(&mut self, user: &str, path: &str) -> bool {
        !self
            .lists_requested_in_session
            .insert((user.to_owned(), path.to_owned()))
    }

    /// Returns a user's cached positions, calling `load` if the cache has expired.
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

    pub(super) fn invalidate_position_cache(&mut self, user: &str) {
        self.position_cache.remove(user);
    }

    pub(super) fn mark_initialized(&mut self, user: &str) {
        self.users_with_initialized_session.insert(user.to_owned());
    }

    pub(super) fn is_initialized(&self, user: &str) -> bool {
        self.users_with_initialized_session.contains(user)
    }

    /// Returns whether a rate-limited list may be requested now, and if so records the request.
    pub(super) fn try_acquire_list_request_permit(&mut self, user: &str, path: &str) -> bool {
        let key = (user.to_owned(), path.to_owned());
        let last = self.last_list_request_times.get(&key);
        let has_waited = last.is_none_or(|last| last.elapsed() >= MIN_LIST_REQUEST_INTERVAL);
        if has_waited {
            self.last_list_request_times.insert(key, Instant::now());
        }
        has_waited
    }

    pub(super) fn suppress_prompts(&mut self, user: &str, ids: &Value) {
        let ids = ids.as_array().into_iter().flatten();
        let ids = ids.filter_map(Value::as_str).map(str::to_owned);
        let suppressed = self
            .suppressed_prompts_by_user
            .entry(user.to_owned())
            .or_default();
        suppressed.extend(ids);
    }

    /// Returns the confirmation prompt for an order, if it needs one, and stores the order as
    /// pending.
    pub(super) fn request_confirmation(
        &mut self,
        user: &str,
        submission: &OrderSubmission,
    ) -> Option<Value> {
        self.pending_confirmations.remove(user);
        let order = submission.order_request();
        let stop = order.oco_stop_leg.as_ref().map(|(stop, _)| *stop);
        let (id, text) = match stop.unwrap_or(order.order_type) {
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
        let suppressed = self.suppressed_prompts_by_user.get(user);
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

    /// Removes and returns the pending order with this reply id.
    pub(super) fn take_unconfirmed_order(
        &mut self,
        user: &str,
        reply: &str,
    ) -> Option<OrderSubmission> {
        let pending = self.pending_confirmations.get(user);
        pending.filter(|(pending, _)| pending == reply)?;
        self.pending_confirmations
            .remove(user)
            .map(|(_, submission)| submission)
    }
}

/// Decodes the claims of a JWT without verifying its signature.
fn decode_unverified_jwt_claims(jwt: &str) -> Option<Value> {
    let body = URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&body).ok()
}

/// Issues the OAuth access token for a client assertion, the first step of a login.
pub(super) fn issue_access_token(request: &HttpRequest) -> HttpResponse {
    let form = request.parse_form_body();
    let jwt = form
        .get("client_assertion")
        .and_then(|jwt| decode_unverified_jwt_claims(jwt));
    match jwt.is_some_and(|claims| claims["sub"].is_string()) {
        true => {
            let body = json!({
                "access_token": format!("{:032x}", fastrand::u128(..)),
                "token_type": "Bearer",
                "expires_in": 86_399,
                "scope": "sso-sessions.write",
            });
            http::json_response(StatusCode::OK, &body)
        }
        false => http::json_response(
            StatusCode::UNAUTHORIZED,
            &json!({"error": "invalid_client"}),
        ),
    }
}

/// Issues the token for a user's SSO session, the second step of a login.
pub(super) fn open_sso_session(venue: &SimulatedExchange, request: &HttpRequest) -> HttpResponse {
    let jwt = decode_unverified_jwt_claims(&String::from_utf8_lossy(request.body()));
    let user = jwt.and_then(|claims| claims["credential"].as_str().map(str::to_owned));
    let Some(user) = user.filter(|_| request.bearer_token().is_some()) else {
        return http::json_response(
            StatusCode::UNAUTHORIZED,
            &json!({"error": "invalid_request"}),
        );
    };
    let token = format!("{:032x}", fastrand::u128(..));
    venue
        .lock()
        .ibkr_sessions
        .user_by_token
        .insert(token.clone(), user);
    let body = json!({"active": true, "access_token": token, "token_type": "Bearer"});
    http::json_response(StatusCode::OK, &body)
}
