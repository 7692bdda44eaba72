//! `POST /auth/login` and `POST /auth/logout` on the public listener, for web apps without their
//! own backend.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, SET_COOKIE},
};
use serde::{Deserialize, Serialize};
use tidings_common::{
    clock::now_ms,
    cookies::{self, SameSite, SetCookie},
};
use tidings_dataplane::{
    handler::BoxFuture,
    limits::{RateLimiter, RetryAfter},
};
use tidings_storage::Session;

use super::public::{
    ClientInfo, PublicRequest, error_response, json_response, method_not_allowed_response,
    not_found_response,
};
use crate::{
    auth::accounts::{AccountError, Accounts, SessionView},
    json::to_json,
};

const LOGIN_PATH: &str = "/auth/login";
const LOGOUT_PATH: &str = "/auth/logout";

type LoginResponse = Response<Full<Bytes>>;

/// Handlers of the login and logout routes.
#[derive(Clone)]
pub struct LoginRoutes {
    accounts: Accounts,
    /// Rate limits on login attempts.
    rate_limits: RateLimiter,
    cookie_name: Arc<str>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Credentials {
    username: String,
    password: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct LogoutRequest {
    #[serde(
        rename = "sessionID",
        deserialize_with = "tidings_common::id::deserialize"
    )]
    session_id: String,
    #[serde(deserialize_with = "tidings_common::id::deserialize")]
    user_id: String,
}

#[derive(Serialize)]
struct LogoutWarning {
    warning: &'static str,
}

impl LoginRoutes {
    /// Creates the routes. Attempts count against `rate_limits`, and sessions are stored in the
    /// cookie `cookie_name`.
    pub fn new(accounts: Accounts, rate_limits: RateLimiter, cookie_name: String) -> Self {
        Self {
            accounts,
            rate_limits,
            cookie_name: cookie_name.into(),
        }
    }

    /// Returns whether `path` is the login or logout route.
    pub fn has_path(&self, path: &str) -> bool {
        path == LOGIN_PATH || path == LOGOUT_PATH
    }

    /// Handles a login or logout request.
    pub fn handle_request(&self, request: PublicRequest) -> BoxFuture<LoginResponse> {
        let this = self.clone();
        Box::pin(async move {
            if request.method != Method::POST {
                return method_not_allowed_response("POST", "this path allows POST only");
            }
            match request.path.as_str() {
                LOGIN_PATH => this.login(&request).await,
                LOGOUT_PATH => this.logout(&request).await,
                _ => not_found_response(),
            }
        })
    }

    async fn login(&self, request: &PublicRequest) -> LoginResponse {
        // Prevents login CSRF: a cross-site form cannot send this content type.
        if !has_json_content_type(&request.headers) {
            let message = "the Content-Type must be application/json";
            return error_response(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "unsupported_media_type",
                message,
            );
        }
        let message = "the body must be {\"username\", \"password\"}, both strings";
        let Ok(given) = serde_json::from_slice::<Credentials>(&request.body) else {
            return error_response(StatusCode::BAD_REQUEST, "invalid_params", message);
        };
        let now_ms = now_ms();
        if let Err(after) =
            self.rate_limits
                .try_count_login(request.client.ip, &given.username, now_ms)
        {
            return rate_limited_response(after);
        }
        match self
            .accounts
            .login(&given.username, &given.password, now_ms)
            .await
        {
            Ok(session) => self.build_login_success_response(&session, request.client, now_ms),
            Err(account_error) => {
                let response = account_error_response(&account_error);
                if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                    let (ip, name) = (request.client.ip, &given.username);
                    self.rate_limits.refund_login(ip, name, now_ms);
                }
                response
            }
        }
    }

    fn build_login_success_response(
        &self,
        session: &Session,
        client: ClientInfo,
        now_ms: u64,
    ) -> LoginResponse {
        let cookie = SetCookie {
            name: &self.cookie_name,
            value: &self.accounts.cookie_keyring().load().sign(&session.id),
            max_age: Duration::from_millis(session.expires_ms.saturating_sub(now_ms)),
            secure: client.is_tls,
            same_site: SameSite::Lax,
        };
        let body = serde_json::to_string(&SessionView::from(session))
            .expect("a session always serializes");
        with_set_cookie_header(json_response(StatusCode::OK, body), &cookie)
    }

    /// Revokes the session in the cookie and the one named in the body. The response does not
    /// reveal whether either existed, except by the warning about a session in MongoDB.
    async fn logout(&self, request: &PublicRequest) -> LoginResponse {
        let mut sessions = self.session_ids_from_cookies(&request.headers);
        if !request.body.is_empty() {
            let message = "the body must be {\"sessionID\", \"userId\"}, both strings, or empty";
            let Ok(logout) = serde_json::from_slice::<LogoutRequest>(&request.body) else {
                return error_response(StatusCode::BAD_REQUEST, "invalid_params", message);
            };
            sessions.push((logout.session_id, Some(logout.user_id)));
        }
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::NO_CONTENT;
        for (session, user) in sessions {
            match self
                .accounts
                .log_out(&session, user.as_deref(), now_ms())
                .await
            {
                Ok(None) => {}
                Ok(Some(warning)) => {
                    let body = to_json(LogoutWarning { warning });
                    response = json_response(StatusCode::OK, body.to_string());
                }
                Err(account_error) => return account_error_response(&account_error),
            }
        }
        with_set_cookie_header(
            response,
            &SetCookie::for_deletion(&self.cookie_name, request.client.is_tls),
        )
    }

    /// Returns the session ids of all correctly signed session cookies.
    fn session_ids_from_cookies(&self, headers: &HeaderMap) -> Vec<(String, Option<String>)> {
        let header = cookies::join_cookie_headers(headers).unwrap_or_default();
        let values = cookies::cookie_values_by_name(&header, &self.cookie_name);
        let sessions =
            values.filter_map(|value| self.accounts.cookie_keyring().load().verify(value));
        sessions.map(|session| (session, None)).collect()
    }
}

/// Returns whether the request's `Content-Type` is JSON.
pub(super) fn has_json_content_type(headers: &HeaderMap) -> bool {
    let given = headers
        .get(CONTENT_TYPE)
        .and_then(|given| given.to_str().ok());
    let given = given
        .and_then(|given| given.split(';').next())
        .unwrap_or_default();
    given.trim().eq_ignore_ascii_case("application/json")
}

fn rate_limited_response(after: RetryAfter) -> LoginResponse {
    let message = "too many attempts to log in";
    let mut response = error_response(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message);
    response
        .headers_mut()
        .insert(RETRY_AFTER, HeaderValue::from(after.seconds()));
    response
}

fn account_error_response(account_error: &AccountError) -> LoginResponse {
    let status = StatusCode::from_u16(account_error.http_status())
        .expect("account errors have valid status codes");
    let mut response = error_response(status, account_error.code(), &account_error.to_string());
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response
            .headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

fn with_set_cookie_header(mut response: LoginResponse, cookie: &SetCookie<'_>) -> LoginResponse {
    let cookie = HeaderValue::from_str(&cookie.to_string());
    let cookie = cookie.expect("the cookie name is a token and its value is escaped");
    response.headers_mut().append(SET_COOKIE, cookie);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_json_content_type() {
        for (given, expected) in [
            (Some("application/json"), true),
            (Some("Application/JSON; charset=utf-8"), true),
            (Some("text/plain"), false),
            (Some("application/x-www-form-urlencoded"), false),
            (Some("text/plain; application/json"), false),
            (None, false),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(given) = given {
                headers.insert(CONTENT_TYPE, HeaderValue::from_static(given));
            }
            assert_eq!(has_json_content_type(&headers), expected, "{given:?}");
        }
    }
}
