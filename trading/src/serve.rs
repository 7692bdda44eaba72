//! The executor: journal, desks, users that are told, and the API.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidings_base::live::Live;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    task::JoinSet,
};

use crate::{
    api::Api,
    book::Record,
    broker::{
        Broker, Credentials,
        alpaca::Alpaca,
        ibkr::{Ibkr, Program},
        schwab::Schwab,
    },
    client::Client,
    desk::Desk,
    discord::Discord,
    figures::Figures,
    http,
    journal::{Journal, JournalError, Lost},
    log, login_reminder,
    logins::{self, Login},
    notifier::Notifier,
    oauth::{OAuth, OAuthAccount, PendingLogins},
    settings::{Account, Environment, Name, Secret, Settings, SettingsError},
    times::now_ms,
};

mod reload;

pub(crate) use reload::ReloadRequest;

/// Reloads that wait for the one under way; more are refused.
const RELOADS: usize = 8;
/// How long an order that has ended is kept at hand.
const KEPT: Duration = Duration::from_secs(30 * 24 * 3_600);
/// How often old orders are looked for, and how many are worth the work.
const TIDY: (Duration, usize) = (Duration::from_secs(3_600), 1_000);

/// Why the executor does not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    /// The settings cannot be used.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// Nobody could ask it.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// It would end where it is to read its settings anew.
    #[error("signals cannot be received: {0}")]
    Signal(io::Error),
    /// What happens can no longer be kept.
    #[error(
        "orders cannot be written to the disk; what was not sent will be looked at after the next start"
    )]
    Disk,
}

/// Carries out orders until something makes that impossible; gives the API's address to `announce`.
pub(crate) async fn serve(
    path: &Path,
    announce: impl FnOnce(SocketAddr),
) -> Result<(), ServeError> {
    let settings = Settings::load(path)?;
    raise_file_limit();
    let (journal, records) = Journal::open(&settings.data_dir)?;
    let listen = settings.listen;
    let listener = TcpListener::bind(listen).await;
    let listener = listener.map_err(|error| ServeError::Listen(listen, error))?;
    let listen = listener.local_addr().unwrap_or(listen);
    // Who asks for it before that ends the program.
    let mut hangup = signal(SignalKind::hangup()).map_err(ServeError::Signal)?;
    let (reload, mut asked) = mpsc::channel(RELOADS);
    let mut house = House::open(path, settings, journal.clone(), records, reload);
    announce(listen);
    let api = house.api.clone();
    let accept = http::accept(&listener, move |request| api.keep().answer(request));
    let (minor, name) = (house.minor(), listen.to_string());
    tokio::pin!(accept);
    let mut minor = Box::pin(minor.run(&name));
    loop {
        // All are cancel-safe.
        tokio::select! {
            _ = house.work.join_next() => return Err(ServeError::Disk),
            () = journal.failed() => return Err(ServeError::Disk),
            _ = &mut minor => return Err(ServeError::Disk),
            never = &mut accept => match never {},
            Some(()) = hangup.recv() => drop(house.reload_and_tell()),
            Some(reply) = asked.recv() => {
                // Whoever asked may have left.
                let _ = reply.send(house.reload_and_tell());
            }
        }
    }
}

/// Raises the soft limit of open files to the hard one: each account holds several connections.
fn raise_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        log::say(format_args!(
            "the limit of open files cannot be raised: {error}"
        ));
    }
}

/// What runs, and what a change of the settings adds to it.
struct House {
    path: PathBuf,
    /// What it goes by.
    settings: Settings,
    client: Client,
    journal: Journal,
    /// What is known of orders of accounts that the settings do not have.
    others: Vec<Record>,
    figures: Arc<Figures>,
    discord: Arc<Discord>,
    notifier: Arc<Notifier>,
    begun: PendingLogins,
    oauth_accounts: BTreeMap<String, OAuthAccount>,
    reload: mpsc::Sender<ReloadRequest>,
    /// What answers now.
    api: Live<Api>,
    /// The desks and those who tell their users.
    work: JoinSet<Lost>,
}

impl House {
    fn open(
        path: &Path,
        settings: Settings,
        journal: Journal,
        records: Vec<Record>,
        reload: mpsc::Sender<ReloadRequest>,
    ) -> Self {
        let client = Client::new();
        let url = settings.discord_url.clone();
        let discord = Arc::new(Discord::new(client.clone(), url, &settings.data_dir));
        let gateway = settings.gateway.clone();
        let notifier = Notifier::new(client.clone(), gateway, discord.clone());
        let begun = PendingLogins::default();
        let figures = Arc::new(Figures::default());
        let api = Api {
            keys: settings.keys.clone(),
            hook_secret: settings.hook_secret.clone(),
            oauth: Arc::new(OAuth::new(client.clone(), BTreeMap::new(), begun.clone())),
            figures: figures.clone(),
            discord: discord.clone(),
            desks: vec![],
            journal: journal.clone(),
            reload: reload.clone(),
        };
        let mut house = Self {
            path: path.to_owned(),
            client,
            journal,
            others: records,
            figures,
            discord,
            notifier: Arc::new(notifier),
            begun,
            oauth_accounts: BTreeMap::new(),
            reload,
            api: Live::new(api),
            work: JoinSet::new(),
            settings,
        };
        let accounts = house.settings.accounts.clone();
        house.staff(accounts);
        house
    }

    /// Opens a desk for each of these accounts, and answers for them, too.
    fn staff(&mut self, accounts: BTreeMap<String, Account>) {
        let mut desks = self.api.now().desks.clone();
        for (name, account) in accounts {
            let folder = &*self.settings.data_dir;
            let key = self.settings.token_key.as_ref();
            let (broker, oauth_account) = broker(&self.client, &name, &account, folder, key);
            self.oauth_accounts
                .extend(oauth_account.map(|oauth_account| (name.clone(), oauth_account)));
            let (journal, figures) = (self.journal.clone(), self.figures.clone());
            let desk = Desk::new(
                &name,
                account,
                broker,
                journal,
                &self.others,
                folder,
                figures,
            );
            let (desk, notifier) = (Arc::new(desk), self.notifier.clone());
            desks.push(desk.clone());
            self.work.spawn(async move {
                tokio::select! {
                    lost = desk.run() => lost,
                    lost = notifier.run(&desk) => lost,
                }
            });
        }
        let is_known = |record: &Record| desks.iter().any(|desk| desk.name == record.account);
        self.others.retain(|record| !is_known(record));
        self.others.shrink_to_fit();
        let oauth = OAuth::new(
            self.client.clone(),
            self.oauth_accounts.clone(),
            self.begun.clone(),
        );
        self.api.replace(Api {
            keys: self.settings.keys.clone(),
            hook_secret: self.settings.hook_secret.clone(),
            oauth: Arc::new(oauth),
            figures: self.figures.clone(),
            discord: self.discord.clone(),
            desks,
            journal: self.journal.clone(),
            reload: self.reload.clone(),
        });
    }

    fn minor(&self) -> Minor {
        Minor {
            api: self.api.clone(),
            notifier: self.notifier.clone(),
            journal: self.journal.clone(),
        }
    }
}

/// What is done now and then, for all accounts.
struct Minor {
    api: Live<Api>,
    notifier: Arc<Notifier>,
    journal: Journal,
}

impl Minor {
    /// Works until the disk fails; `name` is where the API is.
    async fn run(&self, name: &str) -> Lost {
        let discord = self.api.now().discord.clone();
        tokio::select! {
            lost = self.tidy() => lost,
            never = login_reminder::run(&self.api) => match never {},
            () = discord.run() => Lost,
            never = Api::report(&self.api, &self.notifier, name) => match never {},
        }
    }

    /// Moves old orders to the archive.
    async fn tidy(&self) -> Lost {
        loop {
            let desks = self.api.now().desks.clone();
            let before = now_ms().saturating_sub(KEPT.as_millis() as u64);
            let old = desks.iter().map(|desk| desk.book().ended_before(before));
            let old: Vec<_> = old.collect();
            let (count, all) = (old.iter().map(BTreeSet::len).sum::<usize>(), desks.iter());
            let all: usize = all.map(|desk| desk.book().orders().count()).sum();
            // Each time the whole journal is written anew.
            if count >= TIDY.1.max(all / 4) {
                let orders = old.iter().flatten().cloned().collect();
                match self.journal.archive(orders).await {
                    Err(lost) => return lost,
                    Ok(false) => {}
                    Ok(true) => {
                        for (desk, old) in desks.iter().zip(&old) {
                            desk.book().forget(old);
                        }
                    }
                }
            }
            tokio::time::sleep(TIDY.0).await;
        }
    }
}

/// The way to an account, with the login of its user if there has to be one.
pub(crate) fn broker(
    client: &Client,
    name: &str,
    account: &Account,
    folder: &Path,
    key: Option<&Secret>,
) -> (Box<dyn Broker>, Option<OAuthAccount>) {
    let program = Credentials {
        key: account.key.expose().to_owned(),
        secret: account.secret.expose().to_owned(),
    };
    let url = account.url.as_deref();
    // What was confirmed before there was a choice counts as chosen.
    let number = account.number.clone();
    let number = number.or_else(|| logins::confirmed(folder, name));
    let (client, rate) = (client.clone(), account.rate);
    match account.broker {
        Name::Alpaca => {
            let url = url.unwrap_or(match account.environment {
                Environment::Paper => "https://paper-api.alpaca.markets",
                Environment::Live => "https://api.alpaca.markets",
            });
            (Box::new(Alpaca::new(client, url, program, rate)), None)
        }
        Name::Ibkr => {
            let (key_id, user, ip) = account.proof.clone();
            let program = (!program.key.is_empty()).then_some(Program {
                id: program.key,
                key: program.secret,
                key_id,
                user,
                ip,
            });
            let url = url.unwrap_or(match program {
                Some(_) => "https://api.ibkr.com/v1/api",
                None => "http://localhost:5000/v1/api",
            });
            let mut ibkr = Ibkr::new(client, url, program, rate);
            (ibkr.chosen, ibkr.limits) = (number, account.limits.clone());
            (Box::new(ibkr), None)
        }
        Name::Schwab => {
            let url = url.unwrap_or("https://api.schwabapi.com");
            let login = Arc::new(Login::open(folder, name, key));
            let mut schwab = Schwab::new(client, url, program.clone(), login.clone(), rate);
            schwab.chosen.clone_from(&account.number);
            let oauth_account = OAuthAccount {
                login,
                program,
                url: url.trim_end_matches('/').to_owned(),
                redirect: account.redirect.clone(),
                number: account.number.clone(),
            };
            (Box::new(schwab), Some(oauth_account))
        }
    }
}
