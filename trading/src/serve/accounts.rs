//! Account changes requested through the API. Each is persisted before it takes effect.

use std::{fmt::Display, io};

use hyper::StatusCode;
use tidings_common::files;

use super::AccountSupervisor;
use crate::{
    account_owners::owner_file_path,
    account_store::{AccountJsonFields, AccountStore, StoredAccount},
    api::{AccountChange, ApiError, ApiResult, bad_request_error, list_orders, not_found_error},
    broker::logins,
    responses::{
        AccountBody, DisconnectedAccountBody, RemovedAccountBody, UnfinishedOrders, to_json,
    },
    settings::{AccountSettings, SettingsError},
};

impl AccountSupervisor {
    pub(super) async fn handle_account_command(
        &mut self,
        name: &str,
        change: AccountChange,
    ) -> ApiResult {
        let (outcome, verb) = match change {
            AccountChange::Add(fields) => (self.add_account(name, fields).await, "added"),
            AccountChange::Update(fields) => (self.update_account(name, fields).await, "changed"),
            AccountChange::Disconnect => (self.disconnect_account(name).await, "disconnected"),
            AccountChange::Remove => (self.remove_account(name).await, "removed"),
        };
        outcome.inspect(|_| tracing::info!(account = %name, "{verb}"))
    }

    async fn add_account(&mut self, name: &str, request_fields: AccountJsonFields) -> ApiResult {
        let stored = StoredAccount {
            request_fields,
            is_disconnected: false,
        };
        let account = stored
            .to_account_settings(name)
            .map_err(invalid_settings_error)?;
        self.ensure_webhook_is_allowed(&account)?;
        if self.settings.token_encryption_key.is_none() {
            let message = "set token_key first: accounts are stored encrypted with it";
            return Err(conflict_error("no_token_key", message));
        }
        if let Some(running) = self.running_accounts.get(name) {
            // An identical retry is not a conflict.
            return match running.worker.account_settings == account
                && !self.is_in_settings_file(name)
            {
                true => self.account_status_response(StatusCode::OK, name),
                false => Err(conflict_error("exists", format!("account {name:?} exists"))),
            };
        }
        let former_user = files::read_if_exists(&owner_file_path(&self.settings.data_dir, name))
            .map_err(storage_error)?;
        if former_user.is_some_and(|user| user != account.gateway_user.as_bytes()) {
            let message = format!("another user's orders are stored under the name {name:?}");
            return Err(conflict_error("name_taken", message));
        }
        logins::delete_login(&self.settings.data_dir, name).map_err(storage_error)?;
        self.account_store()
            .save(name, &stored)
            .map_err(storage_error)?;
        if let Err(error) = self.restart_account(name, account).await {
            // Remove the stored account, or it would also fail the next startup.
            self.account_store().remove(name).map_err(storage_error)?;
            return Err(error);
        }
        self.account_status_response(StatusCode::CREATED, name)
    }

    async fn update_account(&mut self, name: &str, fields: AccountJsonFields) -> ApiResult {
        let mut stored = self.load_stored_account(name)?;
        if fields.contains_key("key") != fields.contains_key("secret") && stored.is_disconnected {
            return Err(bad_request_error(
                "a disconnected account needs key and secret",
            ));
        }
        stored.is_disconnected &= !fields.contains_key("key");
        let sets_webhook = fields.contains_key("discordUrl");
        stored.request_fields.extend(fields);
        stored.request_fields.retain(|_, value| !value.is_null());
        let account = stored
            .to_account_settings(name)
            .map_err(invalid_settings_error)?;
        if sets_webhook {
            self.ensure_webhook_is_allowed(&account)?;
        }
        if account != *self.running_account_settings(name)? {
            self.account_store()
                .save(name, &stored)
                .map_err(storage_error)?;
            self.restart_account(name, account).await?;
        }
        self.account_status_response(StatusCode::OK, name)
    }

    /// Deletes an account's login or key. The account keeps its orders and trades.
    async fn disconnect_account(&mut self, name: &str) -> ApiResult {
        let mut account = self.running_account_settings(name)?.clone();
        self.ensure_not_closing_positions(name)?;
        if !account.uses_oauth() {
            let mut stored = self.load_stored_account(name)?;
            stored.request_fields.remove("secret");
            if stored.request_fields.remove("key").is_none() && !stored.is_disconnected {
                let message = "the account has no key and no login to delete: remove it instead";
                return Err(conflict_error("no_login", message));
            }
            stored.is_disconnected = true;
            account = stored
                .to_account_settings(name)
                .map_err(invalid_settings_error)?;
            self.account_store()
                .save(name, &stored)
                .map_err(storage_error)?;
        }
        let remaining = self
            .stop_account_and_cancel_unsent(name)
            .await
            .map_err(storage_error)?;
        // Delete the login only now that no token refresh can write it again.
        let deleted = match account.uses_oauth() {
            true => logins::mark_disconnected(&self.settings.data_dir, name),
            false => Ok(()),
        };
        self.restart_account(name, account).await?;
        deleted.map_err(storage_error)?;
        let body = DisconnectedAccountBody {
            account: self.account_status(name)?,
            orders: remaining,
        };
        Ok((StatusCode::OK, to_json(body)))
    }

    async fn remove_account(&mut self, name: &str) -> ApiResult {
        self.ensure_account_is_api_managed(name)?;
        self.ensure_not_closing_positions(name)?;
        let remaining = self.stop_account_and_cancel_unsent(name).await;
        self.publish_api_state();
        self.account_store().remove(name).map_err(storage_error)?;
        logins::delete_login(&self.settings.data_dir, name).map_err(storage_error)?;
        let body = RemovedAccountBody {
            name: name.to_owned(),
            orders: remaining.map_err(storage_error)?,
        };
        Ok((StatusCode::OK, to_json(body)))
    }

    /// Stops an account's worker and cancels its unsent orders, flatten job and pending logins, so
    /// that nothing resumes if the account is added or connected again.
    pub(super) async fn stop_account_and_cancel_unsent(
        &mut self,
        name: &str,
    ) -> io::Result<UnfinishedOrders> {
        self.pending_logins.cancel_for_account(name);
        let Some(worker) = self.running_accounts.get(name).map(|it| it.worker.clone()) else {
            return Ok(UnfinishedOrders::default());
        };
        let canceled = worker.close_and_cancel_unsent_orders();
        self.stop_account(name).await;
        self.journal
            .wait_until_flushed()
            .await
            .map_err(io::Error::other)?;
        let open_at_broker: Vec<_> = list_orders(&worker, true, usize::MAX).collect();
        if !open_at_broker.is_empty() {
            let count = open_at_broker.len();
            tracing::warn!(account = %name, "orders left open at the broker, unmonitored: {count}");
        }
        canceled.map(|canceled_order_ids| UnfinishedOrders {
            open_at_broker,
            canceled_order_ids,
        })
    }

    /// Fails during a flatten job, since interrupting one may leave positions without their stops.
    pub(super) fn ensure_not_closing_positions(&self, name: &str) -> Result<(), ApiError> {
        match self
            .running_accounts
            .get(name)
            .is_some_and(|it| it.worker.flattener.is_flattening())
        {
            true => Err(conflict_error(
                "flattening",
                format!("account {name} is being flattened: wait until that finishes, or abort it"),
            )),
            false => Ok(()),
        }
    }

    async fn restart_account(
        &mut self,
        name: &str,
        account: AccountSettings,
    ) -> Result<(), ApiError> {
        let started = self.replace_account(name, account).await;
        self.publish_api_state();
        started.map_err(storage_error)
    }

    fn running_account_settings(&self, name: &str) -> Result<&AccountSettings, ApiError> {
        let running = self.running_accounts.get(name);
        let running = running.ok_or_else(|| not_found_error(&format!("account {name:?}")))?;
        Ok(&running.worker.account_settings)
    }

    fn load_stored_account(&self, name: &str) -> Result<StoredAccount, ApiError> {
        self.ensure_account_is_api_managed(name)?;
        self.account_store().load(name).map_err(storage_error)
    }

    fn ensure_webhook_is_allowed(&self, account: &AccountSettings) -> Result<(), ApiError> {
        let message = "discordUrl must be a webhook such as https://discord.com/api/webhooks/ID/TOKEN, \
                       or its host and port must be listed in discord_hosts";
        match self.settings.allows_webhook_of(account) {
            true => Ok(()),
            false => Err(bad_request_error(message)),
        }
    }

    fn ensure_account_is_api_managed(&self, name: &str) -> Result<(), ApiError> {
        self.running_account_settings(name)?;
        match self.is_in_settings_file(name) {
            true => Err(conflict_error(
                "in_settings",
                format!("account {name} is in the settings file: change it there, and reload"),
            )),
            false => Ok(()),
        }
    }

    pub(super) fn is_in_settings_file(&self, name: &str) -> bool {
        self.settings.accounts.contains_key(name)
    }

    fn account_status_response(&self, status: StatusCode, name: &str) -> ApiResult {
        Ok((status, to_json(self.account_status(name)?)))
    }

    fn account_status(&self, name: &str) -> Result<AccountBody, ApiError> {
        let api = self.api.load();
        Ok(api.account_status_json(api.find_account_worker(name)?))
    }

    fn account_store(&self) -> AccountStore {
        AccountStore::new(&self.settings)
    }
}

fn conflict_error(code: &'static str, message: impl Into<String>) -> ApiError {
    (StatusCode::CONFLICT, code, message.into())
}

fn invalid_settings_error(error: SettingsError) -> ApiError {
    bad_request_error(match error {
        // Omit the hint about `_file`, which the API does not offer.
        SettingsError::MissingSetting { name } => format!("{name} is missing"),
        other => other.to_string(),
    })
}

fn storage_error(error: impl Display) -> ApiError {
    let message = format!("failed to change the account: {error}");
    (StatusCode::INTERNAL_SERVER_ERROR, "storage", message)
}
