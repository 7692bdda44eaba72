//! Shares a Schwab login among one user's accounts, because each new login revokes the tokens of
//! the previous one (alexgolec/schwab-py#94).
//!
//! An account uses its user's latest login that gives access to its number. Each account stores its
//! own copy, so removing one does not affect the others. Copies that differ, as after a crash
//! between two writes, are reconciled when an account starts.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{BrokerLogin, StoredLogin, is_disconnected};
use crate::settings::{AccountSettings, BrokerName};

#[cfg(test)]
mod tests;

/// The user who logs in, and the OAuth application to which the tokens are issued.
#[derive(Clone, Deserialize, Eq, Hash, PartialEq, Serialize)]
struct LoginOwner {
    user: String,
    url: Option<String>,
    client_id: String,
}

/// A login's owner, and the broker accounts that it gives access to.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct LoginScope {
    owner: LoginOwner,
    account_numbers: Vec<String>,
}

/// The accounts of one owner, which may be at several logins.
type LoginGroup = Mutex<Vec<Weak<BrokerLogin>>>;

/// An account's place in its group.
pub(super) struct Membership {
    owner: LoginOwner,
    group: Arc<LoginGroup>,
    configured_account_number: Option<String>,
    /// Whether the account has received another's login, and its worker does not know yet.
    has_received_login: AtomicBool,
}

/// All Schwab accounts, grouped by owner.
#[derive(Default)]
pub(crate) struct SharedLogins(HashMap<LoginOwner, Arc<LoginGroup>>);

impl SharedLogins {
    /// Adds an account to its group, and gives each member the latest login that covers it.
    pub(crate) fn join(&mut self, account: &AccountSettings, login: &Arc<BrokerLogin>) {
        if account.broker != BrokerName::Schwab {
            return;
        }
        let owner = LoginOwner {
            user: account.gateway_user.clone(),
            url: account.broker_api_url.clone(),
            client_id: account.broker_key.expose().to_owned(),
        };
        // An account's new user must not inherit access to the former user's other accounts.
        login.stored_login().take_if(|stored| {
            let scope = stored.scope.as_ref();
            scope.is_some_and(|scope| {
                scope.owner.user != owner.user && scope.account_numbers.len() > 1
            })
        });
        self.0.retain(|_, group| Arc::strong_count(group) > 1);
        let group = self.0.entry(owner.clone()).or_default();
        login.membership.get_or_init(|| Membership {
            owner,
            group: group.clone(),
            configured_account_number: account.broker_account_number.clone(),
            has_received_login: AtomicBool::new(false),
        });
        group.lock().push(Arc::downgrade(login));
        let siblings = login.siblings();
        siblings
            .iter()
            .for_each(|sibling| login.catch_up_with(sibling));
        siblings
            .iter()
            .for_each(|sibling| sibling.catch_up_with(login));
    }
}

impl BrokerLogin {
    /// Gives a new login to the user's other accounts that it covers.
    pub(crate) fn share_new_token(&self, token: &str, account_numbers: &[String], now: u64) {
        let new = self.describe_login(token, account_numbers, now);
        for sibling in self.siblings() {
            // Times are not compared, since the clock may have been set back.
            sibling.adopt(&new, &|_| true);
        }
    }

    /// Returns whether the user has other accounts that may be at the same login.
    pub(crate) fn has_siblings(&self) -> bool {
        !self.siblings().is_empty()
    }

    /// Returns whether the account has received another's login since the last call.
    pub(crate) fn take_received_login_flag(&self) -> bool {
        self.membership
            .get()
            .is_some_and(|member| member.has_received_login.swap(false, Relaxed))
    }

    pub(super) fn describe_login(
        &self,
        token: &str,
        account_numbers: &[String],
        now: u64,
    ) -> StoredLogin {
        StoredLogin {
            token: token.to_owned(),
            logged_in_at: now,
            scope: self.membership.get().map(|member| LoginScope {
                owner: member.owner.clone(),
                account_numbers: account_numbers.to_vec(),
            }),
            ..StoredLogin::default()
        }
    }

    /// Returns the other running accounts of the group.
    pub(super) fn siblings(&self) -> Vec<Arc<Self>> {
        let Some(member) = self.membership.get() else {
            return Vec::new();
        };
        let mut group = member.group.lock();
        group.retain(|login| {
            login
                .upgrade()
                .is_some_and(|login| !*login.are_writes_disabled.lock())
        });
        let logins = group.iter().filter_map(Weak::upgrade);
        logins
            .filter(|login| login.account_name != self.account_name)
            .collect()
    }

    fn catch_up_with(&self, other: &Self) {
        let offered = other.stored_login().clone();
        if let Some(offered) = offered {
            let version = |login: &StoredLogin| (login.logged_in_at, login.rotations);
            self.adopt(&offered, &|own| version(own) < version(&offered));
        }
    }

    /// Takes over a login if it covers this account.
    fn adopt(&self, offered: &StoredLogin, may_replace: &dyn Fn(&StoredLogin) -> bool) {
        let (Some(member), Some(scope)) = (self.membership.get(), &offered.scope) else {
            return;
        };
        if !self.is_covered_by(member, scope) {
            return;
        }
        let written = self.update(|own| {
            if !own.as_ref().is_none_or(may_replace) {
                return None;
            }
            self.mark_token_valid();
            member.has_received_login.store(true, Relaxed);
            Some(StoredLogin {
                selected_account_number: own.and_then(|own| own.selected_account_number),
                ..offered.clone()
            })
        });
        if let Err(error) = written {
            tracing::error!(account = %self.account_name, "failed to store the shared broker login: {error}");
        }
    }

    fn is_covered_by(&self, member: &Membership, scope: &LoginScope) -> bool {
        // Only its own login reconnects a disconnected account.
        let dir = self.path.parent();
        if scope.owner != member.owner
            || dir.is_some_and(|dir| is_disconnected(dir, &self.account_name))
        {
            return false;
        }
        let is_covered = |number: &String| scope.account_numbers.contains(number);
        if let Some(number) = member
            .configured_account_number
            .clone()
            .or_else(|| self.account_number())
        {
            return is_covered(&number);
        }
        // While the user is choosing a number, the new login must cover all choices.
        let stored = self.stored_login();
        let own = stored.as_ref().and_then(|stored| stored.scope.as_ref());
        own.is_some_and(|own| {
            !own.account_numbers.is_empty() && own.account_numbers.iter().all(is_covered)
        })
    }
}
