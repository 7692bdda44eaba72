//! Alpaca's OAuth login (docs.alpaca.markets/docs/using-oauth2-and-trading-api).

use hyper::StatusCode;
use serde_json::json;
use tidings_trading_common::http::{self, HttpRequest, HttpResponse};

use super::super::{
    consent::{self, random_token},
    venue::SimulatedExchange,
};

/// Prefix of access tokens. Any other token is treated as the key of an account without a secret.
pub(in super::super) const TOKEN_PREFIX: &str = "oauth-";

/// Handles requests to `/oauth/…`.
pub(in super::super) fn handle_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
) -> HttpResponse {
    match (request.method.as_str(), &*request.path) {
        (_, "/oauth/authorize") => consent::handle_authorize_request(venue, request),
        ("POST", "/oauth/token") => issue_token(venue, request),
        _ => http::empty_response(StatusCode::NOT_FOUND),
    }
}

/// Exchanges an authorization code for an access token that does not expire. The client id and
/// secret are in the form body.
fn issue_token(venue: &SimulatedExchange, request: &HttpRequest) -> HttpResponse {
    let form = request.parse_form_body();
    let field = |name: &str| form.get(name).map_or("", String::as_str);
    let is_complete = field("grant_type") == "authorization_code"
        && !field("client_secret").is_empty()
        && !field("redirect_uri").is_empty();
    let mut state = venue.lock();
    let login = state
        .authorization_codes
        .redeem(field("code"), field("client_id"));
    let Some(login) = login.filter(|_| is_complete) else {
        let body = json!({"code": 40_110_000, "message": "request is not authorized"});
        return http::json_response(StatusCode::UNAUTHORIZED, &body);
    };
    let token = format!("{TOKEN_PREFIX}{}", random_token());
    state.alpaca_tokens.insert(token.clone(), login);
    let body = json!({"access_token": token, "token_type": "bearer", "scope": "trading data"});
    http::json_response(StatusCode::OK, &body)
}
