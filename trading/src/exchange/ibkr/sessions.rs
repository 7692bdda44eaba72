//! Sessions: who is logged in, and questions that wait for a yes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::StatusCode;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{super::venue::Floor, Login, parse::Submission};
use crate::{
    http::{self, HttpRequest, HttpResponse},
    order_types::Kind,
};

/// From one list to the next.
const RARE: Duration = Duration::from_millis(4_900);
/// Pages of positions are so old.
const CACHED: Duration = Duration::from_secs(60);
/// Whoever comes without a login comes through the gateway, where a person has logged in.
const GATEWAY: &str = "gateway";

#[derive(Debug, Default)]
pub(in super::super) struct Sessions {
    /// By the token that requests carry.
    tokens: BTreeMap<String, String>,
    /// Those who have asked for their accounts.
    known: BTreeSet<String>,
    /// What each is not asked any more.
    suppressed: BTreeMap<String, BTreeSet<String>>,
    /// When each has had a list that can be had once in a while.
    listed: BTreeMap<(String, String), Instant>,
    /// The lists that each has asked for in this session: before that, they are empty.
    primed: BTreeSet<(String, String)>,
    /// How many orders each had when this session began.
    before: BTreeMap<String, usize>,
    /// What each held a while ago.
    held: BTreeMap<String, (Instant, Vec<Value>)>,
    /// The question that each has to answer, and the order that it is about.
    questions: BTreeMap<String, (String, Submission)>,
}

impl Sessions {
    /// Whose account a request is about.
    pub(super) fn of_request(&self, asked: &HttpRequest) -> Option<Login> {
        self.of_token(asked.token())
    }

    pub(super) fn of_token(&self, token: Option<&str>) -> Option<Login> {
        let user = match token {
            None => GATEWAY,
            Some(token) => self.tokens.get(token)?,
        };
        Some((user.to_owned(), String::new()))
    }

    /// Another session begins for somebody with so many orders.
    pub(super) fn renew(&mut self, user: &str, orders: usize) {
        self.known.remove(user);
        self.suppressed.remove(user);
        self.questions.remove(user);
        self.primed.retain(|(of, _)| of != user);
        self.before.insert(user.to_owned(), orders);
    }

    /// How many orders an earlier session has left.
    pub(super) fn before(&self, user: &str) -> usize {
        self.before.get(user).copied().unwrap_or_default()
    }

    /// Whether this session has asked for this list before.
    pub(super) fn is_primed(&mut self, user: &str, path: &str) -> bool {
        !self.primed.insert((user.to_owned(), path.to_owned()))
    }

    /// What somebody held when it was last looked at, so long ago at most.
    pub(super) fn held(&mut self, user: &str, now: impl FnOnce() -> Vec<Value>) -> &[Value] {
        self.held.retain(|_, (at, _)| at.elapsed() < CACHED);
        let held = self.held.entry(user.to_owned());
        &held.or_insert_with(|| (Instant::now(), now())).1
    }

    pub(super) fn forget_held(&mut self, user: &str) {
        self.held.remove(user);
    }

    pub(super) fn has_asked(&mut self, user: &str) {
        self.known.insert(user.to_owned());
    }

    pub(super) fn may_ask(&self, user: &str) -> bool {
        self.known.contains(user)
    }

    /// Whether a list can be had again.
    pub(super) fn has_waited(&mut self, user: &str, path: &str) -> bool {
        let key = (user.to_owned(), path.to_owned());
        let last = self.listed.get(&key);
        let has_waited = last.is_none_or(|last| last.elapsed() >= RARE);
        if has_waited {
            self.listed.insert(key, Instant::now());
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
    pub(super) fn question(&mut self, user: &str, wanted: &Submission) -> Option<Value> {
        self.questions.remove(user);
        let wish = wanted.wish();
        let stop = wish.or_stop.as_ref().map(|(stop, _)| *stop);
        let (id, text) = match stop.unwrap_or(wish.kind) {
            Kind::Market => return None,
            Kind::Stop { .. } | Kind::Trail(_) => (
                "o10331",
                "You are about to submit a stop order. Are you sure you want to submit this order?",
            ),
            Kind::Limit { .. } | Kind::StopLimit { .. } => (
                "o354",
                "You are submitting an order without market data. Are you sure you want to submit this order?",
            ),
        };
        let suppressed = self.suppressed.get(user);
        if suppressed.is_some_and(|suppressed| suppressed.contains(id)) {
            return None;
        }
        let reply = Uuid::from_u128(fastrand::u128(..)).to_string();
        let held = (reply.clone(), wanted.clone());
        self.questions.insert(user.to_owned(), held);
        Some(json!([{
            "id": reply,
            "message": [text],
            "isSuppressed": false,
            "messageIds": [id],
            "messageOptions": ["Yes", "No"],
        }]))
    }

    /// The order that a question was about.
    pub(super) fn answered(&mut self, user: &str, reply: &str) -> Option<Submission> {
        let held = self.questions.get(user);
        held.filter(|(held, _)| held == reply)?;
        self.questions.remove(user).map(|(_, wanted)| wanted)
    }
}

/// What a signed text says of itself; whether the signature is right is not looked at.
fn claims(signed: &str) -> Option<Value> {
    let body = URL_SAFE_NO_PAD.decode(signed.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&body).ok()
}

/// The first token, for a program that proves who it is.
pub(super) fn token(asked: &HttpRequest) -> HttpResponse {
    let said = asked.form();
    let signed = said
        .get("client_assertion")
        .and_then(|signed| claims(signed));
    match signed.is_some_and(|claims| claims["sub"].is_string()) {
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
pub(super) fn sso(floor: &Floor, asked: &HttpRequest) -> HttpResponse {
    let signed = claims(&String::from_utf8_lossy(asked.body()));
    let user = signed.and_then(|claims| claims["credential"].as_str().map(str::to_owned));
    let Some(user) = user.filter(|_| asked.token().is_some()) else {
        return http::json(
            StatusCode::UNAUTHORIZED,
            &json!({"error": "invalid_request"}),
        );
    };
    let token = format!("{:032x}", fastrand::u128(..));
    floor.lock().ibkr.tokens.insert(token.clone(), user);
    let body = json!({"active": true, "access_token": token, "token_type": "Bearer"});
    http::json(StatusCode::OK, &body)
}
