//! The `serve` command: opens the journal and runs the account workers, notifications and the API.

use std::{collections::BTreeSet, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use tidings_common::reloadable::Reloadable;
use tidings_trading_common::{http, timestamp::now_ms};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use self::supervisor::AccountSupervisor;
use crate::{
    api::{AccountChangeRequest, Api},
    journal::{Journal, JournalOpenError, JournalWriteError},
    login_reminder,
    notifier::Notifier,
    settings::{Settings, SettingsError},
};

mod accounts;
mod connect;
mod reload;
mod supervisor;

pub(crate) use connect::build_broker;

/// Capacity of the queue of account changes. Further requests wait for space.
const MAX_QUEUED_ACCOUNT_COMMANDS: usize = 64;
/// Capacity of the queue of reloads. Further requests are rejected.
const MAX_QUEUED_RELOADS: usize = 8;
/// Time for which a finished order stays in the journal and in memory.
const FINISHED_ORDER_RETENTION: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Interval between checks for journal compaction.
const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Minimum number of old orders that triggers a compaction.
const MIN_ORDERS_TO_COMPACT: usize = 1_000;

/// Error that prevents the trader from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    /// The settings are invalid.
    #[error(transparent)]
    InvalidSettings(#[from] SettingsError),
    /// The data directory is read-only or unreadable.
    #[error("data_dir cannot be used: {0}")]
    UnusableDataDir(io::Error),
    /// The journal cannot be read.
    #[error(transparent)]
    JournalOpenFailed(#[from] JournalOpenError),
    /// An account's files cannot be read.
    #[error("failed to open account {0}: {1}")]
    OpenAccountFailed(String, io::Error),
    /// The API address cannot be bound.
    #[error("cannot listen on {0}: {1}")]
    BindFailed(SocketAddr, io::Error),
    /// The SIGHUP handler cannot be installed, so a reload would kill the process.
    #[error("failed to install the SIGHUP handler: {0}")]
    SignalHandlerFailed(io::Error),
    /// A journal write failed.
    #[error(
        "orders cannot be written to the disk; unsent orders will be handled after the next start"
    )]
    JournalWriteFailed,
}

/// Runs the trader until a fatal error. Calls `announce` with the API's address once it is ready.
pub(crate) async fn serve(
    path: &Path,
    announce: impl FnOnce(SocketAddr),
) -> Result<(), ServeError> {
    let settings = Settings::load(path)?;
    // Each account holds several connections.
    if let Err(error) = tidings_util::os::raise_open_file_limit() {
        tracing::warn!("failed to raise the limit on open files: {error}");
    }
    tidings_common::service::data_dir::check_usable(&settings.data_dir)
        .map_err(ServeError::UnusableDataDir)?;
    let (journal, records) = Journal::open(&settings.data_dir)?;
    let listen = settings.listen_address;
    let listener = TcpListener::bind(listen).await;
    let listener = listener.map_err(|error| ServeError::BindFailed(listen, error))?;
    let listen = listener.local_addr().unwrap_or(listen);
    // Until this handler is installed, SIGHUP terminates the process.
    let mut hangup = signal(SignalKind::hangup()).map_err(ServeError::SignalHandlerFailed)?;
    let (reload, mut reloads) = mpsc::channel(MAX_QUEUED_RELOADS);
    let (commands, mut account_commands) = mpsc::channel(MAX_QUEUED_ACCOUNT_COMMANDS);
    let mut supervisor =
        AccountSupervisor::open(path, settings, (journal.clone(), records), reload, commands)?;
    announce(listen);
    let api = supervisor.api.clone();
    let accept = http::accept_loop(&listener, move |request| {
        Api::serve_request(api.clone(), request)
    });
    let background = BackgroundTasks {
        api: supervisor.api.clone(),
        notifier: supervisor.notifier.clone(),
        journal: journal.clone(),
    };
    let manage = async {
        loop {
            // All branches are cancel-safe. A requester may have dropped its reply channel.
            tokio::select! {
                Some(ended) = supervisor.account_tasks.join_next() => match ended {
                    Ok(Ok(())) => {}
                    Err(error) if error.is_cancelled() => {}
                    Ok(Err(JournalWriteError)) | Err(_) => return,
                },
                Some(()) = hangup.recv() => drop(supervisor.reload_settings_and_report().await),
                Some(reply) = reloads.recv() => drop(reply.send(supervisor.reload_settings_and_report().await)),
                Some(AccountChangeRequest { account_name, change, reply_sender }) = account_commands.recv() => {
                    drop(reply_sender.send(supervisor.handle_account_command(&account_name, change).await));
                }
            }
        }
    };
    let name = listen.to_string();
    tokio::select! {
        () = manage => {}
        () = journal.wait_for_failure() => {}
        JournalWriteError = background.run(&name) => {}
        never = accept => match never {},
    }
    Err(ServeError::JournalWriteFailed)
}

/// Periodic tasks shared by all accounts.
struct BackgroundTasks {
    api: Reloadable<Api>,
    notifier: Arc<Notifier>,
    journal: Journal,
}

impl BackgroundTasks {
    /// Runs the tasks until a journal write fails. `name` is the API's address.
    async fn run(&self, name: &str) -> JournalWriteError {
        let discord = self.api.load().discord.clone();
        tokio::select! {
            error = self.compact_journal() => error,
            never = login_reminder::run_reminder_loop(&self.api) => match never {},
            () = discord.operator.run_delivery_loop() => JournalWriteError,
            never = Api::report_status_to_gateway(&self.api, &self.notifier, name) => match never {},
        }
    }

    /// Periodically compacts the journal by moving old orders to the archive.
    async fn compact_journal(&self) -> JournalWriteError {
        loop {
            let workers = self.api.load().account_workers.clone();
            let before = now_ms().saturating_sub(FINISHED_ORDER_RETENTION.as_millis() as u64);
            let old = workers.iter().map(|worker| {
                worker
                    .orders
                    .order_book()
                    .order_ids_archivable_before(before)
            });
            let old: Vec<_> = old.collect();
            let (count, all) = (old.iter().map(BTreeSet::len).sum::<usize>(), workers.iter());
            let all: usize = all
                .map(|worker| worker.orders.order_book().orders().count())
                .sum();
            // Compaction rewrites the whole journal, so wait until it is worthwhile.
            if count >= MIN_ORDERS_TO_COMPACT.max(all / 4) {
                let orders = workers.iter().zip(&old).flat_map(|(worker, old)| {
                    old.iter()
                        .map(|id| (worker.account_name.clone(), id.clone()))
                });
                let orders = orders.collect();
                match self.journal.archive_orders(orders).await {
                    Err(error) => return error,
                    Ok(false) => {}
                    Ok(true) => {
                        for (worker, old) in workers.iter().zip(&old) {
                            worker.orders.order_book().remove_archived_orders(old);
                        }
                    }
                }
            }
            // A removed account must not outlive its removal.
            drop(workers);
            tokio::time::sleep(COMPACTION_CHECK_INTERVAL).await;
        }
    }
}
