//! The OAuth consent page, and the authorization codes that it issues.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use hyper::{
    Method, StatusCode,
    header::{HeaderValue, LOCATION},
};
use serde_json::json;
use tidings_trading_common::http::{self, HttpRequest, HttpResponse};

use super::venue::SimulatedExchange;

const AUTHORIZATION_CODE_LIFETIME: Duration = Duration::from_secs(30);

/// An account's key and secret.
pub(super) type Credentials = (String, String);

/// Unredeemed authorization codes, each with its credentials, client id and expiry.
#[derive(Debug, Default)]
pub(super) struct AuthorizationCodes(BTreeMap<String, (Credentials, String, Instant)>);

impl AuthorizationCodes {
    fn issue(&mut self, login: Credentials, client: &str) -> String {
        let code = format!("C0.{}@", random_token());
        let expires_at = Instant::now() + AUTHORIZATION_CODE_LIFETIME;
        self.0
            .insert(code.clone(), (login, client.to_owned(), expires_at));
        code
    }

    /// Redeems a code for its credentials. Each code is single-use.
    pub(super) fn redeem(&mut self, code: &str, client: &str) -> Option<Credentials> {
        let (login, issued_to, expires_at) = self.0.remove(code)?;
        (issued_to == client && Instant::now() < expires_at).then_some(login)
    }
}

pub(super) fn random_token() -> String {
    format!("{:032x}", fastrand::u128(..))
}

/// Handles a broker's OAuth authorization endpoint.
pub(super) fn handle_authorize_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
) -> HttpResponse {
    match request.method {
        Method::GET => render_consent_page(),
        Method::POST => handle_consent_form(venue, request),
        _ => http::empty_response(StatusCode::NOT_FOUND),
    }
}

/// Renders the consent page: a form that submits to its own URL.
fn render_consent_page() -> HttpResponse {
    const FORM: &str = "<form method=post>\
        <p><label>Name <input name=user required></label>\
        <p><label>Password <input name=password type=password required></label>\
        <p><button name=answer value=allow>Allow</button> \
        <button name=answer value=deny formnovalidate>Deny</button></form>";
    let text =
        "Log in at the exchange. Any name with any password opens an account with play money.";
    http::html_response(StatusCode::OK, text, FORM)
}

fn handle_consent_form(venue: &SimulatedExchange, request: &HttpRequest) -> HttpResponse {
    let bad_request = |message: &str| {
        let body = json!({"error": "invalid_request", "error_description": message});
        http::json_response(StatusCode::BAD_REQUEST, &body)
    };
    let query = |name| request.query::<String>(name).ok().flatten();
    let (Some(client), Some(redirect_uri)) = (query("client_id"), query("redirect_uri")) else {
        return bad_request("client_id and redirect_uri are required");
    };
    let form = request.parse_form_body();
    let field = |name: &str| form.get(name).cloned().unwrap_or_default();
    let mut parts = form_urlencoded::Serializer::new(String::new());
    if field("answer") == "deny" {
        parts.append_pair("error", "access_denied");
    } else {
        let login = (field("user"), field("password"));
        let mut state = venue.lock();
        if login.0.is_empty() || state.authenticate(&login.0, &login.1).is_none() {
            return bad_request("wrong password");
        }
        let code = state.authorization_codes.issue(login, &client);
        parts.append_pair("code", &code);
        parts.append_pair("session", &random_token());
    }
    if let Some(state) = query("state") {
        parts.append_pair("state", &state);
    }
    let mut response = http::empty_response(StatusCode::FOUND);
    let separator = if redirect_uri.contains('?') { '&' } else { '?' };
    match HeaderValue::try_from(format!("{redirect_uri}{separator}{}", parts.finish())) {
        Ok(redirect_uri) => {
            response.headers_mut().insert(LOCATION, redirect_uri);
            response
        }
        Err(_) => bad_request("redirect_uri is not a valid URL"),
    }
}
