//! Schwab's OAuth logins, with their access and refresh tokens.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::StatusCode;
use serde_json::json;
use tidings_trading_common::http::{self, HttpRequest, HttpResponse};
use tokio::sync::oneshot;

use super::{
    super::{
        consent::{self, AuthorizationCodes, Credentials, random_token},
        venue::{ExchangeState, SimulatedExchange},
    },
    quirks::LoginQuirks,
};

/// Lifetime of an access token.
const ACCESS_TOKEN_TTL: Duration = Duration::from_secs(30 * 60);
const REFRESH_TOKEN_TTL: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Clone, Debug)]
struct IssuedToken {
    credentials: Credentials,
    /// OAuth client that the token was issued to.
    oauth_client_id: String,
    expires_at: Instant,
}

/// Issued tokens, keyed by their value, and each login's quirks.
#[derive(Debug, Default)]
pub(in super::super) struct OAuthLogins {
    access_tokens: BTreeMap<String, IssuedToken>,
    refresh_tokens: BTreeMap<String, IssuedToken>,
    /// Quirks enabled for each login, keyed by the login's account key.
    quirks: BTreeMap<String, LoginQuirks>,
    /// Each login's stream connection, which ends when its sender is dropped.
    pub(super) streams: BTreeMap<String, oneshot::Sender<()>>,
}

impl OAuthLogins {
    /// Returns the credentials for a valid access token.
    pub(super) fn credentials_for_token(&self, token: &str) -> Option<Credentials> {
        let found = self.access_tokens.get(token)?;
        let is_valid =
            found.expires_at > Instant::now() && !self.quirks(&found.credentials.0).is_revoked;
        is_valid.then(|| found.credentials.clone())
    }

    /// Returns the quirks enabled for a login.
    pub(super) fn quirks(&self, key: &str) -> LoginQuirks {
        self.quirks.get(key).cloned().unwrap_or_default()
    }

    /// Replaces the quirks of a login.
    pub(in super::super) fn set_quirks(&mut self, key: &str, quirks: LoginQuirks) {
        self.quirks.insert(key.to_owned(), quirks);
    }

    /// Exchanges an authorization code or a refresh token for an access token and a refresh token.
    fn exchange_grant_for_tokens(
        &mut self,
        codes: &mut AuthorizationCodes,
        grant_type: &str,
        grant: &str,
        client: &str,
    ) -> Option<(String, String)> {
        let now = Instant::now();
        let granted = match grant_type {
            "authorization_code" => IssuedToken {
                credentials: codes.redeem(grant, client)?,
                oauth_client_id: client.to_owned(),
                expires_at: now,
            },
            "refresh_token" => self.refresh_tokens.get(grant)?.clone(),
            _ => return None,
        };
        let is_revoked =
            grant_type == "refresh_token" && self.quirks(&granted.credentials.0).is_revoked;
        if is_revoked || granted.expires_at < now || granted.oauth_client_id != client {
            return None;
        }
        let (access, refresh_token) = (format!("I0.{}@", random_token()), grant.to_owned());
        let refresh_token = match grant_type {
            // Refreshing does not extend the refresh token's week.
            "refresh_token" => refresh_token,
            _ => {
                if let Some(quirks) = self.quirks.get_mut(&granted.credentials.0) {
                    quirks.is_revoked = false;
                }
                let refresh_token = random_token();
                let token = IssuedToken {
                    expires_at: now + REFRESH_TOKEN_TTL,
                    ..granted.clone()
                };
                // A new login revokes the tokens of the previous one.
                self.refresh_tokens
                    .retain(|_, old| old.credentials != granted.credentials);
                self.access_tokens
                    .retain(|_, old| old.credentials != granted.credentials);
                self.refresh_tokens.insert(refresh_token.clone(), token);
                refresh_token
            }
        };
        let token = IssuedToken {
            expires_at: now + ACCESS_TOKEN_TTL,
            ..granted
        };
        self.access_tokens.insert(access.clone(), token);
        Some((access, refresh_token))
    }
}

/// Handles requests to `/v1/oauth/…`.
pub(super) fn handle_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
    endpoint: &str,
) -> HttpResponse {
    match (request.method.as_str(), endpoint) {
        (_, "authorize") => consent::handle_authorize_request(venue, request),
        ("POST", "token") => handle_token_request(venue, request),
        _ => http::empty_response(StatusCode::NOT_FOUND),
    }
}

fn handle_token_request(venue: &SimulatedExchange, request: &HttpRequest) -> HttpResponse {
    let basic = request.header("authorization").unwrap_or_default();
    let basic = STANDARD.decode(basic.strip_prefix("Basic ").unwrap_or_default());
    let basic = String::from_utf8(basic.unwrap_or_default()).unwrap_or_default();
    let basic = basic.split_once(':');
    let Some((client, _)) = basic.filter(|(_, secret)| !secret.is_empty()) else {
        let body = json!({"error": "invalid_client"});
        return http::json_response(StatusCode::UNAUTHORIZED, &body);
    };
    let form = request.parse_form_body();
    let field = |name: &str| form.get(name).cloned().unwrap_or_default();
    let grant_type = field("grant_type");
    let grant = match grant_type.as_str() {
        "refresh_token" => field("refresh_token"),
        _ => field("code"),
    };
    let ExchangeState {
        schwab_logins,
        authorization_codes,
        ..
    } = &mut *venue.lock();
    match schwab_logins.exchange_grant_for_tokens(authorization_codes, &grant_type, &grant, client)
    {
        Some((access, refresh_token)) => {
            let body = json!({
                "expires_in": ACCESS_TOKEN_TTL.as_secs(),
                "token_type": "Bearer",
                "scope": "api",
                "refresh_token": refresh_token,
                "access_token": access,
                "id_token": random_token(),
            });
            http::json_response(StatusCode::OK, &body)
        }
        None => {
            let description =
                r#"400 Bad Request: "{"error":"refresh_token_authentication_error"}""#;
            let body = json!({"error": "unsupported_token_type", "error_description": description});
            http::json_response(StatusCode::BAD_REQUEST, &body)
        }
    }
}
