//! The executor: journal, desks, users that are told, and the API.

use std::{collections::BTreeSet, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidings_base::reloadable::Live;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use self::supervisor::House;
use crate::{
    api::{AccountCommand, Api},
    http,
    journal::{Journal, JournalError, Lost},
    log, login_reminder,
    notifier::Notifier,
    settings::{Settings, SettingsError},
    timestamp::now_ms,
};

mod accounts;
mod connect;
mod reload;
mod supervisor;

pub(crate) use connect::broker;
pub(crate) use reload::ReloadRequest;

/// Changes of accounts that wait for the one under way. Further requests wait for a place.
const ACCOUNT_COMMANDS: usize = 64;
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
    /// The files of an account cannot be read.
    #[error("failed to open account {0}: {1}")]
    Account(String, io::Error),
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
    let (reload, mut reloads) = mpsc::channel(RELOADS);
    let (commands, mut account_commands) = mpsc::channel(ACCOUNT_COMMANDS);
    let mut house = House::open(path, settings, (journal.clone(), records), reload, commands)?;
    announce(listen);
    let api = house.api.clone();
    let accept = http::accept(&listener, move |request| Api::answer(api.clone(), request));
    let minor = Minor {
        api: house.api.clone(),
        notifier: house.notifier.clone(),
        journal: journal.clone(),
    };
    let manage = async {
        loop {
            // All are cancel-safe. Whoever waits for a reply may have left.
            tokio::select! {
                Some(ended) = house.tasks.join_next() => match ended {
                    Ok(Ok(())) => {}
                    Err(error) if error.is_cancelled() => {}
                    Ok(Err(Lost)) | Err(_) => return,
                },
                Some(()) = hangup.recv() => drop(house.reload_and_tell().await),
                Some(reply) = reloads.recv() => drop(reply.send(house.reload_and_tell().await)),
                Some(AccountCommand { name, change, reply }) = account_commands.recv() => {
                    drop(reply.send(house.change_account(&name, change).await));
                }
            }
        }
    };
    let name = listen.to_string();
    tokio::select! {
        () = manage => {}
        () = journal.failed() => {}
        Lost = minor.run(&name) => {}
        never = accept => match never {},
    }
    Err(ServeError::Disk)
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
                let orders = desks
                    .iter()
                    .zip(&old)
                    .flat_map(|(desk, old)| old.iter().map(|id| (desk.name.clone(), id.clone())));
                let orders = orders.collect();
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
