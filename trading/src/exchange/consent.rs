//! The page at which a user logs in and lets an application in, and the codes that it gives out.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use hyper::{
    Method, StatusCode,
    header::{HeaderValue, LOCATION},
};
use serde_json::json;

use super::venue::Floor;
use crate::http::{self, HttpRequest, HttpResponse};

const CODE_LIFETIME: Duration = Duration::from_secs(30);

/// The key and the secret of an account.
pub(super) type Login = (String, String);

/// Codes that were not redeemed yet, each with its login, its application and its expiry.
#[derive(Debug, Default)]
pub(super) struct Codes(BTreeMap<String, (Login, String, Instant)>);

impl Codes {
    fn issue(&mut self, login: Login, client: &str) -> String {
        let code = format!("C0.{}@", random_text());
        let expires_at = Instant::now() + CODE_LIFETIME;
        self.0
            .insert(code.clone(), (login, client.to_owned(), expires_at));
        code
    }

    /// Each code counts once.
    pub(super) fn redeem(&mut self, code: &str, client: &str) -> Option<Login> {
        let (login, issued_to, expires_at) = self.0.remove(code)?;
        (issued_to == client && Instant::now() < expires_at).then_some(login)
    }
}

pub(super) fn random_text() -> String {
    format!("{:032x}", fastrand::u128(..))
}

/// Responds at a broker's address for authorization.
pub(super) fn authorize(floor: &Floor, request: &HttpRequest) -> HttpResponse {
    match request.method {
        Method::GET => page(),
        Method::POST => log_in(floor, request),
        _ => http::nothing(StatusCode::NOT_FOUND),
    }
}

/// The consent page: a form that submits to its own URL.
fn page() -> HttpResponse {
    const FORM: &str = "<form method=post>\
        <p><label>Name <input name=user required></label>\
        <p><label>Password <input name=password type=password required></label>\
        <p><button name=answer value=allow>Allow</button> \
        <button name=answer value=deny formnovalidate>Deny</button></form>";
    let text =
        "Log in at the exchange. Any name with any password opens an account with play money.";
    http::html(StatusCode::OK, text, FORM)
}

fn log_in(floor: &Floor, asked: &HttpRequest) -> HttpResponse {
    let wrong = |message: &str| {
        let body = json!({"error": "invalid_request", "error_description": message});
        http::json(StatusCode::BAD_REQUEST, &body)
    };
    let query = |name| asked.query::<String>(name).ok().flatten();
    let (Some(client), Some(back)) = (query("client_id"), query("redirect_uri")) else {
        return wrong("client_id and redirect_uri are required");
    };
    let said = asked.form();
    let field = |name: &str| said.get(name).cloned().unwrap_or_default();
    let mut parts = form_urlencoded::Serializer::new(String::new());
    if field("answer") == "deny" {
        parts.append_pair("error", "access_denied");
    } else {
        let login = (field("user"), field("password"));
        let mut state = floor.lock();
        if login.0.is_empty() || state.enter(&login.0, &login.1).is_none() {
            return wrong("the password is another");
        }
        let code = state.codes.issue(login, &client);
        parts.append_pair("code", &code);
        parts.append_pair("session", &random_text());
    }
    if let Some(state) = query("state") {
        parts.append_pair("state", &state);
    }
    let mut answer = http::nothing(StatusCode::FOUND);
    let between = if back.contains('?') { '&' } else { '?' };
    match HeaderValue::try_from(format!("{back}{between}{}", parts.finish())) {
        Ok(back) => {
            answer.headers_mut().insert(LOCATION, back);
            answer
        }
        Err(_) => wrong("redirect_uri is no address"),
    }
}
