//! Accounts, sessions and login lockouts of the admin page.
//!
//! Accounts are replicated like users and keys. Sessions and lockouts exist only in this node's
//! memory and are lost on restart. To prevent user enumeration, an unknown name takes the same
//! time, is locked out in the same way and gets the same error as an existing one.
//!
//! **Invariant:** no session outlives its account or the password it was opened with. A change
//! revokes sessions after it is stored, and a login rechecks the account after creating its
//! session.

mod lockout;
mod sessions;

use std::{net::IpAddr, sync::Arc};

use parking_lot::Mutex;
use tidings_common::{
    clock::now_ms,
    passwords::{PasswordHashingPool, STRONG_PASSWORD_LENGTH_RANGE},
};
use tidings_dataplane::ingress::relay::Replicator;
use tidings_storage::{AccountTable, Store, StoreError, User};

use super::accounts::{
    AccountError, UserView, invalid_argument_error, is_valid_user_id, replicate_account,
    validate_user_id,
};
pub use lockout::Lockout;
use lockout::LoginLockouts;
use sessions::AdminSessionTable;
pub use sessions::{AdminSession, MAX_SESSION_LIFETIME_MS, NewAdminSession};

/// Manages admin accounts and their sessions. Cheap to clone.
#[derive(Clone)]
pub struct AdminAccounts(Arc<AdminAccountsShared>);

struct AdminAccountsShared {
    store: Store,
    password_hashing_pool: PasswordHashingPool,
    /// Sends changes to peers. `None` when the CLI opens the store without a node.
    replicator: Option<Arc<Replicator>>,
    sessions: Mutex<AdminSessionTable>,
    lockouts: Mutex<LoginLockouts>,
    /// Makes read-modify-write sequences atomic.
    write_lock: tokio::sync::Mutex<()>,
}

/// Error from an admin login.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// There were too many failed attempts, so the password was not checked.
    #[error("too many failed attempts: {}", .0.retry_after)]
    LockedOut(Lockout),
    /// The credentials are wrong or could not be checked.
    #[error(transparent)]
    Account(#[from] AccountError),
}

impl AdminAccounts {
    /// Creates a manager for the admin accounts in `store`.
    pub fn new(
        store: Store,
        password_hashing_pool: PasswordHashingPool,
        replicator: Option<Arc<Replicator>>,
    ) -> Self {
        Self(Arc::new(AdminAccountsShared {
            store,
            password_hashing_pool,
            replicator,
            sessions: Mutex::default(),
            lockouts: Mutex::default(),
            write_lock: tokio::sync::Mutex::new(()),
        }))
    }

    /// Adds an admin. Like the other changes, also returns the live peers that did not acknowledge it.
    pub async fn add(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<(UserView, Vec<Arc<str>>), AccountError> {
        validate_user_id(name)?;
        let password_hash = self.validate_and_hash_password(password).await?;
        let _changes = self.0.write_lock.lock().await;
        if self.0.store.get_admin(name).await?.is_some() {
            return Err(AccountError::AlreadyExists("name"));
        }
        let admin = User {
            name: name.to_owned(),
            password_hash,
            created_ms: now_ms,
        };
        self.0.store.put_admin(admin.clone(), now_ms).await?;
        tracing::info!(target: "tidings::audit", admin = ?name, "an admin was added");
        Ok((UserView::from(admin), self.replicate_admin(name).await))
    }

    /// Changes an admin's password and returns the number of sessions revoked.
    pub async fn set_password(
        &self,
        name: &str,
        password: &str,
    ) -> Result<(usize, Vec<Arc<str>>), AccountError> {
        let password_hash = self.validate_and_hash_password(password).await?;
        let _changes = self.0.write_lock.lock().await;
        let admin = self.find_account(name).await?;
        let admin = admin.ok_or(AccountError::NotFound("admin"))?;
        let admin = User {
            password_hash,
            ..admin
        };
        self.0.store.put_admin(admin, now_ms()).await?;
        tracing::info!(target: "tidings::audit", admin = ?name, "an admin's password was changed");
        self.end_logins(name).await
    }

    /// Removes an admin and returns the number of sessions revoked.
    pub async fn remove(&self, name: &str) -> Result<(usize, Vec<Arc<str>>), AccountError> {
        let _changes = self.0.write_lock.lock().await;
        if !(is_valid_user_id(name) && self.0.store.delete_admin(name, now_ms()).await?) {
            return Err(AccountError::NotFound("admin"));
        }
        tracing::info!(target: "tidings::audit", admin = ?name, "an admin was removed");
        self.end_logins(name).await
    }

    /// Revokes the sessions and clears the login lockout of an admin whose account changed on any
    /// node. Returns the number of sessions revoked.
    pub(super) fn reset_sessions_and_lockout(&self, name: &str) -> usize {
        // Failed guesses at the old password must not lock out the new one.
        self.0.lockouts.lock().clear_name_failures(name);
        self.0.sessions.lock().end_sessions_of_admin(name)
    }

    /// Completes a stored change that ends an admin's logins.
    async fn end_logins(&self, name: &str) -> Result<(usize, Vec<Arc<str>>), AccountError> {
        let ended = self.reset_sessions_and_lockout(name);
        let unacknowledged = self.replicate_admin(name).await;
        self.0.store.sync_before_reply().await?;
        Ok((ended, unacknowledged))
    }

    async fn replicate_admin(&self, name: &str) -> Vec<Arc<str>> {
        replicate_account(self.0.replicator.as_ref(), AccountTable::Admins, name).await
    }

    /// Returns all admins, ordered by name.
    pub async fn list(&self) -> Result<Vec<UserView>, AccountError> {
        let admins = self.0.store.list_admins().await?;
        Ok(admins.into_iter().map(UserView::from).collect())
    }

    /// Verifies a password and opens a session.
    ///
    /// The attempt counts as failed until it succeeds, so concurrent attempts cannot bypass the
    /// lockout.
    pub async fn login(
        &self,
        name: &str,
        password: &str,
        from: IpAddr,
        now_ms: u64,
    ) -> Result<NewAdminSession, LoginError> {
        if !STRONG_PASSWORD_LENGTH_RANGE.contains(&password.len()) {
            // No admin can have such a password, so neither hash it nor count it as a guess.
            return Err(AccountError::WrongCredentials.into());
        }
        // All invalid names share one lockout.
        let lockout_key = if is_valid_user_id(name) { name } else { "" };
        let attempt = self
            .0
            .lockouts
            .lock()
            .try_begin_login_attempt(lockout_key, from, now_ms);
        attempt.map_err(LoginError::LockedOut)?;
        let result = self.verify_and_open_session(name, password, now_ms).await;
        match &result {
            Ok(_) => self.0.lockouts.lock().record_success(lockout_key, from),
            Err(AccountError::WrongCredentials) => {}
            // The password was not checked, so the attempt does not count.
            Err(_) => self.0.lockouts.lock().uncount_attempt(lockout_key, from),
        }
        Ok(result?)
    }

    async fn verify_and_open_session(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<NewAdminSession, AccountError> {
        let admin = self.find_account(name).await?;
        let hash = admin.as_ref().map(|admin| admin.password_hash.as_str());
        if !self.0.password_hashing_pool.verify(password, hash).await? {
            return Err(AccountError::WrongCredentials);
        }
        let opened = self.0.sessions.lock().open_session(name, now_ms);
        if self.find_account(name).await? != admin {
            self.0.sessions.lock().end_session(&opened.token);
            return Err(AccountError::WrongCredentials);
        }
        Ok(opened)
    }

    /// Returns whether an admin with this name exists. For logging only.
    pub async fn exists(&self, name: &str) -> bool {
        matches!(self.find_account(name).await, Ok(Some(_)))
    }

    /// Returns the session for `token`, unless it has expired.
    pub fn find_session(&self, token: &str, now_ms: u64) -> Option<AdminSession> {
        self.0.sessions.lock().find(token, now_ms)
    }

    /// Resets the session's idle timeout, up to its maximum lifetime.
    pub fn renew_session(&self, token: &str, now_ms: u64) -> Option<AdminSession> {
        self.0.sessions.lock().renew(token, now_ms)
    }

    /// Ends a session and returns the name of its admin.
    pub fn logout(&self, token: &str) -> Option<Arc<str>> {
        self.0.sessions.lock().end_session(token)
    }

    async fn validate_and_hash_password(&self, password: &str) -> Result<String, AccountError> {
        if !STRONG_PASSWORD_LENGTH_RANGE.contains(&password.len()) {
            return invalid_argument_error("an admin's password", "12 to 1024 bytes long");
        }
        Ok(self.0.password_hashing_pool.hash(password).await?)
    }

    /// Looks up an admin. An invalid name is treated as not found.
    async fn find_account(&self, name: &str) -> Result<Option<User>, StoreError> {
        if is_valid_user_id(name) {
            self.0.store.get_admin(name).await
        } else {
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests;
