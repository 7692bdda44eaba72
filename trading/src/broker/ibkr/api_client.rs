//! HTTP client for Interactive Brokers, which manages the brokerage session.

use std::{
    num::NonZeroU32,
    sync::atomic::{
        AtomicBool, AtomicU32,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
    time::{Duration, Instant},
};

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, RwLock, RwLockWriteGuard},
    time::{sleep, sleep_until},
};

use super::{
    BrokerError, SIMULATED_EXCHANGE_HEADER,
    auth::{Authenticator, IbkrCredentials},
};
use crate::{
    broker::rate_limit::RequestRateLimiter,
    client::{ClientResponse, HttpClient, TransportError, WebSocket},
    locks::lock,
};

/// Minimum interval between requests to an endpoint that IBKR limits separately, such as the order
/// list.
const MIN_ENDPOINT_REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which IBKR blocks a client that exceeded the rate limit.
const RATE_LIMIT_BLOCK_DURATION: Duration = Duration::from_secs(15 * 60);
/// Time to wait for a new session to become authenticated.
const SESSION_READY_TIMEOUT_SECS: u32 = 10;
/// Delay before trying again to open a session that was unavailable.
const SESSION_RETRY_DELAY: Duration = Duration::from_secs(20);

pub(super) struct IbkrClient {
    http_client: HttpClient,
    base_url: String,
    authenticator: Authenticator,
    /// Session state. The lock ensures that only one task opens a session.
    session_state: Mutex<SessionState>,
    /// Number of sessions opened. Lists fetched in one session say nothing about the next.
    opened_session_count: AtomicU32,
    /// Lock held exclusively while an order is being confirmed, because any other request
    /// invalidates an open confirmation prompt.
    order_confirmation_lock: RwLock<()>,
    /// Account selected in the session, if the login has several.
    selected_account: std::sync::Mutex<Option<String>>,
    /// Whether this session has listed the portfolio accounts, which must precede other portfolio
    /// requests.
    has_listed_portfolio_accounts: AtomicBool,
    portfolios: EndpointRateLimiter,
    pub(super) rate_limiter: RequestRateLimiter,
    /// Whether the server is the simulated exchange.
    is_simulated: AtomicBool,
}

/// Last known state of the brokerage session.
#[derive(Debug, Default)]
enum SessionState {
    #[default]
    Unknown,
    /// A session was opened at this time.
    Open(Instant),
    /// Opening a session failed at this time, with this error.
    Unavailable(Instant, BrokerError),
}

/// Client handle that blocks all other requests while it exists.
pub(super) struct ExclusiveClientGuard<'a> {
    client: &'a IbkrClient,
    _guard: RwLockWriteGuard<'a, ()>,
}

impl ExclusiveClientGuard<'_> {
    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, BrokerError> {
        self.client
            .request_with_reauth(Method::POST, path, body)
            .await
    }
}

impl IbkrClient {
    pub(super) fn new(
        client: HttpClient,
        url: &str,
        credentials: Option<IbkrCredentials>,
        rate: NonZeroU32,
    ) -> Self {
        let base_url = url.trim_end_matches('/').to_owned();
        Self {
            authenticator: Authenticator::new(client.clone(), &base_url, credentials),
            http_client: client,
            base_url,
            session_state: Mutex::default(),
            opened_session_count: AtomicU32::new(0),
            order_confirmation_lock: RwLock::default(),
            selected_account: std::sync::Mutex::default(),
            has_listed_portfolio_accounts: AtomicBool::new(false),
            portfolios: EndpointRateLimiter::default(),
            // IBKR's limit is per second.
            rate_limiter: RequestRateLimiter::new(
                NonZeroU32::new(rate.get() / 60).unwrap_or(NonZeroU32::MIN),
                Duration::from_secs(1),
            ),
            is_simulated: AtomicBool::new(false),
        }
    }

    pub(super) fn is_simulated(&self) -> bool {
        self.is_simulated.load(Relaxed)
    }

    /// Returns a counter that changes with each new session.
    pub(super) fn session_generation(&self) -> u32 {
        self.opened_session_count.load(Acquire)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, BrokerError> {
        self.request(Method::GET, path, &Value::Null).await
    }

    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, BrokerError> {
        let _guard = self.order_confirmation_lock.read().await;
        self.request_with_reauth(method, path, body).await
    }

    /// Waits for requests in flight, then blocks others until the handle is dropped.
    pub(super) async fn lock_exclusive(&self) -> ExclusiveClientGuard<'_> {
        ExclusiveClientGuard {
            _guard: self.order_confirmation_lock.write().await,
            client: self,
        }
    }

    async fn request_with_reauth(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, BrokerError> {
        let (mut rejected_token, mut is_retry) = (None, false);
        loop {
            let requested_at = Instant::now();
            let token = self
                .authenticator
                .bearer_token(rejected_token.as_deref())
                .await?;
            let response = self
                .send_without_retry(method.clone(), path, body, token.as_deref())
                .await?;
            let found = response.json();
            let error = found["error"].as_str().unwrap_or_default();
            let is_unauthorized = response.status == StatusCode::UNAUTHORIZED;
            let session_errors = ["no bridge", "query /accounts first", "not authenticated"];
            let needs_session = session_errors.iter().any(|text| error.contains(text));
            match response.status {
                // The request had no effect: the session is not initialized or has expired.
                _ if (is_unauthorized || needs_session) && !is_retry => {
                    is_retry = true;
                    rejected_token = token.filter(|_| is_unauthorized);
                    self.ensure_session(requested_at, rejected_token.as_deref())
                        .await?;
                    self.rate_limiter.wait_for_permit().await;
                }
                _ if is_unauthorized || needs_session => {
                    return Err(not_logged_in_error());
                }
                StatusCode::TOO_MANY_REQUESTS => {
                    self.rate_limiter.pause_requests(RATE_LIMIT_BLOCK_DURATION);
                    return Err(BrokerError::RateLimited(RATE_LIMIT_BLOCK_DURATION));
                }
                status if status.is_success() => return Ok(found),
                StatusCode::BAD_REQUEST if !error.is_empty() => {
                    return Err(BrokerError::Rejected(error.to_owned()));
                }
                status => {
                    // Some error messages merely repeat the status.
                    let more = error.strip_prefix(status.canonical_reason().unwrap_or_default());
                    let more = more.unwrap_or(error);
                    let text = format!("the broker responded with {status} {more}");
                    return Err(BrokerError::OutcomeUnknown(text.trim_end().to_owned()));
                }
            }
        }
    }

    /// Fetches the accounts of the login.
    pub(super) async fn fetch_accounts(&self) -> Result<Value, BrokerError> {
        let accounts = self.get("/iserver/accounts").await?;
        self.record_selected_account(&accounts);
        Ok(accounts)
    }

    fn record_selected_account(&self, accounts: &Value) {
        let has_several = accounts["accounts"]
            .as_array()
            .is_some_and(|all| all.len() > 1);
        let selected = accounts["selectedAccount"].as_str().filter(|_| has_several);
        *lock(&self.selected_account) = selected.map(str::to_owned);
    }

    /// Switches the session to `account` if the login has several. Each new session starts with a
    /// default one.
    pub(super) async fn select_account(&self, account: &str) -> Result<(), BrokerError> {
        let selected = lock(&self.selected_account).clone();
        if selected.is_none_or(|selected| selected == account) {
            return Ok(());
        }
        let body = json!({ "acctId": account });
        self.request(Method::POST, "/iserver/account", &body)
            .await?;
        *lock(&self.selected_account) = Some(account.to_owned());
        Ok(())
    }

    /// Opens a session, unless another task has done so since `requested_at`.
    async fn ensure_session(
        &self,
        requested_at: Instant,
        rejected_token: Option<&str>,
    ) -> Result<(), BrokerError> {
        let mut state = self.session_state.lock().await;
        match &*state {
            SessionState::Open(at) if *at > requested_at => return Ok(()),
            SessionState::Unavailable(at, reason) if at.elapsed() < SESSION_RETRY_DELAY => {
                return Err(reason.clone());
            }
            _ => {}
        }
        let result = self.open_session(rejected_token).await;
        match &result {
            Ok(()) => {
                *state = SessionState::Open(Instant::now());
                self.opened_session_count.fetch_add(1, AcqRel);
                self.has_listed_portfolio_accounts.store(false, Relaxed);
            }
            Err(reason @ BrokerError::ManualActionRequired { .. }) => {
                *state = SessionState::Unavailable(Instant::now(), reason.clone())
            }
            Err(_) => {}
        }
        result
    }

    /// Opens a session, without taking over one that the user has in another application.
    async fn open_session(&self, rejected_token: Option<&str>) -> Result<(), BrokerError> {
        let token = self.authenticator.bearer_token(rejected_token).await?;
        let request = async |method, path: &str, body: Value| {
            self.rate_limiter.wait_for_permit().await;
            let response = self
                .send_without_retry(method, path, &body, token.as_deref())
                .await?;
            Ok::<Value, BrokerError>(response.json())
        };
        let init = json!({"publish": true, "compete": false});
        let mut status = request(Method::POST, "/iserver/auth/ssodh/init", init).await?;
        for _ in 0..SESSION_READY_TIMEOUT_SECS {
            // A competing session is reported with status 200.
            if status["competing"] == true {
                return Err(competing_session_error());
            }
            if status["authenticated"] == true {
                // Order endpoints fail until the accounts have been listed.
                let accounts = request(Method::GET, "/iserver/accounts", Value::Null).await?;
                self.record_selected_account(&accounts);
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
            status = request(Method::POST, "/iserver/auth/status", json!({})).await?;
        }
        Err(not_logged_in_error())
    }

    /// Lists the portfolio accounts once per session, as IBKR requires. Returns them if they were
    /// fetched by this call.
    pub(super) async fn portfolios(&self) -> Result<Option<Value>, BrokerError> {
        if self.has_listed_portfolio_accounts.load(Relaxed) {
            return Ok(None);
        }
        let _permit = self.portfolios.acquire().await;
        let accounts = self.get("/portfolio/accounts").await?;
        self.has_listed_portfolio_accounts.store(true, Relaxed);
        self.rate_limiter.wait_for_permit().await;
        Ok(Some(accounts))
    }

    async fn send_without_retry(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        token: Option<&str>,
    ) -> Result<ClientResponse, BrokerError> {
        let url = format!("{}{path}", self.base_url);
        let bearer = token.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("User-Agent", "tidings-trader")];
        headers.extend(bearer.as_deref().map(|bearer| ("Authorization", bearer)));
        let body = Some(body).filter(|body| !body.is_null());
        let response = self
            .http_client
            .send_json(method, &url, &headers, body)
            .await?;
        self.is_simulated.store(
            response.headers.contains_key(SIMULATED_EXCHANGE_HEADER),
            Relaxed,
        );
        Ok(response)
    }

    /// Sends a keepalive, and reopens the session if the response (status 200) shows that it has
    /// ended.
    pub(super) async fn send_keepalive(&self) -> Result<Value, BrokerError> {
        let requested_at = Instant::now();
        let session = self.request(Method::POST, "/tickle", &json!({})).await?;
        if session["iserver"]["authStatus"]["authenticated"] == false {
            let _guard = self.order_confirmation_lock.read().await;
            self.ensure_session(requested_at, None).await?;
        }
        Ok(session)
    }

    /// Opens the session's WebSocket stream.
    pub(super) async fn open_websocket(&self) -> Result<WebSocket, BrokerError> {
        let session = self.send_keepalive().await?;
        let session = session["session"].as_str().unwrap_or_default();
        let (cookie, query) = match self.authenticator.bearer_token(None).await? {
            Some(token) => (format!("api={session}"), format!("?bearer_token={token}")),
            // The Client Portal gateway expects the cookie as JSON.
            None => (
                format!("api={}", json!({ "session": session })),
                String::new(),
            ),
        };
        let url = format!("{}/ws{query}", self.base_url);
        let opened = self
            .http_client
            .connect_websocket(&url, Some(&cookie))
            .await;
        opened.map_err(|error: TransportError| error.into())
    }
}

/// Returns the error for when another application holds the user's only session.
fn competing_session_error() -> BrokerError {
    BrokerError::ManualActionRequired {
        problem: "the user is logged in elsewhere, for example in the broker's app; the trader \
                  does not take over that session"
            .into(),
        remedy: "log out of the other session".into(),
    }
}

fn not_logged_in_error() -> BrokerError {
    BrokerError::ManualActionRequired {
        problem: "nobody is logged in at the broker".into(),
        remedy: "log in there".into(),
    }
}

/// Spaces out the requests to one endpoint by `MIN_ENDPOINT_REQUEST_INTERVAL`.
pub(super) struct EndpointRateLimiter(Mutex<Instant>);

/// Permit for one request to a paced endpoint, held until the response arrives. The interval starts
/// then, since it is unknown when the request reached the broker.
pub(super) struct EndpointRequestPermit<'a>(tokio::sync::MutexGuard<'a, Instant>);

impl Drop for EndpointRequestPermit<'_> {
    fn drop(&mut self) {
        *self.0 = Instant::now();
    }
}

impl Default for EndpointRateLimiter {
    /// Creates a pacer that counts as just used, since a previous process may have made a request
    /// right before startup.
    fn default() -> Self {
        Self(Mutex::new(Instant::now()))
    }
}

impl EndpointRateLimiter {
    /// Waits until the endpoint may be called again. Failed requests count too.
    pub(super) async fn acquire(&self) -> EndpointRequestPermit<'_> {
        let last = self.0.lock().await;
        sleep_until((*last + MIN_ENDPOINT_REQUEST_INTERVAL).into()).await;
        EndpointRequestPermit(last)
    }
}
