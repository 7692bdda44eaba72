//! Changes of accounts through the API. Each is on the disk before it takes effect.

use std::{fmt::Display, io};

use hyper::StatusCode;
use serde_json::{Value, json};

use super::House;
use crate::{
    account_store::{AccountStore, Fields, StoredAccount},
    api::{AccountChange, ApiFailure, Outcome, list, missing, wrong},
    files, log, logins,
    settings::{Account, SettingsError},
};

/// The unfinished orders of an account that was disconnected or removed.
#[derive(Default)]
pub(super) struct LeftOrders {
    /// Orders that stay open at the broker.
    open: Vec<Value>,
    /// The ids of unsent orders, which were canceled.
    canceled: Vec<String>,
}

impl LeftOrders {
    fn added_to(self, mut response: Value) -> Value {
        response["openOrders"] = self.open.into();
        response["canceledOrders"] = self.canceled.into();
        response
    }
}

impl House {
    pub(super) async fn change_account(&mut self, name: &str, change: AccountChange) -> Outcome {
        let (outcome, done) = match change {
            AccountChange::Add(fields) => (self.add(name, fields).await, "added"),
            AccountChange::Update(fields) => (self.update(name, fields).await, "changed"),
            AccountChange::Disconnect => (self.disconnect(name).await, "disconnected"),
            AccountChange::Remove => (self.remove(name).await, "removed"),
        };
        outcome.inspect(|_| log::say(format_args!("account {name}: {done}")))
    }

    async fn add(&mut self, name: &str, fields: Fields) -> Outcome {
        let stored = StoredAccount {
            fields,
            is_disconnected: false,
        };
        let account = stored.resolve(name).map_err(invalid)?;
        if self.settings.token_key.is_none() {
            let message = "set token_key first: accounts are stored encrypted with it";
            return Err(conflict("no_token_key", message));
        }
        if let Some(running) = self.running.get(name) {
            // A retry is no conflict.
            return match running.desk.account == account && !self.is_in_settings(name) {
                true => self.respond(StatusCode::OK, name),
                false => Err(conflict("exists", format!("account {name:?} exists"))),
            };
        }
        let former_user = files::read(&self.user_file(name)).map_err(storage)?;
        if former_user.is_some_and(|user| user != account.user.as_bytes()) {
            let message = format!("the orders of another user are kept under the name {name:?}");
            return Err(conflict("name_taken", message));
        }
        logins::delete(&self.settings.data_dir, name).map_err(storage)?;
        self.store().save(name, &stored).map_err(storage)?;
        if let Err(error) = self.restart_account(name, account).await {
            // It would fail the next start of the program too.
            self.store().remove(name).map_err(storage)?;
            return Err(error);
        }
        self.respond(StatusCode::CREATED, name)
    }

    async fn update(&mut self, name: &str, fields: Fields) -> Outcome {
        let mut stored = self.stored(name)?;
        if fields.contains_key("key") != fields.contains_key("secret") && stored.is_disconnected {
            return Err(wrong("a disconnected account needs key and secret".into()));
        }
        stored.is_disconnected &= !fields.contains_key("key");
        stored.fields.extend(fields);
        let account = stored.resolve(name).map_err(invalid)?;
        if account != *self.account(name)? {
            self.store().save(name, &stored).map_err(storage)?;
            self.restart_account(name, account).await?;
        }
        self.respond(StatusCode::OK, name)
    }

    /// Deletes the user's login or key. The account stays, with its orders and trades.
    async fn disconnect(&mut self, name: &str) -> Outcome {
        let mut account = self.account(name)?.clone();
        self.ensure_not_flattening(name)?;
        if !account.has_login() {
            let mut stored = self.stored(name)?;
            stored.fields.remove("secret");
            if stored.fields.remove("key").is_none() && !stored.is_disconnected {
                let message = "the account has no key and no login to delete: remove it instead";
                return Err(conflict("no_login", message));
            }
            stored.is_disconnected = true;
            account = stored.resolve(name).map_err(invalid)?;
            self.store().save(name, &stored).map_err(storage)?;
        }
        let left = self.retire(name).await.map_err(storage)?;
        // Only now can no renewal write it again.
        let deleted = match account.has_login() {
            true => logins::disconnect(&self.settings.data_dir, name),
            false => Ok(()),
        };
        self.restart_account(name, account).await?;
        deleted.map_err(storage)?;
        let (status, shown) = self.respond(StatusCode::OK, name)?;
        Ok((status, left.added_to(shown)))
    }

    async fn remove(&mut self, name: &str) -> Outcome {
        self.ensure_stored(name)?;
        self.ensure_not_flattening(name)?;
        let left = self.retire(name).await;
        self.publish();
        self.store().remove(name).map_err(storage)?;
        logins::delete(&self.settings.data_dir, name).map_err(storage)?;
        let shown = left.map_err(storage)?.added_to(json!({"name": name}));
        Ok((StatusCode::OK, shown))
    }

    /// Stops an account so that nothing it had planned happens if it returns.
    pub(super) async fn retire(&mut self, name: &str) -> io::Result<LeftOrders> {
        self.pending_logins.cancel(name);
        let Some(desk) = self.running.get(name).map(|it| it.desk.clone()) else {
            return Ok(LeftOrders::default());
        };
        let canceled = desk.retire();
        self.stop_account(name).await;
        self.journal.flushed().await.map_err(io::Error::other)?;
        let open: Vec<Value> = list(&desk, true, usize::MAX).collect();
        if !open.is_empty() {
            let count = open.len();
            log::say(format_args!(
                "account {name}: open orders that stay at the broker, unwatched: {count}"
            ));
        }
        canceled.map(|canceled| LeftOrders { open, canceled })
    }

    /// A flatten that is cut off may leave positions without their stops.
    pub(super) fn ensure_not_flattening(&self, name: &str) -> Result<(), ApiFailure> {
        match self
            .running
            .get(name)
            .is_some_and(|it| it.desk.is_flattening())
        {
            true => Err(conflict(
                "flattening",
                format!("account {name} is being flattened: wait for the end, or call it off"),
            )),
            false => Ok(()),
        }
    }

    async fn restart_account(&mut self, name: &str, account: Account) -> Result<(), ApiFailure> {
        let started = self.replace_account(name, account).await;
        self.publish();
        started.map_err(storage)
    }

    fn account(&self, name: &str) -> Result<&Account, ApiFailure> {
        let running = self.running.get(name);
        let running = running.ok_or_else(|| missing(&format!("account {name:?}")))?;
        Ok(&running.desk.account)
    }

    fn stored(&self, name: &str) -> Result<StoredAccount, ApiFailure> {
        self.ensure_stored(name)?;
        self.store().load(name).map_err(storage)
    }

    fn ensure_stored(&self, name: &str) -> Result<(), ApiFailure> {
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

    fn respond(&self, status: StatusCode, name: &str) -> Outcome {
        let api = self.api.now();
        Ok((status, api.account(api.desk(name)?)))
    }

    fn store(&self) -> AccountStore {
        AccountStore::new(&self.settings)
    }
}

fn conflict(code: &'static str, message: impl Into<String>) -> ApiFailure {
    (StatusCode::CONFLICT, code, message.into())
}

fn invalid(error: SettingsError) -> ApiFailure {
    wrong(match error {
        // The API has no field for a file.
        SettingsError::Missing { name } => format!("{name} is missing"),
        other => other.to_string(),
    })
}

fn storage(error: impl Display) -> ApiFailure {
    let message = format!("failed to change the account: {error}");
    (StatusCode::INTERNAL_SERVER_ERROR, "storage", message)
}
