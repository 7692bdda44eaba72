//! Supervisor of the account workers: starts and stops their tasks, and publishes them to the API.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tidings_common::reloadable::Reloadable;
use tokio::{
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
};

use super::{ServeError, build_broker};
use crate::{
    account_store::AccountStore,
    account_worker::AccountWorker,
    api::{AccountCommand, Api, ReloadRequest},
    book::JournalRecord,
    client::HttpClient,
    discord::DiscordWebhook,
    files,
    journal::{Journal, JournalWriteError},
    notifier::Notifier,
    oauth::{OAuth, OAuthAccount, PendingLogins},
    settings::{Account, Settings, SettingsError},
};

pub(super) struct Supervisor {
    /// Path of the settings file.
    pub(super) path: PathBuf,
    /// Settings in effect. These include only the accounts defined in the file.
    pub(super) settings: Settings,
    client: HttpClient,
    pub(super) journal: Journal,
    /// Names of the accounts that may have records in the journal.
    journaled: HashSet<String>,
    pub(super) notifier: Arc<Notifier>,
    pub(super) pending_logins: PendingLogins,
    pub(super) running: BTreeMap<String, RunningAccount>,
    /// API state that new requests use.
    pub(super) api: Reloadable<Api>,
    /// One task per account. A task fails if a journal write has failed.
    pub(super) tasks: JoinSet<Result<(), JournalWriteError>>,
}

pub(super) struct RunningAccount {
    pub(super) worker: Arc<AccountWorker>,
    oauth: Option<OAuthAccount>,
    task: AbortHandle,
    /// Closed once the task has been dropped.
    stopped: oneshot::Receiver<()>,
}

impl Supervisor {
    /// Starts the accounts from the settings file and from the account store.
    pub(super) fn open(
        path: &Path,
        settings: Settings,
        (journal, records): (Journal, Vec<JournalRecord>),
        reload: mpsc::Sender<ReloadRequest>,
        account_commands: mpsc::Sender<AccountCommand>,
    ) -> Result<Self, ServeError> {
        let mut accounts = AccountStore::new(&settings).load_all()?;
        for (name, account) in &settings.accounts {
            if accounts.insert(name.clone(), account.clone()).is_some() {
                return Err(SettingsError::DuplicateAccount(name.clone()).into());
            }
        }
        let mut by_account: HashMap<String, Vec<JournalRecord>> = HashMap::new();
        for record in records {
            let records = by_account.entry(record.account.clone()).or_default();
            records.push(record);
        }
        let client = HttpClient::new();
        let url = settings.discord_url.clone();
        let discord = Arc::new(DiscordWebhook::new(client.clone(), url, &settings.data_dir));
        let notifier = Notifier::new(client.clone(), settings.gateway.clone(), discord.clone());
        let pending_logins = PendingLogins::default();
        let oauth = OAuth::new(client.clone(), BTreeMap::new(), pending_logins.clone());
        let api = Api {
            keys: settings.keys.clone(),
            hook_secret: settings.hook_secret.clone(),
            oauth: Arc::new(oauth),
            metrics: Arc::default(),
            discord,
            workers: vec![],
            data_dir: settings.data_dir.clone(),
            journal: journal.clone(),
            reload,
            account_commands,
        };
        let mut house = Self {
            path: path.to_owned(),
            settings,
            client,
            journal,
            journaled: by_account.keys().cloned().collect(),
            notifier: Arc::new(notifier),
            pending_logins,
            running: BTreeMap::new(),
            api: Reloadable::new(api),
            tasks: JoinSet::new(),
        };
        for (name, account) in accounts {
            let records = by_account.remove(&name).unwrap_or_default();
            let started = house.start_account(&name, account, &records);
            started.map_err(|error| ServeError::Account(name, error))?;
        }
        house.publish();
        Ok(house)
    }

    /// Starts an account, first stopping any with the same name. Its orders are replayed as after a
    /// restart.
    pub(super) async fn replace_account(&mut self, name: &str, account: Account) -> io::Result<()> {
        self.stop_account(name).await;
        let mut records = Vec::new();
        if self.journaled.contains(name) {
            self.journal.flushed().await.map_err(io::Error::other)?;
            let (journal, name) = (self.journal.clone(), name.to_owned());
            records = tokio::task::spawn_blocking(move || journal.account_records(&name)).await??;
        }
        self.start_account(name, account, &records)
    }

    fn start_account(
        &mut self,
        name: &str,
        account: Account,
        records: &[JournalRecord],
    ) -> io::Result<()> {
        let (dir, key) = (&*self.settings.data_dir, self.settings.token_key.as_ref());
        let (user_file, user) = (self.user_file(name), account.user.as_bytes());
        if files::read_if_exists(&user_file)?.as_deref() != Some(user) {
            files::write_atomic(&user_file, user)?;
        }
        let (broker, oauth) = build_broker(&self.client, name, &account, dir, key);
        let (journal, metrics) = (self.journal.clone(), self.api.load().metrics.clone());
        let worker = AccountWorker::new(name, account, broker, journal, records, dir, metrics)?;
        let (worker, notifier) = (Arc::new(worker), self.notifier.clone());
        let (alive, stopped) = oneshot::channel();
        let task_worker = worker.clone();
        let task = self.tasks.spawn(async move {
            let _alive = alive;
            let error = tokio::select! {
                error = task_worker.run() => error,
                error = notifier.run(&task_worker) => error,
            };
            // A closed worker refuses writes, which is not a disk failure.
            task_worker.is_closed().then_some(()).ok_or(error)
        });
        let running = RunningAccount {
            worker,
            oauth,
            task,
            stopped,
        };
        self.running.insert(name.to_owned(), running);
        Ok(())
    }

    /// Returns the path of the file that records which user owns the data stored under an account
    /// name. The file outlives the account.
    pub(super) fn user_file(&self, name: &str) -> PathBuf {
        self.settings.data_dir.join(format!("user-{name}"))
    }

    /// Stops an account. Once this returns, it neither sends nor writes anything.
    pub(super) async fn stop_account(&mut self, name: &str) {
        let Some(running) = self.running.remove(name) else {
            return;
        };
        running.worker.close();
        if let Some(oauth) = &running.oauth {
            oauth.login.close();
        }
        running.task.abort();
        let _ = running.stopped.await;
        if running.worker.book().orders().next().is_some() {
            self.journaled.insert(name.to_owned());
        }
    }

    /// Publishes the current accounts and keys to new API requests.
    pub(super) fn publish(&self) {
        let running = self.running.iter();
        let logins = running.filter_map(|(name, it)| Some((name.clone(), it.oauth.clone()?)));
        let pending = self.pending_logins.clone();
        let oauth = OAuth::new(self.client.clone(), logins.collect(), pending);
        self.api.replace(Api {
            keys: self.settings.keys.clone(),
            hook_secret: self.settings.hook_secret.clone(),
            oauth: Arc::new(oauth),
            workers: self.running.values().map(|it| it.worker.clone()).collect(),
            ..Api::clone(&self.api.load())
        });
    }
}
