//! SIGHUP and `tidings reload`: what can change while the node runs is read anew, checked as a
//! whole, and taken over as a whole. What is wrong changes nothing.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use sd_notify::NotifyState;
use tokio::{signal::unix::Signal, sync::mpsc, time::MissedTickBehavior};

use super::{
    certificate::{CERT_POLL_INTERVAL, CertificateWatcher},
    notify_systemd,
};
use crate::{
    app::{
        accounts::{AccountError, Accounts},
        cookie::Keyring,
    },
    config::{self, Channel, Config, ConfigError, ReloadPlan, Secret},
    gateway,
    http::{
        private::reload::{ReloadReport, ReloadRequest},
        public_state::AccessPolicy,
    },
    limits::Limits,
    node::Node,
    reloadable::Reloadable,
    tls::{self, TlsError},
};

/// How long reading the files and asking the store may take.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// Reloads that wait for the one under way; more are refused.
pub(super) const MAX_QUEUED_RELOADS: usize = 8;

/// Why a reload was refused. The node goes on as it was.
#[derive(Debug, thiserror::Error)]
enum ReloadError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node's own secret cannot be read.
    #[error("the secret of cookies cannot be read: {0}")]
    Accounts(#[from] AccountError),
    /// A room that has members would come to promise something else.
    #[error(
        "channels.{channel}.rooms: the room {room:?} has members already and is no {class} room; \
         add the channel by a restart"
    )]
    RoomInUse {
        channel: String,
        room: String,
        class: &'static str,
    },
    /// A disk or the store does not answer.
    #[error("reading the settings took longer than {RELOAD_TIMEOUT:?}")]
    Timeout,
}

/// All that a reload changes.
pub(super) struct Reloader {
    /// What the node goes by.
    pub(super) config: Config,
    /// The configuration file, if one was named on the command line.
    pub(super) file: Option<PathBuf>,
    pub(super) node: Arc<Node>,
    pub(super) limits: Limits,
    pub(super) accounts: Accounts,
    pub(super) channels: Reloadable<BTreeMap<String, Channel>>,
    pub(super) access: Reloadable<AccessPolicy>,
    /// The files whose certificate is shown.
    pub(super) certificate_watcher: CertificateWatcher,
}

/// What a reload will put in place: nothing of it can fail any more.
struct PreparedReload {
    plan: ReloadPlan,
    tls: Option<tls::ServerCert>,
    keyring: Keyring,
}

impl Reloader {
    /// Reloads at each signal and each time that somebody asks, until it is dropped.
    pub(super) async fn run(
        mut self,
        mut hangup: Signal,
        mut requests: mpsc::Receiver<ReloadRequest>,
    ) {
        let mut cert_poll = tokio::time::interval(CERT_POLL_INTERVAL);
        cert_poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // All are cancel-safe.
            let reply = tokio::select! {
                signal = hangup.recv() => match signal {
                    Some(()) => None,
                    None => return,
                },
                _ = cert_poll.tick() => {
                    self.certificate_watcher.poll(self.config.tls.as_ref(), &self.node).await;
                    continue;
                }
                requests = requests.recv() => match requests {
                    Some(reply) => Some(reply),
                    None => return,
                },
            };
            let outcome = self.reload_and_report().await;
            if let Some(reply) = reply {
                let _ = reply.send(outcome);
            }
        }
    }

    /// Reloads, and tells systemd and the log.
    async fn reload_and_report(&mut self) -> Result<ReloadReport, String> {
        // With Type=notify-reload systemd pairs signal and answer by this time.
        let began = NotifyState::monotonic_usec_now();
        match began {
            Ok(began) => notify_systemd(&[NotifyState::Reloading, began]),
            Err(_) => notify_systemd(&[NotifyState::Reloading]),
        }
        let outcome = self.reload().await;
        match &outcome {
            Ok(ReloadReport { applied, restart }) => {
                tracing::info!(?applied, "reloaded");
                if !restart.is_empty() {
                    tracing::warn!(?restart, "these settings have changed and need a restart");
                }
                notify_systemd(&[NotifyState::Ready, NotifyState::Status("reloaded")]);
            }
            Err(error) => {
                tracing::error!(%error, "not reloaded; nothing has changed");
                let status = "a reload was refused; see the log";
                notify_systemd(&[NotifyState::Ready, NotifyState::Status(status)]);
            }
        }
        outcome.map_err(|error| error.to_string())
    }

    async fn reload(&mut self) -> Result<ReloadReport, ReloadError> {
        let prepared = tokio::time::timeout(RELOAD_TIMEOUT, self.prepare());
        let prepared = prepared.await.map_err(|_| ReloadError::Timeout)??;
        Ok(self.commit(prepared))
    }

    async fn prepare(&self) -> Result<PreparedReload, ReloadError> {
        let (file, running) = (self.file.clone(), self.config.clone());
        // Files may be on a disk that hangs.
        let read = tokio::task::spawn_blocking(move || {
            let requested = Config::load(file.as_deref(), config::environment())?;
            let change = ReloadPlan::between(&running, &requested)?;
            let tls = tls::acceptor(change.config.tls.as_ref())?;
            Ok::<_, ReloadError>((change, tls))
        });
        // It ends early only with the runtime, which nobody waits for then.
        let (plan, tls) = read.await.map_err(|_| ReloadError::Timeout)??;
        self.check_rooms_unused(&plan).await?;
        let keyring = self
            .accounts
            .build_keyring(&plan.config.auth.secrets)
            .await?;
        Ok(PreparedReload { plan, tls, keyring })
    }

    async fn check_rooms_unused(&self, change: &ReloadPlan) -> Result<(), ReloadError> {
        for (name, channel) in change.new_channels_requiring_empty_rooms(&self.config) {
            let rooms = self.node.hub.rooms(&channel.namespace).await;
            let matches_channel = |room: &&std::sync::Arc<str>| {
                channel.rooms.iter().any(|template| template.matches(room))
            };
            if let Some(room) = rooms.keys().find(matches_channel) {
                return Err(ReloadError::RoomInUse {
                    channel: name.to_owned(),
                    room: room.to_string(),
                    class: channel.class.name(),
                });
            }
        }
        Ok(())
    }

    fn commit(&mut self, prepared: PreparedReload) -> ReloadReport {
        let PreparedReload { plan, tls, keyring } = prepared;
        let ReloadPlan {
            config,
            applied,
            needs_restart,
        } = plan;
        if let Some(tls) = tls {
            self.node.certificate.install(tls);
            self.certificate_watcher = CertificateWatcher::default();
        }
        if let Some(acme) = &self.node.acme {
            acme.retry_now();
        }
        self.accounts.keyring().replace(keyring);
        let api_key = config.auth.api_key.as_ref().map(Secret::expose);
        self.accounts.keys().replace_configured(api_key);
        self.access.replace(gateway::access_policy(&config));
        self.limits.replace_rules(gateway::limit_rules(&config));
        self.channels.replace(config.channels.clone());
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        self.config = config;
        ReloadReport {
            applied,
            restart: needs_restart,
        }
    }
}
