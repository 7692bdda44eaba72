//! HTTP client for Interactive Brokers, which manages the brokerage session.

use std::{
    num::NonZeroU32,
    sync::{Arc, atomic::Ordering::Acquire},
    time::{Duration, Instant},
};

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    sync::{RwLockReadGuard, RwLockWriteGuard},
    time::sleep,
};

use super::{
    BrokerError,
    auth::{Authenticator, IbkrCredentials},
    fields::{error_message, parse_fields},
    login::{Login, SessionState},
    responses::is_inconclusive_error,
    session::{AuthStatus, Keepalive, LoginAccounts, competing_session_error, login_refused_error},
    transport::Transport,
};
use crate::{
    broker::{rate_limit::Permit, response::required, select_account},
    client::{ClientResponse, HttpClient, WebSocket},
};

const ACCOUNTS_PATH: &str = "/iserver/accounts";
/// Time to wait for a new session to become authenticated.
const SESSION_READY_TIMEOUT_SECS: u32 = 10;
/// Delay before trying again to open a session that was unavailable.
const SESSION_RETRY_DELAY: Duration = Duration::from_secs(20);

pub(super) struct IbkrClient {
    pub(super) transport: Arc<Transport>,
    base_url: String,
    authenticator: Authenticator,
    pub(super) login: Arc<Login>,
    /// Account that every session must have and be switched to, and whether it is a paper account.
    traded_account: Mutex<Option<(String, bool)>>,
    /// Generation of the session that last listed the portfolio accounts, which must precede other
    /// portfolio requests.
    portfolio_list_session: Mutex<Option<u32>>,
}

/// Client handle that blocks all other requests while it exists.
pub(super) struct ExclusiveClientGuard<'a> {
    client: &'a IbkrClient,
    _guard: RwLockWriteGuard<'a, ()>,
}

impl ExclusiveClientGuard<'_> {
    pub(super) async fn post(
        &self,
        permit: Permit,
        path: &str,
        body: &Value,
    ) -> Result<Value, BrokerError> {
        self.client.require_account_in_session().await?;
        self.client.switch_account().await?;
        self.client
            .request_with_reauth(permit, Method::POST, path, body)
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
        let login = Login::join(&base_url, credentials.as_ref());
        let transport = Arc::new(Transport::new(client, rate));
        Self {
            authenticator: Authenticator::new(
                transport.clone(),
                login.clone(),
                &base_url,
                credentials,
            ),
            transport,
            base_url,
            login,
            portfolio_list_session: Mutex::default(),
            traded_account: Mutex::default(),
        }
    }

    /// Returns a counter that changes with each new session.
    pub(super) fn session_generation(&self) -> u32 {
        self.login.opened_session_count.load(Acquire)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, BrokerError> {
        self.request(Permit::Wait, Method::GET, path, &Value::Null)
            .await
    }

    pub(super) async fn request(
        &self,
        permit: Permit,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, BrokerError> {
        // Waiting for the permit with the lock held would delay orders.
        self.transport.rate_limiter.admit(permit).await;
        let needs_account = path.starts_with("/iserver/account/");
        let _guard = match needs_account {
            true => self.lock_with_own_account().await?,
            false => self.lock_checked_session().await?,
        };
        let response = self
            .request_with_reauth(Permit::Prepaid, method, path, body)
            .await?;
        // Another account may have opened a new session meanwhile.
        if needs_account && self.account_to_switch_to().is_some() {
            return Err(BrokerError::OutcomeUnknown(
                "the session changed its account during the request".into(),
            ));
        }
        Ok(response)
    }

    /// Takes the request lock, and fails unless the session has the traded account.
    async fn lock_checked_session(&self) -> Result<RwLockReadGuard<'_, ()>, BrokerError> {
        let guard = self.login.request_lock.read().await;
        self.require_account_in_session().await?;
        Ok(guard)
    }

    /// Lists the accounts unless the session is known to have the traded one, and fails if it does
    /// not. The caller holds the request lock.
    async fn require_account_in_session(&self) -> Result<(), BrokerError> {
        if self.check_listed_accounts().is_err() {
            self.fetch_accounts()
                .await
                .map_err(into_preparation_error)?;
            self.check_listed_accounts()?;
            // The listing has delayed the caller's request, whose permit is therefore out of date.
            self.transport.rate_limiter.admit(Permit::Wait).await;
        }
        Ok(())
    }

    /// Asks whether the session still has the traded account, and fails if not.
    pub(super) async fn recheck_session(&self) -> Result<(), BrokerError> {
        let _guard = self.login.request_lock.read().await;
        self.fetch_accounts().await?;
        self.check_listed_accounts()
    }

    fn check_listed_accounts(&self) -> Result<(), BrokerError> {
        let Some((traded, _)) = self.traded_account.lock().clone() else {
            return Ok(());
        };
        let listed = self.login.session_accounts.lock();
        select_account(listed.as_deref().unwrap_or_default(), Some(&traded))
            .map(drop)
            .map_err(into_preparation_error)
    }

    /// Selects the traded account, and keeps other accounts from switching away from it.
    async fn lock_with_own_account(&self) -> Result<RwLockReadGuard<'_, ()>, BrokerError> {
        let guard = self.lock_checked_session().await?;
        if self.account_to_switch_to().is_none() {
            return Ok(guard);
        }
        drop(guard);
        let guard = self.login.request_lock.write().await;
        self.switch_account().await?;
        Ok(guard.downgrade())
    }

    fn account_to_switch_to(&self) -> Option<String> {
        let (traded, _) = self.traded_account.lock().clone()?;
        (*self.login.selected_account.lock().as_ref()? != traded).then_some(traded)
    }

    /// Selects the traded account. The caller holds the request lock exclusively.
    async fn switch_account(&self) -> Result<(), BrokerError> {
        let Some(account) = self.account_to_switch_to() else {
            return Ok(());
        };
        // The switch may take effect even if its response is lost.
        *self.login.selected_account.lock() = Some(String::new());
        let body = json!({ "acctId": account });
        let switched = self
            .request_with_reauth(Permit::Wait, Method::POST, "/iserver/account", &body)
            .await;
        switched.map_err(into_preparation_error)?;
        *self.login.selected_account.lock() = Some(account);
        // The switch has delayed the caller's request, whose permit is therefore out of date.
        self.transport.rate_limiter.admit(Permit::Wait).await;
        Ok(())
    }

    /// Waits for requests in flight, then blocks others until the handle is dropped.
    pub(super) async fn lock_exclusive(&self) -> ExclusiveClientGuard<'_> {
        ExclusiveClientGuard {
            _guard: self.login.request_lock.write().await,
            client: self,
        }
    }

    async fn request_with_reauth(
        &self,
        mut permit: Permit,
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
                .send_without_retry(permit, method.clone(), path, body, token.as_deref())
                .await?;
            let found = response.json();
            let error = error_message(&found).unwrap_or_default();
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
                    if path != ACCOUNTS_PATH {
                        self.check_listed_accounts()?;
                    }
                    permit = Permit::Wait;
                }
                status if is_unauthorized || needs_session => {
                    return Err(login_refused_error(status, token.is_some()));
                }
                status if status.is_success() => return Ok(found),
                status => return Err(status_error(status, error)),
            }
        }
    }

    /// Fetches the accounts of the login. The caller holds the request lock.
    async fn fetch_accounts(&self) -> Result<LoginAccounts, BrokerError> {
        let response =
            self.request_with_reauth(Permit::Wait, Method::GET, ACCOUNTS_PATH, &Value::Null);
        let accounts: LoginAccounts = parse_fields(&response.await?);
        self.login.record_accounts(&accounts);
        Ok(accounts)
    }

    /// Returns the traded account's number, and whether it is a paper account. The first call
    /// chooses the account and switches the session to it. Later requests switch back as needed.
    pub(super) async fn resolve_account(
        &self,
        selected: Option<&str>,
    ) -> Result<(String, bool), BrokerError> {
        if let Some(known) = self.traded_account.lock().clone() {
            return Ok(known);
        }
        let guard = self.login.request_lock.read().await;
        let found = self.fetch_accounts().await?;
        drop(guard);
        let all = required(found.accounts, "the list of accounts")?;
        let account = (select_account(&all, selected)?.to_owned(), found.is_paper);
        let account = self.traded_account.lock().get_or_insert(account).clone();
        drop(self.lock_with_own_account().await?);
        Ok(account)
    }

    pub(super) fn forget_account(&self) {
        *self.traded_account.lock() = None;
    }

    /// Opens a session, unless another task has done so since `requested_at`.
    async fn ensure_session(
        &self,
        requested_at: Instant,
        rejected_token: Option<&str>,
    ) -> Result<(), BrokerError> {
        let mut state = self.login.session_state.lock().await;
        if matches!(*state, SessionState::Open(at) if at > requested_at) {
            return Ok(());
        }
        self.login.record_session_end();
        if let SessionState::Unavailable(at, reason) = &*state
            && at.elapsed() < SESSION_RETRY_DELAY
        {
            return Err(reason.clone());
        }
        let result = self.open_session(rejected_token).await;
        match &result {
            Ok(()) => *state = SessionState::Open(Instant::now()),
            Err(reason) if reason.needs_login() => {
                *state = SessionState::Unavailable(Instant::now(), reason.clone())
            }
            Err(_) => {}
        }
        result
    }

    /// Opens a session, without taking over one that the user has in another application.
    async fn open_session(&self, rejected_token: Option<&str>) -> Result<(), BrokerError> {
        let token = self.authenticator.bearer_token(rejected_token).await?;
        let token = token.as_deref();
        let post = async |path: &str, body: Value| {
            self.send_without_retry(Permit::Wait, Method::POST, path, &body, token)
                .await
        };
        let init = json!({"publish": true, "compete": false});
        let mut response = post("/iserver/auth/ssodh/init", init).await?;
        for _ in 0..SESSION_READY_TIMEOUT_SECS {
            let status: AuthStatus = parse_fields(&response.json());
            // A competing session is reported with status 200.
            if status.competing {
                return Err(competing_session_error());
            }
            if status.authenticated == Some(true) {
                return self.prepare_session(token).await;
            }
            sleep(Duration::from_secs(1)).await;
            response = post("/iserver/auth/status", Value::Null).await?;
            if response.status == StatusCode::UNAUTHORIZED {
                break;
            }
        }
        Err(match response.status {
            status if status.is_server_error() => session_setup_error(status),
            status => login_refused_error(status, token.is_some()),
        })
    }

    /// Lists the accounts, without which order endpoints fail, and selects the traded one, so that a
    /// repeated request does not get another account's lists.
    async fn prepare_session(&self, token: Option<&str>) -> Result<(), BrokerError> {
        let request = async |method, path: &str, body: Value| {
            let response = self
                .send_without_retry(Permit::Wait, method, path, &body, token)
                .await?;
            match response.status {
                status if status.is_success() => Ok(response.json()),
                status @ StatusCode::UNAUTHORIZED => {
                    Err(login_refused_error(status, token.is_some()))
                }
                status => Err(session_setup_error(status)),
            }
        };
        let accounts = request(Method::GET, ACCOUNTS_PATH, Value::Null).await?;
        self.login.record_accounts(&parse_fields(&accounts));
        // A session without this account may still serve the others at the same gateway.
        if self.check_listed_accounts().is_ok()
            && let Some(traded) = self.account_to_switch_to()
        {
            request(
                Method::POST,
                "/iserver/account",
                json!({ "acctId": traded }),
            )
            .await?;
            *self.login.selected_account.lock() = Some(traded);
        }
        Ok(())
    }

    /// Lists the portfolio accounts once per session, as IBKR requires. Returns them if they were
    /// fetched by this call.
    pub(super) async fn portfolios(&self) -> Result<Option<Value>, BrokerError> {
        if *self.portfolio_list_session.lock() == Some(self.session_generation()) {
            return Ok(None);
        }
        let _permit = self.login.portfolio_list_rate_limiter.acquire().await;
        let accounts = self.get("/portfolio/accounts").await?;
        *self.portfolio_list_session.lock() = Some(self.session_generation());
        Ok(Some(accounts))
    }

    async fn send_without_retry(
        &self,
        permit: Permit,
        method: Method,
        path: &str,
        body: &Value,
        token: Option<&str>,
    ) -> Result<ClientResponse, BrokerError> {
        let url = format!("{}{path}", self.base_url);
        let body = (!body.is_null()).then(|| ("application/json", body.to_string()));
        self.transport.send(permit, method, &url, token, body).await
    }

    /// Sends a keepalive, and reopens the session if the response (status 200) shows that it has
    /// ended. Returns the session's id.
    pub(super) async fn send_keepalive(&self) -> Result<String, BrokerError> {
        let requested_at = Instant::now();
        let response = self
            .request(Permit::Wait, Method::POST, "/tickle", &Value::Null)
            .await?;
        let keepalive: Keepalive = parse_fields(&response);
        if keepalive.has_session_ended() {
            let _guard = self.login.request_lock.read().await;
            self.ensure_session(requested_at, None).await?;
        }
        let session = required(keepalive.session, "session")?;
        self.login.record_session_id(&session);
        drop(self.lock_checked_session().await?);
        Ok(session)
    }

    /// Opens the WebSocket stream of the session with this id.
    pub(super) async fn open_websocket(&self, session: &str) -> Result<WebSocket, BrokerError> {
        let (cookie, query) = match self.authenticator.bearer_token(None).await? {
            Some(token) => (format!("api={session}"), format!("?bearer_token={token}")),
            // The Client Portal gateway expects the cookie as JSON.
            None => (
                format!("api={}", json!({ "session": session })),
                String::new(),
            ),
        };
        let url = format!("{}/ws{query}", self.base_url);
        self.transport.connect_websocket(&url, &cookie).await
    }
}

/// Converts the error of a preparatory request, which is no answer to the request that needs it.
fn into_preparation_error(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::OutcomeUnknown(reason) | BrokerError::Rejected(reason) => {
            BrokerError::RequestNotSent(reason)
        }
        other => other,
    }
}

/// Converts an error response that a new session would not resolve.
fn status_error(status: StatusCode, message: String) -> BrokerError {
    // Some error messages merely repeat the status.
    let more = message.strip_prefix(status.canonical_reason().unwrap_or_default());
    let text = format!("{status} {}", more.unwrap_or(&message))
        .trim_end()
        .to_owned();
    match status {
        StatusCode::BAD_REQUEST if !message.is_empty() && !is_inconclusive_error(&message) => {
            BrokerError::Rejected(message)
        }
        StatusCode::FORBIDDEN => BrokerError::Unauthorized(text),
        _ => BrokerError::OutcomeUnknown(format!("the broker responded with {text}")),
    }
}

fn session_setup_error(status: StatusCode) -> BrokerError {
    BrokerError::RequestNotSent(format!(
        "cannot open a session: the broker responded with {status}"
    ))
}
