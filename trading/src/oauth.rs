//! OAuth logins: users log in at their broker, and come back with a code that is traded for tokens.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use tidings_base::random;
use uuid::Uuid;

use crate::{
    broker::{Credentials, Failure},
    client::Client,
    locks::lock,
    logins::Login,
    timestamp::now_ms,
};

mod page;
mod provider;

pub(crate) use provider::Provider;

/// How long a user may take.
const PATIENCE: Duration = Duration::from_secs(15 * 60);

/// What an account needs to log in.
#[derive(Clone)]
pub(crate) struct OAuthAccount {
    pub(crate) provider: Provider,
    pub(crate) login: Arc<Login>,
    pub(crate) program: Credentials,
    /// Where the broker's API begins.
    pub(crate) url: String,
    /// Where the broker sends the user back to.
    pub(crate) redirect: String,
    /// The broker's number for the account, if the settings say it.
    pub(crate) number: Option<String>,
}

/// Why there is no login.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoLogin {
    #[error(
        "{0}: nothing to log in to here: at Alpaca that needs `oauth = true`, and for Interactive Brokers a person logs in at its gateway"
    )]
    Needless(String),
    #[error("this login was not begun here, or is over: begin anew")]
    Unknown,
    #[error("{0} is another account at the broker")]
    Other(String),
    #[error("there is no token_key, with which logins are encrypted")]
    NoKey,
    #[error("the broker says: {0}")]
    Refused(String),
    #[error(transparent)]
    Broker(#[from] Failure),
    #[error("it cannot be kept: {0}")]
    Disk(#[from] std::io::Error),
}

/// Somebody who is about to log in.
#[derive(Clone, Debug)]
struct PendingLogin {
    account: String,
    until: Instant,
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
    client: Client,
    oauth_accounts: BTreeMap<String, OAuthAccount>,
    begun: PendingLogins,
}

impl OAuth {
    /// `begun` are those who have begun before the settings were read anew.
    pub(crate) fn new(
        client: Client,
        oauth_accounts: BTreeMap<String, OAuthAccount>,
        begun: PendingLogins,
    ) -> Self {
        Self {
            client,
            oauth_accounts,
            begun,
        }
    }

    /// Where the user of an account logs in.
    pub(crate) fn begin(&self, account: &str) -> Result<String, NoLogin> {
        let oauth_account = self.oauth_accounts.get(account);
        let oauth_account = oauth_account.ok_or_else(|| NoLogin::Needless(account.to_owned()))?;
        if !oauth_account.login.is_kept() {
            return Err(NoLogin::NoKey);
        }
        // Whoever could guess it could connect an account of their own.
        let state = Uuid::from_bytes(random::bytes()).simple().to_string();
        self.waits_for(&state, account, vec![]);
        Ok(oauth_account.authorize_url(&state))
    }

    /// Who comes back with this word, if anybody may.
    fn whose(&self, state: &str) -> Option<PendingLogin> {
        let begun = self.begun();
        let begun = begun.get(state);
        begun.filter(|begun| begun.until > Instant::now()).cloned()
    }

    /// Takes in with what the user has come back, or which account the user has chosen then.
    pub(crate) async fn end(
        &self,
        state: &str,
        code: Result<&str, &str>,
        number: Option<&str>,
    ) -> Result<LoginOutcome, NoLogin> {
        let begun = self.whose(state).ok_or(NoLogin::Unknown)?;
        self.begun().remove(state);
        let account = begun.account;
        let oauth_account = self.oauth_accounts.get(&account).ok_or(NoLogin::Unknown)?;
        if !begun.choices.is_empty() {
            return self.chosen(state, &account, oauth_account, begun.choices, number);
        }
        let code = code.map_err(|why| NoLogin::Refused(why.to_owned()))?;
        let grant = oauth_account.redeem(&self.client, code).await?;
        // The account stays the one that it was.
        let known = oauth_account
            .number
            .clone()
            .or_else(|| oauth_account.login.account());
        let found = match grant.accounts {
            // It is asked for again before anything is traded.
            Err(_) if known.is_none() => vec![],
            found => found?,
        };
        if known.as_ref().is_some_and(|known| !found.contains(known)) {
            return Err(NoLogin::Other(account));
        }
        oauth_account.login.begin(&grant.token, now_ms())?;
        if let Some(known) = known.as_deref() {
            oauth_account.login.choose(known)?;
        }
        match known.is_none() && found.len() > 1 {
            true => self.chosen(state, &account, oauth_account, found, number),
            false => Ok(LoginOutcome {
                account,
                choices: vec![],
            }),
        }
    }

    /// Takes in which of the login's accounts is meant; if nobody has said it, that is waited for.
    fn chosen(
        &self,
        state: &str,
        account: &str,
        oauth_account: &OAuthAccount,
        choices: Vec<String>,
        number: Option<&str>,
    ) -> Result<LoginOutcome, NoLogin> {
        let choices = match number.filter(|number| choices.iter().any(|one| one == number)) {
            Some(number) => {
                oauth_account.login.choose(number)?;
                vec![]
            }
            None => {
                self.waits_for(state, account, choices.clone());
                choices
            }
        };
        Ok(LoginOutcome {
            account: account.to_owned(),
            choices,
        })
    }

    fn waits_for(&self, state: &str, account: &str, choices: Vec<String>) {
        let mut begun = self.begun();
        begun.retain(|_, begun| begun.until > Instant::now());
        let new = PendingLogin {
            account: account.to_owned(),
            until: Instant::now() + PATIENCE,
            choices,
        };
        begun.insert(state.to_owned(), new);
    }

    /// Until when the login of an account holds, or since when it does not, in ms since 1970.
    pub(crate) fn ends(&self, account: &str) -> Option<u64> {
        self.oauth_accounts.get(account)?.login.ends()
    }

    fn begun(&self) -> MutexGuard<'_, BTreeMap<String, PendingLogin>> {
        lock(&self.begun.0)
    }
}
