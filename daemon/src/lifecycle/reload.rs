//! Configuration reload on SIGHUP or `tidings reload`.
//!
//! The new configuration is fully loaded and validated before any of it is applied, so a failed
//! reload changes nothing. A successful one returns once every subscriber meets the new channels.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use sd_notify::NotifyState;
use tidings_common::{
    clock::now_ms,
    reloadable::Reloadable,
    tls::{self, TlsError},
};
use tidings_config as config;
use tidings_config::{Channel, Config, ConfigError, ReloadPlan, Secret};
use tidings_dataplane::limits::RateLimiter;
use tokio::{signal::unix::Signal, sync::mpsc, time::MissedTickBehavior};

use super::{
    certificate::{CERT_POLL_INTERVAL, CertificateWatcher},
    notify_systemd,
};
use crate::{
    auth::{
        accounts::{AccountError, Accounts},
        cookie::CookieKeyring,
    },
    channels::summary::summarize_channels,
    gateway,
    http::{
        private::reload::{ReloadReport, ReloadRequest},
        public_state::AccessPolicy,
    },
    node::Node,
};

/// Timeout for reading the files and querying the store.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of reload requests that wait behind the current one. Further ones are rejected.
pub(super) const MAX_QUEUED_RELOADS: usize = 8;

/// Error from a reload. The running configuration is unchanged.
#[derive(Debug, thiserror::Error)]
enum ReloadError {
    /// The configuration is invalid.
    #[error(transparent)]
    InvalidConfig(#[from] ConfigError),
    /// The certificate cannot be loaded.
    #[error(transparent)]
    LoadCertificate(#[from] TlsError),
    /// The generated cookie secrets cannot be loaded.
    #[error("cannot load the cookie secrets: {0}")]
    LoadCookieSecrets(#[from] AccountError),
    /// A new channel would change the guarantees of a room that has members.
    #[error(
        "channels.{channel}.rooms: the room {room:?} already has members and cannot become a \
         {room_class} room at runtime; restart the node to add the channel"
    )]
    RoomInUse {
        channel: String,
        room: String,
        room_class: &'static str,
    },
    /// The disk or the store did not respond in time.
    #[error("reading the settings timed out after {RELOAD_TIMEOUT:?}")]
    Timeout,
}

/// Performs reloads. Holds every component that a reload updates.
pub(super) struct ConfigReloader {
    /// The running configuration.
    pub(super) running_config: Config,
    /// Configuration file given on the command line, if any.
    pub(super) config_file: Option<PathBuf>,
    pub(super) node: Arc<Node>,
    pub(super) rate_limits: RateLimiter,
    pub(super) accounts: Accounts,
    pub(super) channels: Reloadable<BTreeMap<String, Channel>>,
    pub(super) access_policy: Reloadable<AccessPolicy>,
    /// Polls the certificate files between reloads.
    pub(super) certificate_watcher: CertificateWatcher,
}

/// A validated reload, which can be committed without failing.
struct PreparedReload {
    plan: ReloadPlan,
    server_cert: Option<tls::ServerCert>,
    cookie_keyring: CookieKeyring,
}

impl ConfigReloader {
    /// Reloads on each SIGHUP or request, and polls the certificate files, until the future is
    /// dropped.
    pub(super) async fn run(
        mut self,
        mut hangup: Signal,
        mut requests: mpsc::Receiver<ReloadRequest>,
    ) {
        let mut cert_poll = tokio::time::interval(CERT_POLL_INTERVAL);
        cert_poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // All branches are cancel-safe.
            let reply = tokio::select! {
                signal = hangup.recv() => match signal {
                    Some(()) => None,
                    None => return,
                },
                _ = cert_poll.tick() => {
                    self.certificate_watcher.reload_if_changed(self.running_config.tls.as_ref(), &self.node).await;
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

    /// Reloads and reports the result to systemd and the log.
    async fn reload_and_report(&mut self) -> Result<ReloadReport, String> {
        // With `Type=notify-reload`, systemd uses this timestamp to match the notification to its
        // signal.
        let began = NotifyState::monotonic_usec_now();
        match began {
            Ok(began) => notify_systemd(&[NotifyState::Reloading, began]),
            Err(_) => notify_systemd(&[NotifyState::Reloading]),
        }
        let outcome = self.reload().await;
        match &outcome {
            Ok(ReloadReport {
                applied_settings,
                settings_needing_restart,
                ended_membership_count,
                ..
            }) => {
                tracing::info!(
                    applied = ?applied_settings,
                    ended_memberships = *ended_membership_count,
                    "reloaded"
                );
                if !settings_needing_restart.is_empty() {
                    tracing::warn!(
                        restart = ?settings_needing_restart,
                        "these settings have changed and need a restart"
                    );
                }
                notify_systemd(&[NotifyState::Ready, NotifyState::Status("reloaded")]);
            }
            Err(error) => {
                tracing::error!(%error, "reload failed; nothing has changed");
                let status = "reload failed; see the log";
                notify_systemd(&[NotifyState::Ready, NotifyState::Status(status)]);
            }
        }
        outcome.map_err(|error| error.to_string())
    }

    async fn reload(&mut self) -> Result<ReloadReport, ReloadError> {
        let prepared = tokio::time::timeout(RELOAD_TIMEOUT, self.prepare_reload());
        let prepared = prepared.await.map_err(|_| ReloadError::Timeout)??;
        let have_channels_changed = prepared.plan.config.channels != self.running_config.channels;
        let mut report = self.commit_reload(prepared);
        if have_channels_changed {
            report.ended_membership_count = Some(self.node.hub.apply_settings().await);
        }
        let (recovery, handler) = (&self.node.recovery_service, &*self.node.client_handler);
        recovery.event_log().refresh_room_limits();
        if let Err(error) = recovery.record_room_classes(handler, now_ms()).await {
            tracing::warn!(%error, "failed to store which rooms are recoverable");
        }
        Ok(report)
    }

    async fn prepare_reload(&self) -> Result<PreparedReload, ReloadError> {
        let (file, running) = (self.config_file.clone(), self.running_config.clone());
        // Use a blocking thread, since the disk may hang.
        let read = tokio::task::spawn_blocking(move || {
            let requested = Config::load(file.as_deref(), config::process_env_vars())?;
            let change = ReloadPlan::between(&running, &requested)?;
            let tls = tls::load_server_cert(change.config.tls.as_ref())?;
            Ok::<_, ReloadError>((change, tls))
        });
        // The task is cancelled only when the runtime shuts down.
        let (plan, server_cert) = read.await.map_err(|_| ReloadError::Timeout)??;
        self.ensure_new_channel_rooms_unused(&plan).await?;
        let cookie_keyring = self
            .accounts
            .build_cookie_keyring(&plan.config.auth.secrets)
            .await?;
        Ok(PreparedReload {
            plan,
            server_cert,
            cookie_keyring,
        })
    }

    async fn ensure_new_channel_rooms_unused(
        &self,
        change: &ReloadPlan,
    ) -> Result<(), ReloadError> {
        for (name, channel) in change.added_stateful_channels(&self.running_config) {
            let rooms = self.node.hub.room_member_counts(&channel.namespace).await;
            let matches_channel = |room: &&std::sync::Arc<str>| {
                channel.rooms.iter().any(|template| template.matches(room))
            };
            if let Some(room) = rooms.keys().find(matches_channel) {
                return Err(ReloadError::RoomInUse {
                    channel: name.to_owned(),
                    room: room.to_string(),
                    room_class: channel.class.name(),
                });
            }
        }
        Ok(())
    }

    fn commit_reload(&mut self, prepared: PreparedReload) -> ReloadReport {
        let PreparedReload {
            plan,
            server_cert,
            cookie_keyring,
        } = prepared;
        let ReloadPlan {
            config,
            applied_settings,
            settings_needing_restart,
        } = plan;
        if let Some(tls) = server_cert {
            self.node.certificate.install(tls);
            self.certificate_watcher = CertificateWatcher::default();
        }
        if let Some(acme) = &self.node.acme_client {
            acme.retry_now();
        }
        self.accounts.cookie_keyring().replace(cookie_keyring);
        let api_key = config.auth.api_key.as_ref().map(Secret::expose);
        self.accounts.api_keys().replace_configured_key(api_key);
        self.access_policy
            .replace(gateway::access_policy(&config, self.node.shards.len()));
        self.rate_limits
            .replace_rules(gateway::rate_limit_rules(&config));
        self.channels.replace(config.channels.clone());
        if let Some(cluster) = self.node.relay().cluster() {
            cluster.set_settings_summary(summarize_channels(&config.channels));
        }
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        self.running_config = config;
        self.node
            .settings_needing_restart
            .lock()
            .clone_from(&settings_needing_restart);
        ReloadReport {
            applied_settings,
            settings_needing_restart,
            ended_membership_count: None,
            access_warnings: self.running_config.access_warnings(),
        }
    }
}
