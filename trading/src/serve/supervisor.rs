//! Supervisor of the account workers: starts and stops their tasks, and publishes them to the API.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tidings_common::{files, reloadable::Reloadable};
use tokio::{
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
};

use super::{ServeError, build_broker};
use crate::{
    account_owners::{AccountOwners, owner_file_path},
    account_store::AccountStore,
    account_worker::AccountWorker,
    api::{AccountChangeRequest, Api, ReloadReplySender},
    book::JournalRecord,
    broker::logins::SharedLogins,
    client::HttpClient,
    discord::DiscordChannels,
    journal::{Journal, JournalWriteError},
    notifier::Notifier,
    oauth::{OAuthAccount, OAuthFlow, PendingLogins},
    settings::{AccountSettings, Settings, SettingsError},
};

pub(super) struct AccountSupervisor {
    /// Path of the settings file.
    pub(super) settings_path: PathBuf,
    /// Settings in effect. These include only the accounts defined in the file.
    pub(super) settings: Settings,
    client: HttpClient,
    pub(super) journal: Journal,
    /// Names of the accounts that may have records in the journal.
    account_names_in_journal: HashSet<String>,
    pub(super) notifier: Arc<Notifier>,
    pub(super) pending_logins: PendingLogins,
    shared_logins: SharedLogins,
    pub(super) owners: Arc<AccountOwners>,
    pub(super) running_accounts: BTreeMap<String, RunningAccount>,
    /// API state that new requests use.
    pub(super) api: Reloadable<Api>,
    /// One task per account. A task fails if a journal write has failed.
    pub(super) account_tasks: JoinSet<Result<(), JournalWriteError>>,
}

pub(super) struct RunningAccount {
    pub(super) worker: Arc<AccountWorker>,
    oauth_account: Option<OAuthAccount>,
    task_abort_handle: AbortHandle,
    /// Channel that closes once the account's task has been dropped.
    task_stopped_receiver: oneshot::Receiver<()>,
}

impl AccountSupervisor {
    /// Starts the accounts from the settings file and from the account store.
    pub(super) fn open(
        path: &Path,
        settings: Settings,
        (journal, records): (Journal, Vec<JournalRecord>),
        reload_sender: mpsc::Sender<ReloadReplySender>,
        account_command_sender: mpsc::Sender<AccountChangeRequest>,
    ) -> Result<Self, ServeError> {
        let mut accounts = AccountStore::new(&settings).load_all()?;
        for (name, account) in &settings.accounts {
            if accounts.insert(name.clone(), account.clone()).is_some() {
                return Err(SettingsError::DuplicateAccount(name.clone()).into());
            }
        }
        let owners = AccountOwners::load(&settings.data_dir, &accounts)
            .map_err(ServeError::UnusableDataDir)?;
        let mut by_account: HashMap<String, Vec<JournalRecord>> = HashMap::new();
        for record in records {
            let records = by_account.entry(record.account_name.clone()).or_default();
            records.push(record);
        }
        let client = HttpClient::new();
        let url = settings.discord_url.clone();
        let discord = Arc::new(DiscordChannels::new(
            client.clone(),
            url,
            &settings.data_dir,
        ));
        let notifier = Notifier::new(
            HttpClient::direct(),
            settings.gateway.clone(),
            discord.clone(),
        );
        let pending_logins = PendingLogins::default();
        let oauth = OAuthFlow::new(client.clone(), BTreeMap::new(), pending_logins.clone());
        let api = Api {
            api_keys: settings.api_keys.clone(),
            hook_secrets: settings.hook_secrets.clone(),
            oauth_flow: Arc::new(oauth),
            metrics: Arc::default(),
            discord,
            account_workers: vec![],
            order_ids: Arc::default(),
            data_dir: settings.data_dir.clone(),
            journal: journal.clone(),
            reload_sender,
            account_command_sender,
        };
        let mut house = Self {
            settings_path: path.to_owned(),
            settings,
            client,
            journal,
            account_names_in_journal: by_account.keys().cloned().collect(),
            notifier: Arc::new(notifier),
            pending_logins,
            shared_logins: SharedLogins::default(),
            owners: Arc::new(owners),
            running_accounts: BTreeMap::new(),
            api: Reloadable::new(api),
            account_tasks: JoinSet::new(),
        };
        for (name, account) in accounts {
            let records = by_account.remove(&name).unwrap_or_default();
            let started = house.start_account(&name, account, &records);
            started.map_err(|error| ServeError::OpenAccountFailed(name, error))?;
        }
        house.publish_api_state();
        Ok(house)
    }

    /// Starts an account, first stopping any with the same name. Its orders are replayed as after a
    /// restart.
    pub(super) async fn replace_account(
        &mut self,
        name: &str,
        account: AccountSettings,
    ) -> io::Result<()> {
        self.stop_account(name).await;
        let mut records = Vec::new();
        if self.account_names_in_journal.contains(name) {
            self.journal
                .wait_until_flushed()
                .await
                .map_err(io::Error::other)?;
            let (journal, name) = (self.journal.clone(), name.to_owned());
            records =
                tokio::task::spawn_blocking(move || journal.read_account_records(&name)).await??;
        }
        self.start_account(name, account, &records)
    }

    fn start_account(
        &mut self,
        name: &str,
        account: AccountSettings,
        records: &[JournalRecord],
    ) -> io::Result<()> {
        let (dir, key) = (
            &*self.settings.data_dir,
            self.settings.token_encryption_key.as_ref(),
        );
        let (user_file, user) = (owner_file_path(dir, name), account.gateway_user.as_bytes());
        if files::read_if_exists(&user_file)?.as_deref() != Some(user) {
            files::write_atomic(&user_file, user)?;
        }
        self.owners.register(name, &account);
        let (broker, oauth_account) = build_broker(&self.client, name, &account, dir, key);
        if let Some(oauth) = &oauth_account {
            self.shared_logins.join(&account, &oauth.login);
        }
        let (journal, metrics) = (self.journal.clone(), self.api.load().metrics.clone());
        let worker = AccountWorker::new(name, account, broker, journal, records, dir, metrics)?;
        self.configure_webhook(&worker);
        let (worker, notifier) = (Arc::new(worker), self.notifier.clone());
        let (alive, task_stopped_receiver) = oneshot::channel();
        let (task_worker, owners) = (worker.clone(), self.owners.clone());
        let task_abort_handle = self.account_tasks.spawn(async move {
            let _alive = alive;
            let error = tokio::select! {
                error = task_worker.run(&owners) => error,
                error = notifier.run(&task_worker) => error,
            };
            // A closed worker refuses writes, which is not a disk failure.
            task_worker.orders.is_closed().then_some(()).ok_or(error)
        });
        let running = RunningAccount {
            worker,
            oauth_account,
            task_abort_handle,
            task_stopped_receiver,
        };
        self.running_accounts.insert(name.to_owned(), running);
        Ok(())
    }

    /// Applies an account's `discord_url`, unless its host has been removed from `discord_hosts`.
    pub(super) fn configure_webhook(&self, worker: &AccountWorker) {
        let (name, account) = (&worker.account_name, &worker.account_settings);
        let is_allowed = self.settings.allows_webhook_of(account);
        if !is_allowed {
            tracing::warn!(account = %name, "the webhook is not used: its host is not in discord_hosts");
        }
        let url = account.discord_url.as_ref().filter(|_| is_allowed);
        self.api.load().discord.set_account_url(name, url);
    }

    /// Stops an account. Once this returns, it neither sends nor writes anything.
    pub(super) async fn stop_account(&mut self, name: &str) {
        let Some(running) = self.running_accounts.remove(name) else {
            return;
        };
        running.worker.orders.close();
        if let Some(oauth) = &running.oauth_account {
            oauth.login.disable_writes();
        }
        running.task_abort_handle.abort();
        let _ = running.task_stopped_receiver.await;
        if running.worker.orders.order_book().orders().next().is_some() {
            self.account_names_in_journal.insert(name.to_owned());
        }
    }

    /// Publishes the current accounts and keys to new API requests.
    pub(super) fn publish_api_state(&self) {
        let running = self.running_accounts.iter();
        let logins =
            running.filter_map(|(name, it)| Some((name.clone(), it.oauth_account.clone()?)));
        let pending = self.pending_logins.clone();
        let oauth = OAuthFlow::new(self.client.clone(), logins.collect(), pending);
        let running = self.running_accounts.values();
        let account_workers: Vec<_> = running.map(|it| it.worker.clone()).collect();
        self.api
            .load()
            .order_ids
            .set_workers(account_workers.clone());
        let exists = |name: &str| self.running_accounts.contains_key(name);
        self.api.load().discord.retain_accounts(exists);
        self.owners.retain_accounts(exists);
        self.api.replace(Api {
            api_keys: self.settings.api_keys.clone(),
            hook_secrets: self.settings.hook_secrets.clone(),
            oauth_flow: Arc::new(oauth),
            account_workers,
            ..Api::clone(&self.api.load())
        });
        self.api.load().wake_accounts_with_received_login();
    }
}
