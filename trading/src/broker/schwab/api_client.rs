//! HTTP client for Schwab, which refreshes access tokens as needed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tidings_trading_common::timestamp::now_ms;

use super::{
    BrokerError, Credentials,
    parse::{is_unknown_account, parse_error},
    session::LoginSession,
};
use crate::{
    broker::{
        TokenExchangeError,
        logins::BrokerLogin,
        rate_limit::{Permit, RequestRateLimiter},
        response::{ParseError, id, lenient, parse_body, required},
        select_account,
    },
    client::{ClientResponse, HttpClient},
    clock::BrokerClock,
};

const ACCOUNT_NUMBERS_PATH: &str = "/trader/v1/accounts/accountNumbers";
/// Time before expiry at which an access token is refreshed.
const TOKEN_REFRESH_MARGIN: Duration = Duration::from_secs(60);
/// Longest time that an order may wait for other requests, such as a token refresh. After that it
/// is handed back unsent, because it may have expired or been canceled.
const MAX_SEND_DELAY: Duration = Duration::from_secs(5);

pub(super) struct SchwabClient {
    pub(super) http_client: HttpClient,
    base_url: String,
    credentials: Credentials,
    /// The user's login, which holds the refresh token.
    login: Arc<BrokerLogin>,
    /// The login's session, which lives as long as an account holds it.
    session: Mutex<Option<Arc<LoginSession>>>,
    /// Number of the account that was first resolved, so that a later lookup cannot pick another.
    account_number: Mutex<Option<String>>,
    /// Hash that identifies the account in request paths, until Schwab refuses it.
    account_hash: Mutex<Option<String>>,
    /// Held during the lookup of the hash, so that concurrent requests share one.
    account_lookup: tokio::sync::Mutex<()>,
    pub(super) rate_limiter: Arc<RequestRateLimiter>,
    pub(super) broker_clock: BrokerClock,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    #[serde(deserialize_with = "lenient")]
    access_token: Option<String>,
    #[serde(deserialize_with = "lenient")]
    refresh_token: Option<String>,
    #[serde(deserialize_with = "lenient")]
    expires_in: Option<u64>,
    #[serde(deserialize_with = "lenient")]
    error: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct LinkedAccount {
    #[serde(deserialize_with = "id")]
    account_number: Option<String>,
    #[serde(deserialize_with = "id")]
    hash_value: Option<String>,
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
            session: Mutex::default(),
            account_number: Mutex::default(),
            account_hash: Mutex::default(),
            account_lookup: tokio::sync::Mutex::default(),
            rate_limiter: Arc::new(rate_limiter),
            broker_clock: BrokerClock::default(),
        }
    }

    /// Returns the session of the account's current login.
    pub(super) fn session(&self) -> Result<Arc<LoginSession>, BrokerError> {
        let token = self.login.token()?;
        let mut session = self.session.lock();
        session.take_if(|session| !session.has_refresh_token(&token));
        Ok(session
            .get_or_insert_with(|| LoginSession::join(&self.base_url, &self.credentials, &token))
            .clone())
    }

    /// Returns the account's request path.
    pub(super) async fn account_path(
        &self,
        configured_number: Option<&str>,
    ) -> Result<String, BrokerError> {
        let _lookup = self.account_lookup.lock().await;
        let known = self.account_hash.lock().clone();
        let hash = match known {
            Some(hash) => hash,
            None => self.fetch_account_hash(configured_number).await?,
        };
        Ok(format!("/trader/v1/accounts/{hash}"))
    }

    pub(super) async fn forget_account(&self) {
        let _lookup = self.account_lookup.lock().await;
        *self.account_number.lock() = None;
        *self.account_hash.lock() = None;
    }

    async fn fetch_account_hash(
        &self,
        configured_number: Option<&str>,
    ) -> Result<String, BrokerError> {
        // A refusal of this request is no answer to the request that needs the hash.
        let all = self
            .fetch_account_numbers_and_hashes(Permit::Wait)
            .await
            .map_err(into_not_sent_error)?;
        let numbers: Vec<String> = all.iter().map(|(number, _)| number.clone()).collect();
        // Fall back to the previously confirmed account, or the one that the user selected.
        let resolved = self.account_number.lock().clone();
        let fallback = resolved.or_else(|| self.login.account_number());
        let selected = select_account(&numbers, configured_number.or(fallback.as_deref()))?;
        let (number, hash) = required(
            all.into_iter().find(|(number, _)| number == selected),
            "accountNumber",
        )?;
        *self.account_number.lock() = Some(number);
        *self.account_hash.lock() = Some(hash.clone());
        Ok(hash)
    }

    /// Returns a valid access token. Refreshes are serialized, because a second one would
    /// invalidate the first.
    pub(super) async fn access_token(
        &self,
        rejected_token: Option<&str>,
    ) -> Result<String, BrokerError> {
        let session = self.session()?;
        let mut access_token = session.access_token.lock().await;
        if let Some((token, until)) = &*access_token
            && *until > Instant::now()
            && rejected_token != Some(token)
        {
            return Ok(token.clone());
        }
        self.rate_limiter.admit(Permit::Wait).await;
        let refresh_token = self.login.token()?;
        if !session.has_refresh_token(&refresh_token) {
            return Err(BrokerError::RequestNotSent(
                "the broker login has just changed".into(),
            ));
        }
        let form = [
            ("grant_type", "refresh_token"),
            ("refresh_token", &*refresh_token),
        ];
        let tokens =
            request_tokens(&self.http_client, &self.base_url, &self.credentials, &form).await;
        let tokens = tokens.map_err(|reason| match reason {
            TokenExchangeError::Rejected(reason) => self.login.mark_token_revoked(&reason),
            TokenExchangeError::Other(error) => {
                if let BrokerError::RateLimited(delay) = error {
                    self.rate_limiter.pause_requests(delay);
                }
                error
            }
        })?;
        self.login.mark_token_valid();
        let until = Instant::now()
            + tokens
                .access_token_lifetime
                .saturating_sub(TOKEN_REFRESH_MARGIN);
        *access_token = Some((tokens.access_token.clone(), until));
        if let Some(new) = tokens.refresh_token.filter(|new| *new != refresh_token) {
            session.rotate_refresh_token(&new);
            // A rotated refresh token does not extend the login's seven days.
            self.login.store_rotated_refresh_token(&refresh_token, &new);
        }
        Ok(tokens.access_token)
    }

    /// Sends a request, and returns the response whatever its status.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        mut permit: Permit,
    ) -> Result<ClientResponse, BrokerError> {
        let started_at = Instant::now();
        let mut rejected_token = None;
        loop {
            let token = self
                .access_token(rejected_token.as_deref())
                .await
                .map_err(into_not_sent_error)?;
            self.rate_limiter.admit(permit).await;
            if method == Method::POST {
                ensure_not_delayed(started_at)?;
            }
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
                    (rejected_token, permit) = (Some(token), Permit::Wait);
                }
                status if status.is_success() => return Ok(response),
                _ => {
                    if let BrokerError::RateLimited(delay) = parse_error(&response) {
                        self.rate_limiter.pause_requests(delay);
                    }
                    if is_unknown_account(&response) {
                        // Schwab does not promise that a hash stays the same.
                        *self.account_hash.lock() = None;
                    }
                    return Ok(response);
                }
            }
        }
    }

    /// Sends a request, and fails unless the response is a success.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        permit: Permit,
    ) -> Result<ClientResponse, BrokerError> {
        let response = self.send(method, path, body, permit).await?;
        match response.status.is_success() {
            true => Ok(response),
            false => Err(parse_error(&response)),
        }
    }

    pub(super) async fn fetch<T: DeserializeOwned>(
        &self,
        path: &str,
        permit: Permit,
    ) -> Result<T, BrokerError> {
        let response = self.request(Method::GET, path, None, permit).await?;
        Ok(parse_body(&response.body)?)
    }

    /// Fetches the login's account numbers, each with the hash used in request paths.
    pub(super) async fn fetch_account_numbers_and_hashes(
        &self,
        permit: Permit,
    ) -> Result<Vec<(String, String)>, BrokerError> {
        let response = self
            .request(Method::GET, ACCOUNT_NUMBERS_PATH, None, permit)
            .await?;
        Ok(parse_account_numbers_and_hashes(&response.body)?)
    }
}

/// Fails if an order has waited for more than `MAX_SEND_DELAY`.
pub(super) fn ensure_not_delayed(started_at: Instant) -> Result<(), BrokerError> {
    match started_at.elapsed() > MAX_SEND_DELAY {
        true => Err(BrokerError::RequestNotSent(
            "other requests to the broker took too long".into(),
        )),
        false => Ok(()),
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
    let payload: TokenResponse = parse_body(&response.body).unwrap_or_default();
    let error = payload.error.as_deref();
    let reason = || error.unwrap_or("no reason given").to_owned();
    match (response.status.as_u16(), payload.access_token) {
        (200, Some(access_token)) => Ok(OAuthTokens {
            access_token,
            refresh_token: payload.refresh_token,
            access_token_lifetime: Duration::from_secs(
                payload.expires_in.unwrap_or(1_800).min(86_400),
            ),
        }),
        // The application's key is wrong, not the user's login.
        (401, _) => Err(TokenExchangeError::Other(BrokerError::Unauthorized(
            reason(),
        ))),
        (400, _) if error == Some("invalid_client") => Err(TokenExchangeError::Other(
            BrokerError::Unauthorized(reason()),
        )),
        // Without an OAuth error, the response may be from a proxy.
        (400, _) if error.is_some() => Err(TokenExchangeError::Rejected(reason())),
        (429, _) => Err(TokenExchangeError::Other(parse_error(&response))),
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
    let all = parse_account_numbers_and_hashes(&response.body)?.into_iter();
    Ok(all.map(|(number, _)| number).collect())
}

/// Requires every row: with one left out, another account could appear to be the only one.
fn parse_account_numbers_and_hashes(body: &[u8]) -> Result<Vec<(String, String)>, ParseError> {
    let both = |account: LinkedAccount| {
        let number = required(account.account_number, "accountNumber")?;
        Ok((number, required(account.hash_value, "hashValue")?))
    };
    parse_body::<Vec<_>>(body)?.into_iter().map(both).collect()
}
