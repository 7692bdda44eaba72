//! Logins, and the tokens that stand for them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::StatusCode;
use serde_json::json;

use super::{
    super::{
        consent::{self, Codes, Login, random_text},
        venue::{Floor, State},
    },
    quirks::Manners,
};
use crate::http::{self, HttpRequest, HttpResponse};

/// How long they hold: what requests are made with, what renews that.
const ACCESS: Duration = Duration::from_secs(30 * 60);
const RENEWAL: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Clone, Debug)]
struct Token {
    login: Login,
    /// For whose program it is.
    client: String,
    until: Instant,
}

/// By what each is said to be.
#[derive(Debug, Default)]
pub(in super::super) struct Logins {
    accesses: BTreeMap<String, Token>,
    renewals: BTreeMap<String, Token>,
    /// By the key of the login's account.
    manners: BTreeMap<String, Manners>,
}

impl Logins {
    /// Whose account a request is about.
    pub(super) fn of_token(&self, token: &str) -> Option<Login> {
        let found = self.accesses.get(token)?;
        let is_good = found.until > Instant::now() && !self.manners(&found.login.0).ended;
        is_good.then(|| found.login.clone())
    }

    /// How the broker deals with a login.
    pub(super) fn manners(&self, key: &str) -> Manners {
        self.manners.get(key).cloned().unwrap_or_default()
    }

    /// Deals otherwise with a login from now on.
    pub(in super::super) fn behave(&mut self, key: &str, manners: Manners) {
        self.manners.insert(key.to_owned(), manners);
    }

    /// New tokens for a code or a renewal; the second one is for the next renewal.
    fn trade(
        &mut self,
        codes: &mut Codes,
        kind: &str,
        given: &str,
        client: &str,
    ) -> Option<(String, String)> {
        let now = Instant::now();
        let held = match kind {
            "authorization_code" => Token {
                login: codes.redeem(given, client)?,
                client: client.to_owned(),
                until: now,
            },
            "refresh_token" => self.renewals.get(given)?.clone(),
            _ => return None,
        };
        let is_over = kind == "refresh_token" && self.manners(&held.login.0).ended;
        if is_over || held.until < now || held.client != client {
            return None;
        }
        let (access, renewal) = (format!("I0.{}@", random_text()), given.to_owned());
        let renewal = match kind {
            // Its week goes on.
            "refresh_token" => renewal,
            _ => {
                if let Some(manners) = self.manners.get_mut(&held.login.0) {
                    manners.ended = false;
                }
                let renewal = random_text();
                let token = Token {
                    until: now + RENEWAL,
                    ..held.clone()
                };
                // A new login ends the one before.
                self.renewals.retain(|_, old| old.login != held.login);
                self.accesses.retain(|_, old| old.login != held.login);
                self.renewals.insert(renewal.clone(), token);
                renewal
            }
        };
        let token = Token {
            until: now + ACCESS,
            ..held
        };
        self.accesses.insert(access.clone(), token);
        Some((access, renewal))
    }
}

/// Answers to `/v1/oauth/…`.
pub(super) fn answer(floor: &Floor, asked: &HttpRequest, what: &str) -> HttpResponse {
    match (asked.method.as_str(), what) {
        (_, "authorize") => consent::authorize(floor, asked),
        ("POST", "token") => token(floor, asked),
        _ => http::nothing(StatusCode::NOT_FOUND),
    }
}

fn token(floor: &Floor, asked: &HttpRequest) -> HttpResponse {
    let basic = asked.header("authorization").unwrap_or_default();
    let basic = STANDARD.decode(basic.strip_prefix("Basic ").unwrap_or_default());
    let basic = String::from_utf8(basic.unwrap_or_default()).unwrap_or_default();
    let basic = basic.split_once(':');
    let Some((client, _)) = basic.filter(|(_, secret)| !secret.is_empty()) else {
        let body = json!({"error": "invalid_client"});
        return http::json(StatusCode::UNAUTHORIZED, &body);
    };
    let said = asked.form();
    let field = |name: &str| said.get(name).cloned().unwrap_or_default();
    let kind = field("grant_type");
    let given = match kind.as_str() {
        "refresh_token" => field("refresh_token"),
        _ => field("code"),
    };
    let State { schwab, codes, .. } = &mut *floor.lock();
    match schwab.trade(codes, &kind, &given, client) {
        Some((access, renewal)) => {
            let body = json!({
                "expires_in": ACCESS.as_secs(),
                "token_type": "Bearer",
                "scope": "api",
                "refresh_token": renewal,
                "access_token": access,
                "id_token": random_text(),
            });
            http::json(StatusCode::OK, &body)
        }
        None => {
            let why = r#"400 Bad Request: "{"error":"refresh_token_authentication_error"}""#;
            let body = json!({"error": "unsupported_token_type", "error_description": why});
            http::json(StatusCode::BAD_REQUEST, &body)
        }
    }
}
