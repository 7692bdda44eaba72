//! Account changes requested through the API. Each is persisted before it takes effect.

use std::{fmt::Display, io};

use hyper::StatusCode;
use serde_json::{Value, json};

use super::Supervisor;
use crate::{
    account_store::{AccountFields, AccountStore, StoredAccount},
    api::{AccountChange, ApiError, ApiResult, bad_request, list_orders, not_found},
    broker::logins,
    files, log,
    settings::{Account, SettingsError},
};

/// Unfinished orders of an account that was disconnected or removed.
#[derive(Default)]
pub(super) struct RemainingOrders {
    /// Orders that stay open at the broker.
    open: Vec<Value>,
    /// Ids of unsent orders, which were canceled.
    canceled: Vec<String>,
}

impl RemainingOrders {
    fn add_to_response(self, mut response: Value) -> Value {
        response["openOrders"] = self.open.into();
        response["canceledOrders"] = self.canceled.into();
        response
    }
}

impl Supervisor {
    pub(super) async fn change_account(&mut self, name: &str, change: AccountChange) -> ApiResult {
        let (outcome, verb) = match change {
            AccountChange::Add(fields) => (self.add(name, fields).await, "added"),
            AccountChange::Update(fields) => (self.update(name, fields).await, "changed"),
            AccountChange::Disconnect => (self.disconnect(name).await, "disconnected"),
            AccountChange::Remove => (self.remove(name).await, "removed"),
        };
        outcome.inspect(|_| log::write(format_args!("account {name}: {verb}")))
    }

    async fn add(&mut self, name: &str, fields: AccountFields) -> ApiResult {
        let stored = StoredAccount {
            fields,
            is_disconnected: false,
        };
        let account = stored.resolve(name).map_err(invalid_settings)?;
        if self.settings.token_key.is_none() {
            let message = "set token_key first: accounts are stored encrypted with it";
            return Err(conflict("no_token_key", message));
        }
        if let Some(running) = self.running.get(name) {
            // An identical retry is not a conflict.
            return match running.worker.account == account && !self.is_in_settings(name) {
                true => self.respond(StatusCode::OK, name),
                false => Err(conflict("exists", format!("account {name:?} exists"))),
            };
        }
        let former_user = files::read_if_exists(&self.user_file(name)).map_err(storage_error)?;
        if former_user.is_some_and(|user| user != account.user.as_bytes()) {
            let message = format!("another user's orders are stored under the name {name:?}");
            return Err(conflict("name_taken", message));
        }
        logins::delete(&self.settings.data_dir, name).map_err(storage_error)?;
        self.store().save(name, &stored).map_err(storage_error)?;
        if let Err(error) = self.restart_account(name, account).await {
            // Remove the stored account, or it would also fail the next startup.
            self.store().remove(name).map_err(storage_error)?;
            return Err(error);
        }
        self.respond(StatusCode::CREATED, name)
    }

    async fn update(&mut self, name: &str, fields: AccountFields) -> ApiResult {
        let mut stored = self.load_stored(name)?;
        if fields.contains_key("key") != fields.contains_key("secret") && stored.is_disconnected {
            return Err(bad_request(
                "a disconnected account needs key and secret".into(),
            ));
        }
        stored.is_disconnected &= !fields.contains_key("key");
        stored.fields.extend(fields);
        let account = stored.resolve(name).map_err(invalid_settings)?;
        if account != *self.account(name)? {
            self.store().save(name, &stored).map_err(storage_error)?;
            self.restart_account(name, account).await?;
        }
        self.respond(StatusCode::OK, name)
    }

    /// Deletes an account's login or key. The account keeps its orders and trades.
    async fn disconnect(&mut self, name: &str) -> ApiResult {
        let mut account = self.account(name)?.clone();
        self.ensure_not_flattening(name)?;
        if !account.uses_oauth() {
            let mut stored = self.load_stored(name)?;
            stored.fields.remove("secret");
            if stored.fields.remove("key").is_none() && !stored.is_disconnected {
                let message = "the account has no key and no login to delete: remove it instead";
                return Err(conflict("no_login", message));
            }
            stored.is_disconnected = true;
            account = stored.resolve(name).map_err(invalid_settings)?;
            self.store().save(name, &stored).map_err(storage_error)?;
        }
        let remaining = self.retire(name).await.map_err(storage_error)?;
        // Delete the login only now that no token refresh can write it again.
        let deleted = match account.uses_oauth() {
            true => logins::disconnect(&self.settings.data_dir, name),
            false => Ok(()),
        };
        self.restart_account(name, account).await?;
        deleted.map_err(storage_error)?;
        let (status, body) = self.respond(StatusCode::OK, name)?;
        Ok((status, remaining.add_to_response(body)))
    }

    async fn remove(&mut self, name: &str) -> ApiResult {
        self.ensure_stored(name)?;
        self.ensure_not_flattening(name)?;
        let remaining = self.retire(name).await;
        self.publish();
        self.store().remove(name).map_err(storage_error)?;
        logins::delete(&self.settings.data_dir, name).map_err(storage_error)?;
        let body = remaining
            .map_err(storage_error)?
            .add_to_response(json!({"name": name}));
        Ok((StatusCode::OK, body))
    }

    /// Stops an account and cancels its pending work, so that nothing resumes if it returns.
    pub(super) async fn retire(&mut self, name: &str) -> io::Result<RemainingOrders> {
        self.pending_logins.cancel(name);
        let Some(worker) = self.running.get(name).map(|it| it.worker.clone()) else {
            return Ok(RemainingOrders::default());
        };
        let canceled = worker.retire();
        self.stop_account(name).await;
        self.journal.flushed().await.map_err(io::Error::other)?;
        let open: Vec<Value> = list_orders(&worker, true, usize::MAX).collect();
        if !open.is_empty() {
            let count = open.len();
            log::write(format_args!(
                "account {name}: orders left open at the broker, unmonitored: {count}"
            ));
        }
        canceled.map(|canceled| RemainingOrders { open, canceled })
    }

    /// Fails during a flatten job, since interrupting one may leave positions without their stops.
    pub(super) fn ensure_not_flattening(&self, name: &str) -> Result<(), ApiError> {
        match self
            .running
            .get(name)
            .is_some_and(|it| it.worker.is_flattening())
        {
            true => Err(conflict(
                "flattening",
                format!("account {name} is being flattened: wait until that finishes, or abort it"),
            )),
            false => Ok(()),
        }
    }

    async fn restart_account(&mut self, name: &str, account: Account) -> Result<(), ApiError> {
        let started = self.replace_account(name, account).await;
        self.publish();
        started.map_err(storage_error)
    }

    fn account(&self, name: &str) -> Result<&Account, ApiError> {
        let running = self.running.get(name);
        let running = running.ok_or_else(|| not_found(&format!("account {name:?}")))?;
        Ok(&running.worker.account)
    }

    fn load_stored(&self, name: &str) -> Result<StoredAccount, ApiError> {
        self.ensure_stored(name)?;
        self.store().load(name).map_err(storage_error)
    }

    fn ensure_stored(&self, name: &str) -> Result<(), ApiError> {
        self.account(name)?;
        match self.is_in_settings(name) {
            true => Err(conflict(
                "in_settings",
                format!("account {name} is in the settings file: change it there, and reload"),
            )),
            false => Ok(()),
        }
    }

    pub(super) fn is_in_settings(&self, name: &str) -> bool {
        self.settings.accounts.contains_key(name)
    }

    fn respond(&self, status: StatusCode, name: &str) -> ApiResult {
        let api = self.api.load();
        Ok((status, api.account_status(api.worker(name)?)))
    }

    fn store(&self) -> AccountStore {
        AccountStore::new(&self.settings)
    }
}

fn conflict(code: &'static str, message: impl Into<String>) -> ApiError {
    (StatusCode::CONFLICT, code, message.into())
}

fn invalid_settings(error: SettingsError) -> ApiError {
    bad_request(match error {
        // Omit the hint about `_file`, which the API does not offer.
        SettingsError::Missing { name } => format!("{name} is missing"),
        other => other.to_string(),
    })
}

fn storage_error(error: impl Display) -> ApiError {
    let message = format!("failed to change the account: {error}");
    (StatusCode::INTERNAL_SERVER_ERROR, "storage", message)
}
