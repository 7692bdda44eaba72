//! OAuth logins: users log in at their broker, and come back with a code that is traded for tokens.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tidings_base::random;
use uuid::Uuid;

use crate::{
    broker::{BrokerError, Credentials},
    client::HttpClient,
    locks::lock,
    logins::BrokerLogin,
    timestamp::now_ms,
};

mod page;
mod provider;

pub(crate) use provider::Provider;

/// How long a user may take.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// What an account needs to log in.
#[derive(Clone)]
pub(crate) struct OAuthAccount {
    pub(crate) provider: Provider,
    pub(crate) login: Arc<BrokerLogin>,
    pub(crate) credentials: Credentials,
    /// Where the broker's API begins.
    pub(crate) url: String,
    /// Where the broker sends the user back to.
    pub(crate) redirect: String,
    /// The broker's number for the account, if the settings say it.
    pub(crate) number: Option<String>,
}

/// Why there is no login.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    #[error(
        "{0}: nothing to log in to here: at Alpaca that needs `oauth = true`, and for Interactive Brokers a person logs in at its gateway"
    )]
    NotSupported(String),
    #[error("this login was not begun here, or is over: begin anew")]
    UnknownState,
    #[error("{0} is another account at the broker")]
    AccountMismatch(String),
    #[error("there is no token_key, with which logins are encrypted")]
    NoTokenKey,
    #[error("the broker says: {0}")]
    Rejected(String),
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error("it cannot be kept: {0}")]
    Disk(#[from] std::io::Error),
}

/// Somebody who is about to log in.
#[derive(Clone, Debug)]
struct PendingLogin {
    account: String,
    expires_at: Instant,
    /// The accounts at the broker among which the user is still to choose.
    choices: Vec<String>,
}

/// Who is about to log in, by the word that comes back from the broker; each counts once.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingLogins(Arc<Mutex<BTreeMap<String, PendingLogin>>>);

impl PendingLogins {
    /// Voids the logins that were begun for an account.
    pub(crate) fn cancel(&self, account: &str) {
        lock(&self.0).retain(|_, pending| pending.account != account);
    }
}

/// What came of a login.
#[derive(Debug)]
pub(crate) struct LoginOutcome {
    /// The account that it is for.
    pub(crate) account: String,
    /// If not empty, nothing is traded before the user has chosen one of these.
    pub(crate) choices: Vec<String>,
}

/// All accounts whose users log in, and who is about to.
pub(crate) struct OAuth {
    client: HttpClient,
    oauth_accounts: BTreeMap<String, OAuthAccount>,
    pending: PendingLogins,
}

impl OAuth {
    /// `begun` are those who have begun before the settings were read anew.
    pub(crate) fn new(
        client: HttpClient,
        oauth_accounts: BTreeMap<String, OAuthAccount>,
        pending: PendingLogins,
    ) -> Self {
        Self {
            client,
            oauth_accounts,
            pending,
        }
    }

    /// Where the user of an account logs in.
    pub(crate) fn start_login(&self, account: &str) -> Result<String, LoginError> {
        let oauth_account = self.oauth_accounts.get(account);
        let oauth_account =
            oauth_account.ok_or_else(|| LoginError::NotSupported(account.to_owned()))?;
        if !oauth_account.login.can_persist() {
            return Err(LoginError::NoTokenKey);
        }
        // Whoever could guess it could connect an account of their own.
        let state = Uuid::from_bytes(random::bytes()).simple().to_string();
        self.add_pending(&state, account, vec![]);
        Ok(oauth_account.authorize_url(&state))
    }

    /// Who comes back with this word, if anybody may.
    fn pending_login(&self, state: &str) -> Option<PendingLogin> {
        let pending = self.pending();
        let pending = pending.get(state);
        pending
            .filter(|pending| pending.expires_at > Instant::now())
            .cloned()
    }

    /// Takes in with what the user has come back, or which account the user has chosen then.
    pub(crate) async fn finish_login(
        &self,
        state: &str,
        code: Result<&str, &str>,
        number: Option<&str>,
    ) -> Result<LoginOutcome, LoginError> {
        let pending = self.pending_login(state).ok_or(LoginError::UnknownState)?;
        self.pending().remove(state);
        let account = pending.account;
        let oauth_account = self
            .oauth_accounts
            .get(&account)
            .ok_or(LoginError::UnknownState)?;
        if !pending.choices.is_empty() {
            return self.select_account(state, &account, oauth_account, pending.choices, number);
        }
        let code = code.map_err(|reason| LoginError::Rejected(reason.to_owned()))?;
        let grant = oauth_account.redeem_code(&self.client, code).await?;
        // The account stays the one that it was.
        let known = oauth_account
            .number
            .clone()
            .or_else(|| oauth_account.login.account_number());
        let found = match grant.accounts {
            // It is asked for again before anything is traded.
            Err(_) if known.is_none() => vec![],
            found => found?,
        };
        if known.as_ref().is_some_and(|known| !found.contains(known)) {
            return Err(LoginError::AccountMismatch(account));
        }
        oauth_account.login.store_new(&grant.token, now_ms())?;
        if let Some(known) = known.as_deref() {
            oauth_account.login.select_account(known)?;
        }
        match known.is_none() && found.len() > 1 {
            true => self.select_account(state, &account, oauth_account, found, number),
            false => Ok(LoginOutcome {
                account,
                choices: vec![],
            }),
        }
    }

    /// Takes in which of the login's accounts is meant; if nobody has said it, that is waited for.
    fn select_account(
        &self,
        state: &str,
        account: &str,
        oauth_account: &OAuthAccount,
        choices: Vec<String>,
        number: Option<&str>,
    ) -> Result<LoginOutcome, LoginError> {
        let choices = match number.filter(|number| choices.iter().any(|one| one == number)) {
            Some(number) => {
                oauth_account.login.select_account(number)?;
                vec![]
            }
            None => {
                self.add_pending(state, account, choices.clone());
                choices
            }
        };
        Ok(LoginOutcome {
            account: account.to_owned(),
            choices,
        })
    }

    fn add_pending(&self, state: &str, account: &str, choices: Vec<String>) {
        let mut pending = self.pending();
        pending.retain(|_, pending| pending.expires_at > Instant::now());
        let new = PendingLogin {
            account: account.to_owned(),
            expires_at: Instant::now() + LOGIN_TIMEOUT,
            choices,
        };
        pending.insert(state.to_owned(), new);
    }

    /// Until when the login of an account holds, or since when it does not, in ms since 1970.
    pub(crate) fn login_expires_at(&self, account: &str) -> Option<u64> {
        self.oauth_accounts.get(account)?.login.expires_at()
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<String, PendingLogin>> {
        lock(&self.pending.0)
    }
}
