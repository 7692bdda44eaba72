//! Login at the admin page, and its end.

use std::time::Duration;

use hyper::{
    header::{HeaderValue, SET_COOKIE},
    http::request::Parts,
};
use serde_json::{Value, json};

use super::{
    Api, ApiRefusal,
    authorize::{self, Origin},
    fields::Fields,
    response::{JsonAnswer, Response},
    routes::Call,
};
use crate::{
    app::{
        accounts::{AccountError, rfc3339},
        admins::{ABSOLUTE_MS, LoginError, Signed},
    },
    clock::now_ms,
    cookies::{SameSite, SetCookie},
    http::login::is_json,
};

/// Bytes of a login at most: anybody may send one.
pub(super) const MAX_BODY: usize = 8 << 10;

/// Answers a request about the login itself, which the page's own origin makes.
pub(super) async fn answer(
    api: &Api,
    call: Call,
    head: &Parts,
    from: Origin,
    body: &[u8],
) -> Result<Response, ApiRefusal> {
    let token = authorize::session_token(api, &head.headers, from);
    match call {
        Call::AdminLogin => log_in(api, head, from, body).await,
        Call::AdminLogout => log_out(api, head, from, token.as_deref()),
        Call::RenewAdminSession => {
            let token = token.ok_or_else(ApiRefusal::no_login)?;
            authorize::signed(api, head, &token)?;
            let signed = api.accounts.admins().renew(&token, now_ms());
            Ok(JsonAnswer::ok(&view(&signed.ok_or_else(ApiRefusal::no_login)?)).response())
        }
        _ => {
            let session = |token: String| api.accounts.admins().session(&token, now_ms());
            let signed = token.and_then(session);
            let answer = signed.map_or_else(JsonAnswer::deleted, |it| JsonAnswer::ok(&view(&it)));
            Ok(answer.response())
        }
    }
}

/// The token that was there before opens nothing afterwards.
async fn log_in(
    api: &Api,
    head: &Parts,
    from: Origin,
    body: &[u8],
) -> Result<Response, ApiRefusal> {
    // A form of another site cannot send this type.
    if !is_json(&head.headers) {
        return Err(ApiRefusal::no_json());
    }
    let fields = Fields::parse(body, &["username", "password"])?;
    let (name, password) = (fields.required("username")?, fields.required("password")?);
    let admins = api.accounts.admins();
    match admins.login(&name, &password, from.ip, now_ms()).await {
        Ok(opened) => {
            if let Some(before) = authorize::session_token(api, &head.headers, from) {
                admins.logout(&before);
            }
            tracing::info!(
                target: "tidings::audit",
                admin = ?opened.signed.name,
                ip = %from.ip,
                "an admin logged in"
            );
            let response = JsonAnswer::ok(&view(&opened.signed)).response();
            Ok(with_cookie(response, &opened.token, ABSOLUTE_MS, from))
        }
        Err(error) => {
            note_failure(api, &name, from, &error).await;
            Err(error.into())
        }
    }
}

fn log_out(
    api: &Api,
    head: &Parts,
    from: Origin,
    token: Option<&str>,
) -> Result<Response, ApiRefusal> {
    if let Some(token) = token
        && api.accounts.admins().session(token, now_ms()).is_some()
    {
        authorize::signed(api, head, token)?;
        let name = api.accounts.admins().logout(token);
        tracing::info!(
            target: "tidings::audit",
            admin = ?name.unwrap_or_default(),
            ip = %from.ip,
            "an admin logged out"
        );
    }
    Ok(with_cookie(JsonAnswer::deleted().response(), "", 0, from))
}

/// A name that nobody has may be a password in the wrong field: it stays out of the log.
async fn note_failure(api: &Api, name: &str, from: Origin, error: &LoginError) {
    let known = api.accounts.admins().is_known(name).await;
    let admin = if known { name } else { "(unknown)" };
    let why = match error {
        LoginError::Account(AccountError::WrongCredentials) => "wrong name or password",
        LoginError::Account(_) => "not looked at",
        LoginError::Locked(locked) if locked.is_first => "locked",
        // Such may come as often as the network carries them.
        LoginError::Locked(_) => return,
    };
    tracing::warn!(
        target: "tidings::audit",
        admin = ?admin,
        ip = %from.ip,
        why,
        "an admin's login failed"
    );
}

fn with_cookie(mut response: Response, token: &str, ms: u64, from: Origin) -> Response {
    let cookie = SetCookie {
        name: authorize::cookie_name(from.secure),
        value: token,
        max_age: Duration::from_millis(ms),
        secure: from.secure,
        same_site: SameSite::Strict,
    };
    let cookie = HeaderValue::from_str(&cookie.to_string());
    let cookie = cookie.expect("names and tokens are plain ASCII");
    response.headers_mut().append(SET_COOKIE, cookie);
    response
}

fn view(signed: &Signed) -> Value {
    json!({
        "name": signed.name,
        "proof": signed.proof(),
        "idleEnds": rfc3339(signed.idle_end_ms),
        "ends": rfc3339(signed.end_ms),
    })
}
