//! The people who may use the admin page: accounts with a password, sessions in memory, and locks
//! against guessing.
//!
//! Accounts are replicated, as users and keys are. Sessions and locks are in this node's memory, so a restart
//! ends all of them. A name that nobody has costs the same work, is locked in the same way and is answered in
//! the same words as one that somebody has.
//!
//! **Invariant:** no session outlives its account or the password it was opened with: a change ends
//! them after it is stored, and a login looks again once its session is there.

mod lockout;
mod sessions;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tidings_storage::{AccountTable, Store, StoreError, User};

use super::accounts::{AccountError, UserView, invalid, is_valid_user_id, validate_user_id};
use crate::clock::now_ms;
use crate::locks::lock;
use crate::passwords::{PasswordPool, STRONG_PASSWORD_BYTES};
use crate::relay::Relay;
pub use lockout::Lockout;
use lockout::Lockouts;
use sessions::Sessions;
pub use sessions::{AdminSession, MAX_LIFETIME_MS, NewAdminSession};

/// The admins; a cheap handle.
#[derive(Clone)]
pub struct Admins(Arc<Inner>);

struct Inner {
    store: Store,
    passwords: PasswordPool,
    /// The way to the other nodes; none where no node runs.
    relay: Option<Arc<Relay>>,
    sessions: Mutex<Sessions>,
    lockouts: Mutex<Lockouts>,
    /// Makes read-then-write one step.
    write_lock: tokio::sync::Mutex<()>,
}

/// Why somebody is not let in.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// Too many attempts failed; this one was not looked at.
    #[error("too many failed attempts: {}", .0.retry_after)]
    Locked(Lockout),
    /// The name or the password is wrong, or it could not be told.
    #[error(transparent)]
    Account(#[from] AccountError),
}

impl Admins {
    /// The admins in `store`.
    pub fn new(store: Store, passwords: PasswordPool, relay: Option<Arc<Relay>>) -> Self {
        Self(Arc::new(Inner {
            store,
            passwords,
            relay,
            sessions: Mutex::default(),
            lockouts: Mutex::default(),
            write_lock: tokio::sync::Mutex::new(()),
        }))
    }

    /// Adds an admin.
    pub async fn add(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<UserView, AccountError> {
        validate_user_id(name)?;
        let password_hash = self.hash(password).await?;
        let _changes = self.0.write_lock.lock().await;
        if self.0.store.admin(name).await?.is_some() {
            return Err(AccountError::Conflict("name"));
        }
        let admin = User {
            name: name.to_owned(),
            password_hash,
            created_ms: now_ms,
        };
        self.0.store.put_admin(admin.clone(), now_ms).await?;
        tracing::info!(target: "tidings::audit", admin = ?name, "an admin was added");
        self.replicate(name).await;
        Ok(UserView::from(admin))
    }

    /// Gives an admin another password; says how many sessions ended with the old one.
    pub async fn set_password(&self, name: &str, password: &str) -> Result<usize, AccountError> {
        let password_hash = self.hash(password).await?;
        let _changes = self.0.write_lock.lock().await;
        let admin = self.account(name).await?;
        let admin = admin.ok_or(AccountError::NotFound("admin"))?;
        let admin = User {
            password_hash,
            ..admin
        };
        self.0.store.put_admin(admin, now_ms()).await?;
        tracing::info!(target: "tidings::audit", admin = ?name, "an admin has another password");
        let ended = self.invalidate(name);
        self.replicate(name).await;
        Ok(ended)
    }

    /// Removes an admin; says how many sessions ended.
    pub async fn remove(&self, name: &str) -> Result<usize, AccountError> {
        let _changes = self.0.write_lock.lock().await;
        if !(is_valid_user_id(name) && self.0.store.delete_admin(name, now_ms()).await?) {
            return Err(AccountError::NotFound("admin"));
        }
        tracing::info!(target: "tidings::audit", admin = ?name, "an admin was removed");
        let ended = self.invalidate(name);
        self.replicate(name).await;
        Ok(ended)
    }

    /// Ends the sessions of an admin whose account has changed, here or on another node; returns their number.
    pub(super) fn invalidate(&self, name: &str) -> usize {
        // Whoever tried to guess the old password shall not keep its owner out.
        lock(&self.0.lockouts).reset_name(name);
        lock(&self.0.sessions).end_all(name)
    }

    async fn replicate(&self, name: &str) {
        if let Some(relay) = &self.0.relay {
            relay.replicate_account(AccountTable::Admins, name).await;
        }
    }

    /// All admins, ordered by name.
    pub async fn list(&self) -> Result<Vec<UserView>, AccountError> {
        let admins = self.0.store.admins().await?;
        Ok(admins.into_iter().map(UserView::from).collect())
    }

    /// Opens a session for who knows the password. The attempt counts as failed until it has
    /// succeeded, so that attempts at the same time do not slip past the locks.
    pub async fn login(
        &self,
        name: &str,
        password: &str,
        from: IpAddr,
        now_ms: u64,
    ) -> Result<NewAdminSession, LoginError> {
        if !STRONG_PASSWORD_BYTES.contains(&password.len()) {
            // No admin's: it costs no work, and guesses nothing.
            return Err(AccountError::WrongCredentials.into());
        }
        // One lock for all names that nobody can have.
        let lockout_key = if is_valid_user_id(name) { name } else { "" };
        let attempt = lock(&self.0.lockouts).try_attempt(lockout_key, from, now_ms);
        attempt.map_err(LoginError::Locked)?;
        let result = self.verify_and_open_session(name, password, now_ms).await;
        match &result {
            Ok(_) => lock(&self.0.lockouts).record_success(lockout_key, from),
            Err(AccountError::WrongCredentials) => {}
            // It was not looked at, so nothing was guessed.
            Err(_) => lock(&self.0.lockouts).refund_attempt(lockout_key, from),
        }
        Ok(result?)
    }

    async fn verify_and_open_session(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<NewAdminSession, AccountError> {
        let admin = self.account(name).await?;
        let hash = admin.as_ref().map(|admin| admin.password_hash.as_str());
        if !self.0.passwords.verify(password, hash).await? {
            return Err(AccountError::WrongCredentials);
        }
        let opened = lock(&self.0.sessions).open(name, now_ms);
        if self.account(name).await? != admin {
            lock(&self.0.sessions).end(&opened.token);
            return Err(AccountError::WrongCredentials);
        }
        Ok(opened)
    }

    /// Whether an account of this name exists, for the log alone.
    pub async fn exists(&self, name: &str) -> bool {
        matches!(self.account(name).await, Ok(Some(_)))
    }

    /// Whose session a token opens, if it has not ended.
    pub fn session(&self, token: &str, now_ms: u64) -> Option<AdminSession> {
        lock(&self.0.sessions).find(token, now_ms)
    }

    /// The admin is there: the session goes on, up to its absolute end.
    pub fn renew(&self, token: &str, now_ms: u64) -> Option<AdminSession> {
        lock(&self.0.sessions).renew(token, now_ms)
    }

    /// Ends a session; says whose it was.
    pub fn logout(&self, token: &str) -> Option<Arc<str>> {
        lock(&self.0.sessions).end(token)
    }

    async fn hash(&self, password: &str) -> Result<String, AccountError> {
        if !STRONG_PASSWORD_BYTES.contains(&password.len()) {
            return invalid("an admin's password", "12 to 1024 bytes long");
        }
        Ok(self.0.passwords.hash(password).await?)
    }

    /// An illegal name is that of nobody.
    async fn account(&self, name: &str) -> Result<Option<User>, StoreError> {
        if is_valid_user_id(name) {
            self.0.store.admin(name).await
        } else {
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests;
