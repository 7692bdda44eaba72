//! HTTP client for Schwab, which refreshes access tokens as needed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{Method, StatusCode};
use serde_json::Value;
use tokio::sync::Mutex;

use super::{super::rate_limit::RequestRateLimiter, BrokerError, Credentials, parse::parse_error};
use crate::{
    broker::{TokenExchangeError, logins::BrokerLogin},
    client::{ClientResponse, HttpClient},
    clock::BrokerClock,
    timestamp::now_ms,
};

const ACCOUNT_NUMBERS_PATH: &str = "/trader/v1/accounts/accountNumbers";
/// Time before expiry at which an access token is refreshed.
const TOKEN_REFRESH_MARGIN: Duration = Duration::from_secs(60);

pub(super) struct SchwabClient {
    pub(super) http_client: HttpClient,
    base_url: String,
    credentials: Credentials,
    /// The user's login, which holds the refresh token.
    pub(super) login: Arc<BrokerLogin>,
    access_token: Mutex<Option<(String, Instant)>>,
    pub(super) rate_limiter: RequestRateLimiter,
    pub(super) broker_clock: BrokerClock,
}

impl SchwabClient {
    pub(super) fn new(
        client: HttpClient,
        url: &str,
        credentials: Credentials,
        login: Arc<BrokerLogin>,
        rate_limiter: RequestRateLimiter,
    ) -> Self {
        Self {
            http_client: client,
            base_url: url.trim_end_matches('/').to_owned(),
            credentials,
            login,
            access_token: Mutex::default(),
            rate_limiter,
            broker_clock: BrokerClock::default(),
        }
    }

    /// Returns a valid access token. Refreshes are serialized, because a second one would
    /// invalidate the first.
    pub(super) async fn access_token(
        &self,
        rejected_token: Option<&str>,
    ) -> Result<String, BrokerError> {
        let mut access_token = self.access_token.lock().await;
        if let Some((token, until)) = &*access_token
            && *until > Instant::now()
            && rejected_token != Some(token)
        {
            return Ok(token.clone());
        }
        let refresh_token = self.login.token()?;
        let form = [
            ("grant_type", "refresh_token"),
            ("refresh_token", &*refresh_token),
        ];
        let tokens =
            request_tokens(&self.http_client, &self.base_url, &self.credentials, &form).await;
        let tokens = tokens.map_err(|reason| match reason {
            TokenExchangeError::Rejected(reason) => self.login.mark_token_revoked(&reason),
            TokenExchangeError::Other(error) => error,
        })?;
        let until = Instant::now()
            + tokens
                .access_token_lifetime
                .saturating_sub(TOKEN_REFRESH_MARGIN);
        *access_token = Some((tokens.access_token.clone(), until));
        if let Some(new) = tokens.refresh_token.filter(|new| *new != refresh_token) {
            // A rotated refresh token does not extend the login's seven days.
            self.login.store_rotated_refresh_token(&refresh_token, &new);
        }
        Ok(tokens.access_token)
    }

    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<ClientResponse, BrokerError> {
        let mut rejected_token = None;
        loop {
            let token = self
                .access_token(rejected_token.as_deref())
                .await
                .map_err(into_not_sent_error)?;
            let url = format!("{}{path}", self.base_url);
            let login = [("Authorization", &*format!("Bearer {token}"))];
            let sent_at = now_ms();
            let response = self
                .http_client
                .send_json(method.clone(), &url, &login, body);
            let response = response.await?;
            self.broker_clock
                .update_from_date_header(&response.headers, sent_at);
            match response.status {
                // The token expired early and the request had no effect, so retry once.
                StatusCode::UNAUTHORIZED if rejected_token.is_none() => {
                    rejected_token = Some(token)
                }
                status if status.is_success() => return Ok(response),
                _ => {
                    let error = parse_error(&response);
                    if let BrokerError::RateLimited(delay) = &error {
                        self.rate_limiter.pause_requests(*delay);
                    }
                    return Err(error);
                }
            }
        }
    }

    pub(super) async fn get_json(&self, path: &str) -> Result<Value, BrokerError> {
        let response = self.request(Method::GET, path, None).await?;
        serde_json::from_slice(&response.body)
            .map_err(|error| BrokerError::OutcomeUnknown(error.to_string()))
    }

    /// Fetches the login's account numbers, each with the hash used in request paths.
    pub(super) async fn fetch_account_numbers_and_hashes(
        &self,
    ) -> Result<Vec<(String, String)>, BrokerError> {
        Ok(parse_account_numbers_and_hashes(
            &self.get_json(ACCOUNT_NUMBERS_PATH).await?,
        ))
    }
}

/// Maps an error that occurred before the order was sent to `RequestNotSent`.
pub(super) fn into_not_sent_error(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::OutcomeUnknown(reason) | BrokerError::Rejected(reason) => {
            BrokerError::RequestNotSent(reason)
        }
        other => other,
    }
}

/// Tokens returned by a login or refresh.
pub(crate) struct OAuthTokens {
    pub(crate) access_token: String,
    pub(crate) refresh_token: Option<String>,
    access_token_lifetime: Duration,
}

/// Exchanges an authorization code or refresh token for new tokens.
pub(crate) async fn request_tokens(
    client: &HttpClient,
    url: &str,
    credentials: &Credentials,
    form: &[(&str, &str)],
) -> Result<OAuthTokens, TokenExchangeError> {
    let basic = STANDARD.encode(format!("{}:{}", credentials.key, credentials.secret));
    let indeterminate =
        |reason: String| TokenExchangeError::Other(BrokerError::OutcomeUnknown(reason));
    let url = format!("{}/v1/oauth/token", url.trim_end_matches('/'));
    let login = [("Authorization", &*format!("Basic {basic}"))];
    let response = client.post_form(&url, &login, form).await;
    let response = response.map_err(|error| TokenExchangeError::Other(error.into()))?;
    let payload = response.json();
    let text = |name: &str| payload[name].as_str().map(str::to_owned);
    let reason = || text("error").unwrap_or_else(|| "no reason given".into());
    match (response.status.as_u16(), text("access_token")) {
        (200, Some(access_token)) => Ok(OAuthTokens {
            access_token,
            refresh_token: text("refresh_token"),
            access_token_lifetime: Duration::from_secs(
                payload["expires_in"].as_u64().unwrap_or(1_800).min(86_400),
            ),
        }),
        // The application's key is wrong, not the user's login.
        (401, _) => Err(TokenExchangeError::Other(BrokerError::Unauthorized(
            reason(),
        ))),
        (400, _) if text("error").as_deref() == Some("invalid_client") => Err(
            TokenExchangeError::Other(BrokerError::Unauthorized(reason())),
        ),
        (400, _) => Err(TokenExchangeError::Rejected(reason())),
        (status, _) => Err(indeterminate(format!(
            "the token request failed with {status}"
        ))),
    }
}

/// Fetches the account numbers that an access token gives access to.
pub(crate) async fn fetch_account_numbers(
    client: &HttpClient,
    url: &str,
    access_token: &str,
) -> Result<Vec<String>, BrokerError> {
    let url = format!("{}{ACCOUNT_NUMBERS_PATH}", url.trim_end_matches('/'));
    let login = [("Authorization", &*format!("Bearer {access_token}"))];
    let response = client.send_json(Method::GET, &url, &login, None).await?;
    if !response.status.is_success() {
        return Err(parse_error(&response));
    }
    let all = parse_account_numbers_and_hashes(&response.json()).into_iter();
    Ok(all.map(|(number, _)| number).collect())
}

fn parse_account_numbers_and_hashes(found: &Value) -> Vec<(String, String)> {
    let all = found.as_array().into_iter().flatten();
    let text = |one: &Value, name: &str| one[name].as_str().map(str::to_owned);
    let both = all.filter_map(|one| text(one, "accountNumber").zip(text(one, "hashValue")));
    both.collect()
}
