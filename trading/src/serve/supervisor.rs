//! The running accounts: starting and stopping their tasks, and publishing them to the API.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tidings_base::reloadable::Live;
use tokio::{
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
};

use super::{ReloadRequest, ServeError, broker};
use crate::{
    account_store::AccountStore,
    account_worker::Desk,
    api::{AccountCommand, Api},
    book::Record,
    client::Client,
    discord::Discord,
    files,
    journal::{Journal, Lost},
    notifier::Notifier,
    oauth::{OAuth, OAuthAccount, PendingLogins},
    settings::{Account, Settings, SettingsError},
};

pub(super) struct House {
    /// The settings file.
    pub(super) path: PathBuf,
    /// The settings in force. Their accounts are only those of the file.
    pub(super) settings: Settings,
    client: Client,
    pub(super) journal: Journal,
    /// The accounts that may have records in the journal.
    journaled: HashSet<String>,
    pub(super) notifier: Arc<Notifier>,
    pub(super) pending_logins: PendingLogins,
    pub(super) running: BTreeMap<String, Running>,
    /// The API state that new requests use.
    pub(super) api: Live<Api>,
    /// A task for each account. It ends with an error if the disk has failed.
    pub(super) tasks: JoinSet<Result<(), Lost>>,
}

pub(super) struct Running {
    pub(super) desk: Arc<Desk>,
    oauth: Option<OAuthAccount>,
    task: AbortHandle,
    /// Closed once the task is gone.
    stopped: oneshot::Receiver<()>,
}

impl House {
    /// Starts the accounts of the settings and of the store.
    pub(super) fn open(
        path: &Path,
        settings: Settings,
        (journal, records): (Journal, Vec<Record>),
        reload: mpsc::Sender<ReloadRequest>,
        account_commands: mpsc::Sender<AccountCommand>,
    ) -> Result<Self, ServeError> {
        let mut accounts = AccountStore::new(&settings).load_all()?;
        for (name, account) in &settings.accounts {
            if accounts.insert(name.clone(), account.clone()).is_some() {
                return Err(SettingsError::AlsoStored(name.clone()).into());
            }
        }
        let mut by_account: HashMap<String, Vec<Record>> = HashMap::new();
        for record in records {
            let records = by_account.entry(record.account.clone()).or_default();
            records.push(record);
        }
        let client = Client::new();
        let url = settings.discord_url.clone();
        let discord = Arc::new(Discord::new(client.clone(), url, &settings.data_dir));
        let notifier = Notifier::new(client.clone(), settings.gateway.clone(), discord.clone());
        let pending_logins = PendingLogins::default();
        let oauth = OAuth::new(client.clone(), BTreeMap::new(), pending_logins.clone());
        let api = Api {
            keys: settings.keys.clone(),
            hook_secret: settings.hook_secret.clone(),
            oauth: Arc::new(oauth),
            figures: Arc::default(),
            discord,
            desks: vec![],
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
            api: Live::new(api),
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

    /// Starts an account, after stopping the one with its name. To its orders, that is a restart.
    pub(super) async fn replace_account(&mut self, name: &str, account: Account) -> io::Result<()> {
        self.stop_account(name).await;
        let mut records = Vec::new();
        if self.journaled.contains(name) {
            self.journal.flushed().await.map_err(io::Error::other)?;
            let (journal, name) = (self.journal.clone(), name.to_owned());
            records = tokio::task::spawn_blocking(move || journal.records_of(&name)).await??;
        }
        self.start_account(name, account, &records)
    }

    fn start_account(
        &mut self,
        name: &str,
        account: Account,
        records: &[Record],
    ) -> io::Result<()> {
        let (folder, key) = (&*self.settings.data_dir, self.settings.token_key.as_ref());
        let (user_file, user) = (self.user_file(name), account.user.as_bytes());
        if files::read(&user_file)?.as_deref() != Some(user) {
            files::write(&user_file, user)?;
        }
        let (broker, oauth) = broker(&self.client, name, &account, folder, key);
        let (journal, figures) = (self.journal.clone(), self.api.now().figures.clone());
        let desk = Desk::new(name, account, broker, journal, records, folder, figures)?;
        let (desk, notifier) = (Arc::new(desk), self.notifier.clone());
        let (alive, stopped) = oneshot::channel();
        let own = desk.clone();
        let task = self.tasks.spawn(async move {
            let _alive = alive;
            let lost = tokio::select! {
                lost = own.run() => lost,
                lost = notifier.run(&own) => lost,
            };
            // A closed desk refuses to write, which is no fault of the disk.
            own.is_closed().then_some(()).ok_or(lost)
        });
        let running = Running {
            desk,
            oauth,
            task,
            stopped,
        };
        self.running.insert(name.to_owned(), running);
        Ok(())
    }

    /// Names the user whose orders and trades are on the disk under this name. It outlives the account.
    pub(super) fn user_file(&self, name: &str) -> PathBuf {
        self.settings.data_dir.join(format!("user-{name}"))
    }

    /// Once this returns, the account sends nothing and writes nothing.
    pub(super) async fn stop_account(&mut self, name: &str) {
        let Some(running) = self.running.remove(name) else {
            return;
        };
        running.desk.close();
        if let Some(oauth) = &running.oauth {
            oauth.login.close();
        }
        running.task.abort();
        let _ = running.stopped.await;
        if running.desk.book().orders().next().is_some() {
            self.journaled.insert(name.to_owned());
        }
    }

    /// Lets new requests see the current accounts and keys.
    pub(super) fn publish(&self) {
        let running = self.running.iter();
        let logins = running.filter_map(|(name, it)| Some((name.clone(), it.oauth.clone()?)));
        let pending = self.pending_logins.clone();
        let oauth = OAuth::new(self.client.clone(), logins.collect(), pending);
        self.api.replace(Api {
            keys: self.settings.keys.clone(),
            hook_secret: self.settings.hook_secret.clone(),
            oauth: Arc::new(oauth),
            desks: self.running.values().map(|it| it.desk.clone()).collect(),
            ..Api::clone(&self.api.now())
        });
    }
}
