//! Settings reload on SIGHUP or `tidings-trader reload`. Accounts, keys and the Discord URL can
//! change. The file is validated as a whole, and an invalid one changes nothing.

use std::{collections::BTreeSet, io};

use sd_notify::NotifyState;
use tidings_common::service::notify_systemd;

use super::AccountSupervisor;
use crate::{
    api::{ReloadError, ReloadOutcome},
    broker::logins,
    settings::{AccountSettings, Settings, SettingsError},
};

impl AccountSupervisor {
    /// Reloads the settings, and reports the result to systemd and the log.
    pub(super) async fn reload_settings_and_report(
        &mut self,
    ) -> Result<ReloadOutcome, ReloadError> {
        // With `Type=notify-reload`, systemd matches the notification to its signal by this
        // timestamp.
        let began = NotifyState::monotonic_usec_now().ok();
        let states = [Some(NotifyState::Reloading), began];
        let states: Vec<_> = states.into_iter().flatten().collect();
        notify_systemd(&states);
        let outcome = self.load_and_apply_settings().await;
        match &outcome {
            Ok(ReloadOutcome {
                applied_settings,
                settings_needing_restart,
            }) => {
                match &applied_settings[..] {
                    [] => tracing::info!("reloaded: no reloadable setting has changed"),
                    applied => tracing::info!("reloaded: {}", applied.join(", ")),
                }
                if !settings_needing_restart.is_empty() {
                    let keys = settings_needing_restart.join(", ");
                    tracing::warn!("changed, but requires a restart: {keys}");
                }
            }
            Err(error) => tracing::error!("not reloaded: {error}"),
        }
        notify_systemd(&[NotifyState::Ready]);
        outcome
    }

    /// Loads the settings file and applies the changes that need no restart.
    async fn load_and_apply_settings(&mut self) -> Result<ReloadOutcome, ReloadError> {
        let new = Settings::load(&self.settings_path)?;
        let (reloaded, accounts) = diff_settings(&self.settings, &new);
        for name in &accounts {
            if !self.is_in_settings_file(name) && self.running_accounts.contains_key(name) {
                return Err(SettingsError::DuplicateAccount(name.clone()).into());
            }
            if !new.accounts.contains_key(name) {
                self.ensure_not_closing_positions(name)
                    .map_err(|(.., reason)| ReloadError::RemovalRefused(reason))?;
            }
        }
        self.api
            .load()
            .discord
            .operator
            .set_url(new.discord_url.clone());
        let old = &mut self.settings;
        old.api_keys = new.api_keys;
        old.hook_secrets = new.hook_secrets;
        old.discord_url = new.discord_url;
        old.discord_hosts = new.discord_hosts;
        // A first `token_key` can be adopted, since nothing is encrypted yet.
        old.token_encryption_key = old.token_encryption_key.take().or(new.token_encryption_key);
        // An account that starts first must know of those that follow.
        for (name, account) in &new.accounts {
            self.owners.register(name, account);
        }
        let mut errors = Vec::new();
        for name in accounts {
            if let Err(error) = self
                .apply_account_change(&name, new.accounts.get(&name))
                .await
            {
                errors.push(format!("accounts.{name} is stopped: {error}"));
            }
        }
        for running in self.running_accounts.values() {
            self.configure_webhook(&running.worker);
        }
        self.publish_api_state();
        match errors.is_empty() {
            true => Ok(reloaded),
            false => Err(ReloadError::AccountsStopped(errors.join("; "))),
        }
    }

    /// Adds, changes or removes an account from the settings file. After a failure, the next reload
    /// treats it as new.
    async fn apply_account_change(
        &mut self,
        name: &str,
        new: Option<&AccountSettings>,
    ) -> io::Result<()> {
        let old = self.settings.accounts.remove(name);
        let Some(new) = new else {
            let retired = self.stop_account_and_cancel_unsent(name).await;
            return retired.and(logins::delete_login(&self.settings.data_dir, name));
        };
        if old.is_some_and(|old| old.broker != new.broker) {
            // One broker's token must not be sent to another.
            self.stop_account(name).await;
            logins::delete_login(&self.settings.data_dir, name)?;
        }
        self.replace_account(name, new.clone()).await?;
        self.settings.accounts.insert(name.to_owned(), new.clone());
        Ok(())
    }
}

/// Returns the changed settings and the names of the changed accounts.
fn diff_settings(old: &Settings, new: &Settings) -> (ReloadOutcome, Vec<String>) {
    let mut change = ReloadOutcome::default();
    let is_first_key = old.token_encryption_key.is_none();
    for (name, has_changed, can_change) in [
        ("api_key or api_keys", old.api_keys != new.api_keys, true),
        ("hook_secret", old.hook_secrets != new.hook_secrets, true),
        ("discord_url", old.discord_url != new.discord_url, true),
        (
            "discord_hosts",
            old.discord_hosts != new.discord_hosts,
            true,
        ),
        (
            "token_key",
            old.token_encryption_key != new.token_encryption_key,
            is_first_key,
        ),
        ("listen", old.listen_address != new.listen_address, false),
        ("data_dir", old.data_dir != new.data_dir, false),
        ("gateway", old.gateway != new.gateway, false),
    ] {
        if has_changed {
            match can_change {
                true => change.applied_settings.push(name.into()),
                false => change.settings_needing_restart.push(name.into()),
            }
        }
    }
    let names: BTreeSet<&String> = old.accounts.keys().chain(new.accounts.keys()).collect();
    let has_changed = |name: &&String| old.accounts.get(*name) != new.accounts.get(*name);
    let accounts: Vec<String> = names.into_iter().filter(has_changed).cloned().collect();
    let keys = accounts.iter().map(|name| format!("accounts.{name}"));
    change.applied_settings.extend(keys);
    (change, accounts)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn settings_diff_lists_only_changed_accounts() {
        let dir = tempfile::tempdir().unwrap();
        let load = |top: &str, accounts: &[(&str, &str)]| {
            let path = dir.path().join("trader.toml");
            let accounts = accounts.iter().map(|(name, secret)| {
                format!("[accounts.{name}]\nbroker = 'alpaca'\nkey = 'key'\nsecret = '{secret}'\n")
            });
            let accounts: String = accounts.collect();
            let key = "0123456789abcdef0123456789abcdef";
            let text = format!("api_key = '{key}'\ngateway.api_key = 'key'\n{top}\n{accounts}");
            fs::write(&path, text).unwrap();
            Settings::load(&path).unwrap()
        };
        let old = load("", &[("ann", "a"), ("bob", "b"), ("eve", "e")]);
        let new = load(
            "listen = '127.0.0.1:1'\ndiscord_url = 'http://127.0.0.1:1'",
            &[("ann", "a"), ("bob", "other"), ("joe", "j")],
        );
        let (change, accounts) = diff_settings(&old, &new);
        assert_eq!(
            change.applied_settings,
            [
                "discord_url",
                "accounts.bob",
                "accounts.eve",
                "accounts.joe"
            ]
        );
        assert_eq!(change.settings_needing_restart, ["listen"]);
        assert_eq!(accounts, ["bob", "eve", "joe"]);
        assert_eq!(diff_settings(&old, &old).0, ReloadOutcome::default());
    }
}
