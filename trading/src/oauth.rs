//! OAuth authorization code flow: users log in at their broker, and the returned code is exchanged
//! for tokens.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use tidings_common::random;
use tidings_trading_common::timestamp::now_ms;
use uuid::Uuid;

use crate::{
    broker::{BrokerError, Credentials, RequestRateLimiter, logins::BrokerLogin},
    client::HttpClient,
};

mod page;
mod provider;

pub(crate) use provider::OAuthProvider;

/// Time that a user has to complete a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// OAuth configuration and login of one account.
#[derive(Clone)]
pub(crate) struct OAuthAccount {
    pub(crate) provider: OAuthProvider,
    pub(crate) login: Arc<BrokerLogin>,
    pub(crate) credentials: Credentials,
    /// The limiter of the account's broker client.
    pub(crate) rate_limiter: Arc<RequestRateLimiter>,
    /// Base URL of the broker's API.
    pub(crate) api_base_url: String,
    /// Redirect URL to which the broker sends the user.
    pub(crate) redirect_url: String,
    /// Broker account number from the settings, if any.
    pub(crate) configured_account_number: Option<String>,
}

/// Error from starting or finishing a login.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    #[error(
        "{0} does not use OAuth: at Alpaca, set `oauth = true`; at Interactive Brokers, log in at \
         its gateway"
    )]
    OAuthNotSupported(String),
    #[error("this login is unknown or has expired: start it again")]
    UnknownOAuthState,
    #[error("this login is for a different broker account than {0}")]
    AccountMismatch(String),
    #[error("token_key is not set; it is needed to encrypt logins")]
    MissingEncryptionKey,
    #[error("the broker says: {0}")]
    RejectedByBroker(String),
    #[error(transparent)]
    BrokerRequestFailed(#[from] BrokerError),
    #[error("failed to store the login: {0}")]
    StorageFailed(#[from] std::io::Error),
}

/// A login that has been started but not finished.
#[derive(Clone, Debug)]
struct PendingLogin {
    account_name: String,
    expires_at: Instant,
    /// Broker accounts from which the user still has to choose.
    account_number_choices: Vec<String>,
}

/// Pending logins, keyed by their single-use OAuth `state`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingLogins(Arc<Mutex<BTreeMap<String, PendingLogin>>>);

impl PendingLogins {
    /// Cancels an account's pending logins.
    pub(crate) fn cancel_for_account(&self, account: &str) {
        self.0
            .lock()
            .retain(|_, pending| pending.account_name != account);
    }
}

/// Result of a successful login.
#[derive(Debug)]
pub(crate) struct LoginOutcome {
    /// Account name.
    pub(crate) account_name: String,
    /// Broker accounts to choose from. If not empty, nothing is traded until the user chooses.
    pub(crate) account_number_choices: Vec<String>,
}

/// Runs the OAuth flow for all accounts that use it.
pub(crate) struct OAuthFlow {
    client: HttpClient,
    oauth_accounts: BTreeMap<String, OAuthAccount>,
    pending_logins: PendingLogins,
}

impl OAuthFlow {
    /// Creates the flow. `pending_logins` carries over logins started before a settings reload.
    pub(crate) fn new(
        client: HttpClient,
        oauth_accounts: BTreeMap<String, OAuthAccount>,
        pending_logins: PendingLogins,
    ) -> Self {
        Self {
            client,
            oauth_accounts,
            pending_logins,
        }
    }

    /// Starts a login, and returns the URL that the user must open.
    pub(crate) fn start_login(&self, account: &str) -> Result<String, LoginError> {
        let oauth_account = self.oauth_accounts.get(account);
        let oauth_account =
            oauth_account.ok_or_else(|| LoginError::OAuthNotSupported(account.to_owned()))?;
        if !oauth_account.login.can_persist() {
            return Err(LoginError::MissingEncryptionKey);
        }
        // The state must be unguessable, or an attacker could connect their own broker account.
        let state = Uuid::from_bytes(random::bytes()).simple().to_string();
        self.add_pending_login(&state, account, vec![]);
        Ok(oauth_account.authorize_url(&state))
    }

    /// Returns the unexpired pending login for `state`.
    fn find_pending_login(&self, state: &str) -> Option<PendingLogin> {
        let pending = self.pending_logins();
        let pending = pending.get(state);
        pending
            .filter(|pending| pending.expires_at > Instant::now())
            .cloned()
    }

    /// Finishes a login with the broker's code, or with the account number that the user then
    /// chose.
    pub(crate) async fn finish_login(
        &self,
        state: &str,
        code: Result<&str, &str>,
        number: Option<&str>,
    ) -> Result<LoginOutcome, LoginError> {
        let pending = self
            .find_pending_login(state)
            .ok_or(LoginError::UnknownOAuthState)?;
        self.pending_logins().remove(state);
        let account_name = pending.account_name;
        let oauth_account = self
            .oauth_accounts
            .get(&account_name)
            .ok_or(LoginError::UnknownOAuthState)?;
        if !pending.account_number_choices.is_empty() {
            return self.select_account(
                state,
                &account_name,
                oauth_account,
                pending.account_number_choices,
                number,
            );
        }
        let code = code.map_err(|reason| LoginError::RejectedByBroker(reason.to_owned()))?;
        let grant = oauth_account
            .redeem_authorization_code(&self.client, code)
            .await?;
        // A new login must not switch to a different broker account. A choice that was never
        // confirmed, such as that of another user's account, does not count.
        let known = oauth_account
            .configured_account_number
            .clone()
            .or_else(|| oauth_account.login.confirmed_account_number());
        let found = match grant.account_numbers {
            // The accounts are fetched again before anything is traded. Sharing needs them now.
            Err(_) if known.is_none() && !oauth_account.login.has_siblings() => vec![],
            found => found?,
        };
        if known.as_ref().is_some_and(|known| !found.contains(known)) {
            // The login has revoked the tokens of the accounts that it does cover.
            oauth_account
                .login
                .share_new_token(&grant.token, &found, now_ms());
            return Err(LoginError::AccountMismatch(account_name));
        }
        oauth_account
            .login
            .store_new_token(&grant.token, &found, now_ms())?;
        if let Some(known) = known.as_deref() {
            oauth_account.login.select_account(known)?;
        }
        match known.is_none() && found.len() > 1 {
            true => self.select_account(state, &account_name, oauth_account, found, number),
            false => Ok(LoginOutcome {
                account_name,
                account_number_choices: vec![],
            }),
        }
    }

    /// Stores the chosen broker account, or keeps the login pending until one is chosen.
    fn select_account(
        &self,
        state: &str,
        account: &str,
        oauth_account: &OAuthAccount,
        choices: Vec<String>,
        number: Option<&str>,
    ) -> Result<LoginOutcome, LoginError> {
        let account_number_choices =
            match number.filter(|number| choices.iter().any(|one| one == number)) {
                Some(number) => {
                    oauth_account.login.select_account(number)?;
                    vec![]
                }
                None => {
                    self.add_pending_login(state, account, choices.clone());
                    choices
                }
            };
        Ok(LoginOutcome {
            account_name: account.to_owned(),
            account_number_choices,
        })
    }

    fn add_pending_login(&self, state: &str, account: &str, account_number_choices: Vec<String>) {
        let mut pending = self.pending_logins();
        pending.retain(|_, pending| pending.expires_at > Instant::now());
        let new = PendingLogin {
            account_name: account.to_owned(),
            expires_at: Instant::now() + LOGIN_TIMEOUT,
            account_number_choices,
        };
        pending.insert(state.to_owned(), new);
    }

    /// Returns the accounts that have received another account's login since the last call.
    pub(crate) fn take_accounts_with_received_login(&self) -> impl Iterator<Item = &str> {
        self.oauth_accounts
            .iter()
            .filter(|(_, account)| account.login.take_received_login_flag())
            .map(|(name, _)| &**name)
    }

    /// Returns when an account's login expires or was revoked, in Unix ms.
    pub(crate) fn login_expires_at(&self, account: &str) -> Option<u64> {
        self.oauth_accounts.get(account)?.login.expires_at()
    }

    fn pending_logins(&self) -> MutexGuard<'_, BTreeMap<String, PendingLogin>> {
        self.pending_logins.0.lock()
    }
}
