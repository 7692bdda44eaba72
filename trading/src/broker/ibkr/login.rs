//! State that the accounts of one login share, because IBKR gives a login one brokerage session.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering::AcqRel},
    },
    time::Instant,
};

use tokio::sync::{Mutex, RwLock};

use super::{BrokerError, IbkrCredentials, pacing::EndpointRateLimiter, session::LoginAccounts};

/// Logins in use.
static LOGINS: parking_lot::Mutex<Vec<Weak<Login>>> = parking_lot::Mutex::new(Vec::new());

#[derive(Default)]
pub(super) struct Login {
    url: String,
    credentials: Option<IbkrCredentials>,
    /// The session's token, and the time from which its age is judged.
    pub(super) bearer_token: Mutex<Option<(String, Instant)>>,
    /// Session state. The lock ensures that only one task opens a session.
    pub(super) session_state: Mutex<SessionState>,
    /// Number of sessions opened. Lists fetched in one session say nothing about the next.
    pub(super) opened_session_count: AtomicU32,
    /// Lock held exclusively while the account is switched, and while an order is being confirmed,
    /// because any other request invalidates an open confirmation prompt.
    pub(super) request_lock: RwLock<()>,
    /// Accounts of the current session, once listed. Anyone can log in at a gateway, so each
    /// session may have others.
    pub(super) session_accounts: parking_lot::Mutex<Option<Vec<String>>>,
    /// Id of the current session, once a keepalive has reported it.
    session_id: parking_lot::Mutex<Option<String>>,
    /// Account selected in the session, if the login has several. Empty if unknown.
    pub(super) selected_account: parking_lot::Mutex<Option<String>>,
    pub(super) portfolio_list_rate_limiter: EndpointRateLimiter,
    pub(super) order_list_rate_limiter: EndpointRateLimiter,
    pub(super) trade_list_rate_limiter: EndpointRateLimiter,
}

/// Last known state of the brokerage session.
#[derive(Debug, Default)]
pub(super) enum SessionState {
    #[default]
    Unknown,
    /// A session was opened at this time.
    Open(Instant),
    /// Opening a session failed at this time, with this error.
    Unavailable(Instant, BrokerError),
}

impl Login {
    /// Returns the login with this URL and these credentials, and creates it if it is not in use.
    pub(super) fn join(url: &str, credentials: Option<&IbkrCredentials>) -> Arc<Self> {
        let url = url.replacen("://localhost:", "://127.0.0.1:", 1);
        let mut logins = LOGINS.lock();
        logins.retain(|login| login.strong_count() > 0);
        let existing = logins
            .iter()
            .filter_map(Weak::upgrade)
            .find(|it| it.url == url && it.credentials.as_ref() == credentials);
        existing.unwrap_or_else(|| {
            let login = Arc::new(Self {
                url,
                credentials: credentials.cloned(),
                ..Self::default()
            });
            logins.push(Arc::downgrade(&login));
            login
        })
    }

    /// Records a listing of the accounts. The first one, or one that differs, shows a new session.
    pub(super) fn record_accounts(&self, listed: &LoginAccounts) {
        *self.selected_account.lock() = listed.selected_among_several();
        let mut accounts = self.session_accounts.lock();
        if *accounts != listed.accounts {
            accounts.clone_from(&listed.accounts);
            self.opened_session_count.fetch_add(1, AcqRel);
        }
    }

    /// Records the session's id, which changes if another program has opened a new session.
    pub(super) fn record_session_id(&self, id: &str) {
        let before = self.session_id.lock().replace(id.to_owned());
        if before.is_some_and(|before| before != id) {
            *self.session_accounts.lock() = None;
        }
    }

    pub(super) fn record_session_end(&self) {
        *self.session_id.lock() = None;
        *self.session_accounts.lock() = None;
    }

    /// Identifies what IBKR counts requests against. A new private key does not change it.
    pub(super) fn rate_limit_scope(&self) -> Vec<&str> {
        let user = self
            .credentials
            .iter()
            .flat_map(|it| [&*it.client_id, &*it.username]);
        ["ibkr", &*self.url].into_iter().chain(user).collect()
    }
}
