//! Login, logout and session renewal for the admin page.

use std::time::Duration;

use hyper::{
    header::{HeaderValue, SET_COOKIE},
    http::request::Parts,
};
use serde::Serialize;
use tidings_common::{
    clock::now_ms,
    cookies::{SameSite, SetCookie},
};
use tidings_util::timestamp::format_rfc3339;

use super::{
    ApiError, PrivateApi,
    authorize::{self, CallerConnection},
    fields::JsonBodyFields,
    response::{JsonResponse, Response},
    routes::Operation,
};
use crate::{
    auth::{
        accounts::AccountError,
        admins::{AdminSession, LoginError, MAX_SESSION_LIFETIME_MS},
    },
    http::login::has_json_content_type,
};

/// Maximum size of a login body. Small, because the route is unauthenticated.
pub(super) const MAX_BODY_BYTES: usize = 8 << 10;

#[derive(Serialize)]
struct AdminSessionBody<'a> {
    name: &'a str,
    #[serde(rename = "proof")]
    csrf_token: &'a str,
    #[serde(rename = "idleEnds")]
    idle_expires_at: String,
    #[serde(rename = "ends")]
    absolute_expires_at: String,
}

/// Handles the admin session routes. The caller has already checked that the request is
/// same-origin.
pub(super) async fn handle_session_request(
    api: &PrivateApi,
    operation: Operation,
    head: &Parts,
    peer: CallerConnection,
    body: &[u8],
) -> Result<Response, ApiError> {
    let token = authorize::admin_session_token(api, &head.headers, peer);
    match operation {
        Operation::AdminLogin => log_in(api, head, peer, body).await,
        Operation::AdminLogout => log_out(api, head, peer, token.as_deref()),
        Operation::RenewAdminSession => {
            let token = token.ok_or_else(ApiError::not_logged_in)?;
            authorize::verify_admin_session(api, head, &token)?;
            let admin_session = api.accounts.admins().renew_session(&token, now_ms());
            Ok(JsonResponse::ok(&session_body(
                &admin_session.ok_or_else(ApiError::not_logged_in)?,
            ))
            .into_http_response())
        }
        _ => {
            let session = |token: String| api.accounts.admins().find_session(&token, now_ms());
            let admin_session = token.and_then(session);
            let reply = admin_session.map_or_else(JsonResponse::no_content, |it| {
                JsonResponse::ok(&session_body(&it))
            });
            Ok(reply.into_http_response())
        }
    }
}

/// Logs an admin in, and revokes the session that the request carried, if any.
async fn log_in(
    api: &PrivateApi,
    head: &Parts,
    peer: CallerConnection,
    body: &[u8],
) -> Result<Response, ApiError> {
    // Prevents login CSRF: a cross-site form cannot send this content type.
    if !has_json_content_type(&head.headers) {
        return Err(ApiError::unsupported_media_type());
    }
    let fields = JsonBodyFields::parse(body, &["username", "password"])?;
    let (name, password) = (
        fields.required_string("username")?,
        fields.required_string("password")?,
    );
    let admins = api.accounts.admins();
    match admins.login(&name, &password, peer.ip, now_ms()).await {
        Ok(opened) => {
            if let Some(before) = authorize::admin_session_token(api, &head.headers, peer) {
                admins.logout(&before);
            }
            tracing::info!(
                target: "tidings::audit",
                admin = ?opened.session.admin_name,
                ip = %peer.ip,
                "an admin logged in"
            );
            let response = JsonResponse::ok(&session_body(&opened.session)).into_http_response();
            Ok(with_set_cookie_header(
                response,
                &opened.token,
                MAX_SESSION_LIFETIME_MS,
                head,
                peer,
            ))
        }
        Err(error) => {
            audit_failed_login(api, &name, peer, &error).await;
            Err(error.into())
        }
    }
}

fn log_out(
    api: &PrivateApi,
    head: &Parts,
    peer: CallerConnection,
    token: Option<&str>,
) -> Result<Response, ApiError> {
    if let Some(token) = token
        && api
            .accounts
            .admins()
            .find_session(token, now_ms())
            .is_some()
    {
        authorize::verify_admin_session(api, head, token)?;
        let name = api.accounts.admins().logout(token);
        tracing::info!(
            target: "tidings::audit",
            admin = ?name.unwrap_or_default(),
            ip = %peer.ip,
            "an admin logged out"
        );
    }
    Ok(with_set_cookie_header(
        JsonResponse::no_content().into_http_response(),
        "",
        0,
        head,
        peer,
    ))
}

/// Writes a failed login to the audit log. An unknown name is omitted, since it may be a password
/// typed into the wrong field.
async fn audit_failed_login(
    api: &PrivateApi,
    name: &str,
    peer: CallerConnection,
    error: &LoginError,
) {
    let known = api.accounts.admins().exists(name).await;
    let admin = if known { name } else { "(unknown)" };
    let why = match error {
        LoginError::Account(AccountError::WrongCredentials) => "wrong name or password",
        LoginError::Account(_) => "credentials not checked",
        LoginError::LockedOut(locked) if locked.is_first_rejection => "locked",
        // Not logged, since attempts on a locked account can arrive at network speed.
        LoginError::LockedOut(_) => return,
    };
    tracing::warn!(
        target: "tidings::audit",
        admin = ?admin,
        ip = %peer.ip,
        why,
        "an admin's login failed"
    );
}

fn with_set_cookie_header(
    mut response: Response,
    token: &str,
    max_age_ms: u64,
    head: &Parts,
    peer: CallerConnection,
) -> Response {
    let cookie = SetCookie {
        name: &authorize::admin_cookie_name(&head.headers, peer.is_tls),
        value: token,
        max_age: Duration::from_millis(max_age_ms),
        secure: peer.is_tls,
        same_site: SameSite::Strict,
    };
    let cookie = HeaderValue::from_str(&cookie.to_string());
    let cookie = cookie.expect("names and tokens are plain ASCII");
    response.headers_mut().append(SET_COOKIE, cookie);
    response
}

fn session_body(admin_session: &AdminSession) -> AdminSessionBody<'_> {
    AdminSessionBody {
        name: &admin_session.admin_name,
        csrf_token: admin_session.csrf_token(),
        idle_expires_at: format_rfc3339(admin_session.idle_expires_at_ms),
        absolute_expires_at: format_rfc3339(admin_session.absolute_expires_at_ms),
    }
}
