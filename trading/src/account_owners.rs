//! Keeps one user's broker account from going to another user by accident.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use tidings_common::files;

use crate::{
    broker::{ibkr::DEFAULT_GATEWAY_URL, logins::read_confirmed_account_number},
    settings::{AccountSettings, BrokerName},
};

/// Reason why an account may not use a broker account. Users see it, so it names no other user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OwnershipError {
    #[error(
        "its broker account belongs to another user: use the user's own key, login or gateway, or \
         set `number` to share the account"
    )]
    OwnedByOtherUser,
    #[error(
        "another user has the same key or gateway: use the user's own, or set `number` to say which \
         account is meant"
    )]
    SharedLogin,
}

/// The users and broker accounts of all account names in a data directory, including removed ones.
#[derive(Default)]
pub(crate) struct AccountOwners {
    data_dir: PathBuf,
    owners_by_name: Mutex<BTreeMap<String, Owner>>,
}

struct Owner {
    user: String,
    /// Broker account that the name is bound to.
    bound_number: Option<String>,
    /// The account's settings, unless it has been removed.
    settings: Option<AccountSettings>,
}

impl AccountOwners {
    /// Reads the stored owners and registers `accounts`, so that their start order decides nothing.
    pub(crate) fn load<'a>(
        dir: &Path,
        accounts: impl IntoIterator<Item = (&'a String, &'a AccountSettings)>,
    ) -> io::Result<Self> {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            entries => Some(entries?),
        };
        let mut stored = BTreeMap::new();
        for entry in entries.into_iter().flatten() {
            let file = entry?.file_name();
            let name = file.to_str().and_then(|it| it.strip_prefix("account-"));
            // Account names contain no dot; temporary files do.
            if let Some(name) = name.filter(|name| !name.contains('.')) {
                stored.insert(name.to_owned(), Owner::read(dir, name)?);
            }
        }
        let owners = Self {
            data_dir: dir.to_owned(),
            owners_by_name: Mutex::new(stored),
        };
        for (name, account) in accounts {
            owners.register(name, account);
        }
        Ok(owners)
    }

    /// Records an account's current settings.
    pub(crate) fn register(&self, name: &str, account: &AccountSettings) {
        let mut owners = self.owners_by_name.lock();
        let claimed = owners.remove(name).and_then(|it| it.bound_number);
        let owner = Owner {
            user: account.gateway_user.clone(),
            bound_number: read_confirmed_account_number(&self.data_dir, name).or(claimed),
            settings: Some(account.clone()),
        };
        owners.insert(name.to_owned(), owner);
    }

    /// Drops the settings of removed accounts. Their broker accounts remain their users', who may
    /// still be logged in at a gateway.
    pub(crate) fn retain_accounts(&self, exists: impl Fn(&str) -> bool) {
        self.owners_by_name.lock().retain(|name, owner| {
            owner.settings.take_if(|_| !exists(name));
            owner.settings.is_some() || owner.bound_number.is_some()
        });
    }

    /// Claims broker account `number` for an account. Returns a warning if another user trades it too.
    pub(crate) fn claim(
        &self,
        name: &str,
        account: &AccountSettings,
        number: &str,
    ) -> Result<Option<String>, OwnershipError> {
        let mut owners = self.owners_by_name.lock();
        let is_entitled = is_entitled(owners.get(name), account, number);
        let mut warning = None;
        for (other_name, other) in owners
            .iter()
            .filter(|(_, it)| it.user != account.gateway_user)
        {
            let is_holder = other.has_account(account, number);
            match &other.settings {
                _ if is_holder && !is_entitled => return Err(OwnershipError::OwnedByOtherUser),
                Some(other) if !is_entitled && is_same_login(account, other) => {
                    return Err(OwnershipError::SharedLogin);
                }
                Some(_) if is_holder => {
                    warning = Some(format!(
                        "broker account {number} is shared with another user's account {other_name}"
                    ));
                }
                _ => {}
            }
        }
        if let Some(owner) = owners.get_mut(name) {
            owner.bound_number.get_or_insert_with(|| number.to_owned());
        }
        Ok(warning)
    }

    /// Returns whether `number` is another user's broker account, which this account does not share.
    pub(crate) fn is_foreign(&self, name: &str, account: &AccountSettings, number: &str) -> bool {
        let owners = self.owners_by_name.lock();
        let mut others = owners.values().filter(|it| it.user != account.gateway_user);
        !is_entitled(owners.get(name), account, number)
            && others.any(|it| it.has_account(account, number))
    }
}

/// Returns whether an account is bound to `number`, or configured for it.
fn is_entitled(owner: Option<&Owner>, account: &AccountSettings, number: &str) -> bool {
    let bound = owner.and_then(|it| it.bound_number.as_deref());
    [bound, account.broker_account_number.as_deref()].contains(&Some(number))
}

impl Owner {
    fn read(dir: &Path, name: &str) -> io::Result<Self> {
        // Early releases stored no user. The default user is the account's name.
        let user = files::read_if_exists(&owner_file_path(dir, name))?;
        Ok(Self {
            user: String::from_utf8_lossy(user.as_deref().unwrap_or(name.as_bytes())).into_owned(),
            bound_number: read_confirmed_account_number(dir, name),
            settings: None,
        })
    }

    /// Returns whether this owner has, or is configured for, `number` at the broker of `account`.
    fn has_account(&self, account: &AccountSettings, number: &str) -> bool {
        let settings = self.settings.as_ref();
        let configured = settings.and_then(|it| it.broker_account_number.as_deref());
        self.bound_number.as_deref().or(configured) == Some(number)
            && settings.is_none_or(|it| is_same_broker(it, account))
    }
}

/// Returns the path of the file that records which user owns the data stored under an account name.
/// The file outlives the account.
pub(crate) fn owner_file_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("user-{name}"))
}

/// Returns whether a number means the same to both accounts. Separate servers, such as simulators,
/// have their own numbers, but all IBKR gateways lead to one broker.
fn is_same_broker(a: &AccountSettings, b: &AccountSettings) -> bool {
    let urls = comparable_url(a).zip(comparable_url(b));
    a.broker == b.broker && (a.broker == BrokerName::Ibkr || urls.is_none_or(|(a, b)| a == b))
}

/// Returns whether both accounts have one key or gateway, so that either user may be its owner.
fn is_same_login(a: &AccountSettings, b: &AccountSettings) -> bool {
    [a, b]
        .iter()
        .all(|it| !it.uses_oauth() && !it.is_disconnected)
        && a.broker == b.broker
        && a.broker_key == b.broker_key
        && a.ibkr_key_id_user_and_ip.1 == b.ibkr_key_id_user_and_ip.1
        && comparable_url(a) == comparable_url(b)
}

fn comparable_url(account: &AccountSettings) -> Option<String> {
    let uses_gateway = account.broker == BrokerName::Ibkr && account.broker_key.expose().is_empty();
    let default = uses_gateway.then_some(DEFAULT_GATEWAY_URL);
    let url = account.broker_api_url.as_deref().or(default)?;
    Some(url.replacen("://localhost:", "://127.0.0.1:", 1))
}
