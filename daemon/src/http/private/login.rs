//! Login, logout and session renewal for the admin page.

use std::time::Duration;

use hyper::{
    header::{HeaderValue, SET_COOKIE},
    http::request::Parts,
};
use serde_json::{Value, json};

use super::{
    Api, ApiError,
    authorize::{self, PeerInfo},
    fields::Fields,
    response::{JsonResponse, Response},
    routes::Operation,
};
use crate::{
    app::{
        accounts::{AccountError, rfc3339},
        admins::{AdminSession, LoginError, MAX_LIFETIME_MS},
    },
    clock::now_ms,
    cookies::{SameSite, SetCookie},
    http::login::is_json,
};

/// Maximum size of a login body. Small, because the route is unauthenticated.
pub(super) const MAX_BODY_BYTES: usize = 8 << 10;

/// Handles the admin session routes. The caller has already checked that the request is
/// same-origin.
pub(super) async fn reply(
    api: &Api,
    operation: Operation,
    head: &Parts,
    peer: PeerInfo,
    body: &[u8],
) -> Result<Response, ApiError> {
    let token = authorize::session_token(api, &head.headers, peer);
    match operation {
        Operation::AdminLogin => log_in(api, head, peer, body).await,
        Operation::AdminLogout => log_out(api, head, peer, token.as_deref()),
        Operation::RenewAdminSession => {
            let token = token.ok_or_else(ApiError::not_logged_in)?;
            authorize::admin_session(api, head, &token)?;
            let admin_session = api.accounts.admins().renew(&token, now_ms());
            Ok(JsonResponse::ok(&session_json(
                &admin_session.ok_or_else(ApiError::not_logged_in)?,
            ))
            .http_response())
        }
        _ => {
            let session = |token: String| api.accounts.admins().session(&token, now_ms());
            let admin_session = token.and_then(session);
            let reply = admin_session.map_or_else(JsonResponse::no_content, |it| {
                JsonResponse::ok(&session_json(&it))
            });
            Ok(reply.http_response())
        }
    }
}

/// Logs an admin in, and revokes the session that the request carried, if any.
async fn log_in(
    api: &Api,
    head: &Parts,
    peer: PeerInfo,
    body: &[u8],
) -> Result<Response, ApiError> {
    // Prevents login CSRF: a cross-site form cannot send this content type.
    if !is_json(&head.headers) {
        return Err(ApiError::unsupported_media_type());
    }
    let fields = Fields::parse(body, &["username", "password"])?;
    let (name, password) = (
        fields.required_string("username")?,
        fields.required_string("password")?,
    );
    let admins = api.accounts.admins();
    match admins.login(&name, &password, peer.ip, now_ms()).await {
        Ok(opened) => {
            if let Some(before) = authorize::session_token(api, &head.headers, peer) {
                admins.logout(&before);
            }
            tracing::info!(
                target: "tidings::audit",
                admin = ?opened.session.name,
                ip = %peer.ip,
                "an admin logged in"
            );
            let response = JsonResponse::ok(&session_json(&opened.session)).http_response();
            Ok(with_cookie(response, &opened.token, MAX_LIFETIME_MS, peer))
        }
        Err(error) => {
            log_failure(api, &name, peer, &error).await;
            Err(error.into())
        }
    }
}

fn log_out(
    api: &Api,
    head: &Parts,
    peer: PeerInfo,
    token: Option<&str>,
) -> Result<Response, ApiError> {
    if let Some(token) = token
        && api.accounts.admins().session(token, now_ms()).is_some()
    {
        authorize::admin_session(api, head, token)?;
        let name = api.accounts.admins().logout(token);
        tracing::info!(
            target: "tidings::audit",
            admin = ?name.unwrap_or_default(),
            ip = %peer.ip,
            "an admin logged out"
        );
    }
    Ok(with_cookie(
        JsonResponse::no_content().http_response(),
        "",
        0,
        peer,
    ))
}

/// Writes a failed login to the audit log. An unknown name is omitted, since it may be a password
/// typed into the wrong field.
async fn log_failure(api: &Api, name: &str, peer: PeerInfo, error: &LoginError) {
    let known = api.accounts.admins().exists(name).await;
    let admin = if known { name } else { "(unknown)" };
    let why = match error {
        LoginError::Account(AccountError::WrongCredentials) => "wrong name or password",
        LoginError::Account(_) => "credentials not checked",
        LoginError::Locked(locked) if locked.is_first => "locked",
        // Not logged, since attempts on a locked account can arrive at network speed.
        LoginError::Locked(_) => return,
    };
    tracing::warn!(
        target: "tidings::audit",
        admin = ?admin,
        ip = %peer.ip,
        why,
        "an admin's login failed"
    );
}

fn with_cookie(mut response: Response, token: &str, max_age_ms: u64, peer: PeerInfo) -> Response {
    let cookie = SetCookie {
        name: authorize::cookie_name(peer.secure),
        value: token,
        max_age: Duration::from_millis(max_age_ms),
        secure: peer.secure,
        same_site: SameSite::Strict,
    };
    let cookie = HeaderValue::from_str(&cookie.to_string());
    let cookie = cookie.expect("names and tokens are plain ASCII");
    response.headers_mut().append(SET_COOKIE, cookie);
    response
}

fn session_json(admin_session: &AdminSession) -> Value {
    json!({
        "name": admin_session.name,
        "proof": admin_session.csrf_token(),
        "idleEnds": rfc3339(admin_session.idle_expires_ms),
        "ends": rfc3339(admin_session.expires_ms),
    })
}
