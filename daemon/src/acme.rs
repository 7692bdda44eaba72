//! A certificate from a CA, asked for by ACME (RFC 8555) and proved by TLS-ALPN-01 (RFC 8737): on the
//! public port itself, in the handshake, so that no other port is needed.
//!
//! What fails here never keeps a node from starting, nor from showing the certificate that it has. An
//! order that the CA takes is followed to its end, over failures that pass and over restarts: another one
//! would count against the CA's limits, and begin the wait anew.
//!
//! | module | what it is |
//! |---|---|
//! | `plan` | PURE: when to ask the CA, when to ask again, and what comes next for an order |
//! | `kept` | the account, the order and the certificate in the data folder |
//! | `certificate` | a chain and its key |
//! | `answers` | what a handshake is answered with |
//! | `account` | the account with the CA |
//! | `order` | one order, from its making to the certificate |
//! | `renewal` | when the CA wants a certificate renewed |
//! | `https` | the way to the CA |
//! | `failure` | what can go wrong |
//! | `figures` | what operators see |

mod account;
mod acme_error;
mod cert_resolver;
mod certificate;
mod https;
mod metrics;
mod order;
mod renewal;
mod schedule;
mod store;

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use rustls::sign::CertifiedKey;
use tokio::sync::Notify;

use crate::{
    backup,
    clock::now_ms,
    config, random,
    tls::{self, ServerCert, Validity},
};
use acme_error::AcmeError;
use cert_resolver::{CertResolver, Challenges};
use certificate::Certificate;
use metrics::Metrics;
use schedule::{RetryState, ari::AriState};
use store::AcmeStore;

pub(crate) use cert_resolver::ACME_TLS_ALPN;
pub(crate) use metrics::{AcmeStatus, PendingOrder};

/// The longest sleep until the time of day is looked at again: it may be set, and machines rest.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// How long a disk may take.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks for certificates. A cheap handle.
#[derive(Clone)]
pub(crate) struct Acme(Arc<Inner>);

struct Inner {
    settings: config::Acme,
    store: AcmeStore,
    challenges: Challenges,
    metrics: Metrics,
    /// What was kept over a restart.
    initial_state: RenewalState,
    /// An operator wants another attempt now.
    wakeup: Notify,
    /// Whether the certificate is to be renewed though it need not be.
    force_renewal: AtomicBool,
}

/// What the next step goes by.
#[derive(Clone, Debug, Default)]
struct RenewalState {
    /// The certificate, if it is the one that is wanted.
    certificate: Option<Validity>,
    retry: RetryState,
    /// When the CA wants the certificate renewed.
    ari: AriState,
    /// The order that is under way.
    order: Option<store::StoredOrder>,
}

impl RenewalState {
    /// When the CA is asked next for a certificate, or for what became of the order.
    fn next_attempt_at(&self, now: i64) -> i64 {
        match &self.order {
            // A clock that was put back must not make it wait for years.
            Some(order) => order.next_poll_at.min(now + schedule::MAX_BACKOFF_SECS),
            None => schedule::next_attempt_at(self.certificate, &self.ari, self.retry, now),
        }
    }

    /// When the CA is asked next whether it wants the certificate renewed, if it is.
    fn next_ari_poll_at(&self, now: i64) -> Option<i64> {
        let is_valid = self.certificate.is_some_and(|it| now <= it.not_after);
        (is_valid && self.order.is_none()).then_some(self.ari.next_poll_at)
    }
}

impl Acme {
    /// Reads what an earlier run has kept in the data folder, and gives what clients are shown until
    /// there is something newer: the kept certificate, or none at all, which refuses them. `None` if
    /// no certificate is to be asked for.
    pub(crate) fn open(
        settings: &config::Acme,
        data_dir: &Path,
    ) -> Result<Option<(Self, ServerCert)>, rustls::Error> {
        if settings.domains.is_empty() {
            return Ok(None);
        }
        let store = AcmeStore::new(data_dir.join(backup::ACME_DIR));
        let stored = store.load_certificate().unwrap_or_else(|error| {
            tracing::error!(%error, "the certificate of an earlier run cannot be used");
            None
        });
        let matches_settings = |stored: &&Certificate| {
            stored.directory == settings.directory.expose() && stored.covers_all(&settings.domains)
        };
        let mut order = store.order(settings.directory.expose(), &settings.domains);
        if let Some(order) = &mut order
            && order.key.is_none()
        {
            // The CA may be looking for the proof, which nobody shows until the order is looked at.
            order.next_poll_at = 0;
        }
        let initial_state = RenewalState {
            certificate: stored
                .as_ref()
                .filter(matches_settings)
                .map(|stored| stored.lifetime),
            retry: store.retry_state(settings.directory.expose(), &settings.domains),
            ari: AriState::default(),
            order,
        };
        let acme = Self(Arc::new(Inner {
            settings: settings.clone(),
            store,
            challenges: Challenges::default(),
            metrics: Metrics::new(initial_state.retry, initial_state.order.as_ref()),
            initial_state,
            wakeup: Notify::new(),
            force_renewal: AtomicBool::new(false),
        }));
        let served = acme.server_cert(stored.map(|stored| (stored.pair, stored.lifetime)))?;
        Ok(Some((acme, served)))
    }

    /// How it stands, for operators.
    pub(crate) fn status(&self) -> AcmeStatus {
        self.0.metrics.status()
    }

    /// Which certificates it asks for, and whom.
    pub(crate) fn settings(&self) -> &config::Acme {
        &self.0.settings
    }

    /// Has an attempt that waits after a failure made now.
    pub(crate) fn retry_now(&self) {
        self.0.wakeup.notify_one();
    }

    /// Has the certificate renewed now, however new it is.
    pub(crate) fn renew(&self) {
        self.0.force_renewal.store(true, Relaxed);
        self.0.wakeup.notify_one();
    }

    /// Asks for certificates whenever one is due, until it is dropped.
    pub(crate) async fn run(self, certificates: Arc<tls::Certificate>) {
        let mut state = self.0.initial_state.clone();
        loop {
            let (due, ari_poll_at) = (state.next_attempt_at(now()), state.next_ari_poll_at(now()));
            self.0.metrics.next_attempt_at(due);
            if ari_poll_at.is_some_and(|ari_poll_at| ari_poll_at <= now()) {
                // First: it may want the certificate renewed later than one would think.
                self.poll_renewal_info(&mut state).await;
                continue;
            }
            if now() < due {
                let until = ari_poll_at.map_or(due, |ari_poll_at| ari_poll_at.min(due));
                if !self.wait_for_manual_renewal(&state, until).await {
                    continue;
                }
            }
            if let Err(error) = self.attempt(&mut state, &certificates).await {
                self.schedule_retry(&mut state, &error).await;
            }
            self.persist_retry_state_or_warn(state.retry).await;
        }
    }

    /// Sleeps until then at most. Whether an operator wants an attempt now, and it may be of use.
    async fn wait_for_manual_renewal(&self, state: &RenewalState, until: i64) -> bool {
        let wait = Duration::from_secs((until - now()).try_into().unwrap_or_default());
        // Both are cancel-safe.
        let was_woken = tokio::select! {
            () = tokio::time::sleep(MAX_SLEEP.min(wait)) => false,
            () = self.0.wakeup.notified() => true,
        };
        let is_waiting =
            state.certificate.is_none() || state.retry.failures > 0 || state.order.is_some();
        self.0.force_renewal.swap(false, Relaxed) || (was_woken && is_waiting)
    }

    /// Asks the CA when it wants the certificate renewed. Most say so, and none has to.
    async fn poll_renewal_info(&self, state: &mut RenewalState) {
        let before = std::mem::take(&mut state.ari);
        let (window, now) = (before.window, now());
        let suggested = renewal::fetch_renewal_info(&self.0.settings, &self.0.store).await;
        state.ari = match suggested {
            Ok(Some((latest, draw))) => before.updated(latest, draw, now),
            Ok(None) => AriState::default().after_failure(false, 0, now),
            Err(error) => {
                tracing::debug!(%error, "the CA does not say when to renew");
                before.after_failure(error.is_transient(), error.retry_after_secs(), now)
            }
        };
        let AriState {
            window: latest,
            explanation_url,
            ..
        } = &state.ari;
        self.0
            .metrics
            .set_explanation_url(explanation_url.as_deref());
        if *latest != window {
            let next = state.next_attempt_at(now);
            let summary = match next <= now {
                true => "wants the certificate renewed now",
                false => "has said when to renew the certificate",
            };
            tracing::info!(next, explanation = explanation_url, "the CA {summary}");
        }
    }

    /// Goes on with the order that is under way, or makes one. Shows what is issued; an order whose
    /// certificate is not there yet is looked at again later.
    async fn attempt(
        &self,
        state: &mut RenewalState,
        certificates: &tls::Certificate,
    ) -> Result<(), AcmeError> {
        let Inner {
            settings,
            store,
            challenges,
            metrics,
            ..
        } = &*self.0;
        if state
            .order
            .as_ref()
            .is_some_and(|it| it.expires_at <= now())
        {
            tracing::warn!("the CA has issued nothing in an order's whole time; another is made");
            self.discard_order(state).await;
        }
        let order = match &mut state.order {
            Some(order) => order,
            none => {
                // Before the attempt: one that ends with the process counts as failed.
                let assumed_failure = state.retry.failed(now(), random::bytes(), 0);
                self.persist_retry_state(assumed_failure)
                    .await
                    .map_err(AcmeError::PersistRetryState)?;
                let (domains, directory) = (&settings.domains, &settings.directory);
                tracing::info!(?domains, %directory, "asking the CA");
                let order = none.insert(order::create(settings, store).await?);
                // From here on a restart goes on with the order.
                self.persist_retry_state_or_warn(state.retry).await;
                order
            }
        };
        let issued = order::poll(settings, store, challenges, metrics, order).await?;
        let Some(Certificate { pair, lifetime, .. }) = issued else {
            metrics.clear_last_error();
            return Ok(());
        };
        certificates.install(self.server_cert(Some((pair, lifetime)))?);
        let (expires, renewal) = (lifetime.not_after, schedule::default_renewal_at(lifetime));
        tracing::info!(
            domains = ?settings.domains, expires, renewal,
            "the CA has issued a certificate, which is shown"
        );
        challenges.clear();
        metrics.record_issued();
        *state = RenewalState {
            certificate: Some(lifetime),
            retry: state.retry.issued(lifetime, now()),
            ..RenewalState::default()
        };
        Ok(())
    }

    /// Plans another attempt, with the same order if that can still come to something.
    async fn schedule_retry(&self, state: &mut RenewalState, error: &AcmeError) {
        state.retry = state
            .retry
            .failed(now(), random::bytes(), error.retry_after_secs());
        let RetryState {
            failures,
            next_attempt_at,
            ..
        } = state.retry;
        if error.invalidates_order() {
            self.discard_order(state).await;
        } else if let Some(order) = &mut state.order {
            order.next_poll_at = next_attempt_at;
            if let Err(error) = order::persist(&self.0.store, order).await {
                tracing::warn!(%error, "the order cannot be kept");
            }
        }
        let seconds = next_attempt_at - now();
        tracing::error!(
            %error, failures,
            "no certificate from the CA; asked again in {seconds} s, or at a reload"
        );
        self.0.metrics.record_failure(failures, error.to_string());
    }

    async fn discard_order(&self, state: &mut RenewalState) {
        state.order = None;
        self.0.challenges.clear();
        self.0.metrics.clear_pending_order();
        let store = self.0.store.clone();
        if let Err(error) = run_blocking_io(move || store.delete_order()).await {
            tracing::warn!(%error, "an order that has ended stays in the data folder");
        }
    }

    fn server_cert(
        &self,
        certificate: Option<(Arc<CertifiedKey>, Validity)>,
    ) -> Result<ServerCert, rustls::Error> {
        let (pair, lifetime) = certificate.unzip();
        let resolver = CertResolver::new(pair, self.0.challenges.clone());
        ServerCert::with_resolver(Arc::new(resolver), ACME_TLS_ALPN, lifetime)
    }

    /// Keeps what the next run needs, so that restarts do not hammer the CA.
    async fn persist_retry_state(&self, retry: RetryState) -> io::Result<()> {
        let acme = self.clone();
        run_blocking_io(move || {
            let settings = &acme.0.settings;
            let store = &acme.0.store;
            store.save_retry_state(settings.directory.expose(), &settings.domains, retry)
        })
        .await
    }

    /// The same, where nothing depends on it.
    async fn persist_retry_state_or_warn(&self, retry: RetryState) {
        if let Err(error) = self.persist_retry_state(retry).await {
            tracing::warn!(%error, "what came of an attempt cannot be kept");
        }
    }
}

/// What is there of a certificate from a CA, for who looks from outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredStatus {
    /// When the kept certificate is valid.
    pub(crate) lifetime: Option<Validity>,
    /// Attempts that have failed in a row.
    pub(crate) failures: u32,
    /// What the CA has yet to do, if an order is under way.
    pub(crate) pending_order: Option<PendingOrder>,
    /// Why it cannot be used, if it cannot.
    pub(crate) certificate_error: Option<String>,
}

/// Looks at what is kept in a data folder. Waits for the disk.
pub(crate) fn stored_status(settings: &config::Acme, data_dir: &Path) -> StoredStatus {
    let store = AcmeStore::new(data_dir.join(backup::ACME_DIR));
    let (lifetime, certificate_error) = match store.load_certificate() {
        Ok(stored_status) => (
            stored_status.map(|stored_status| stored_status.lifetime),
            None,
        ),
        Err(error) => (None, Some(error.to_string())),
    };
    let order = store.order(settings.directory.expose(), &settings.domains);
    StoredStatus {
        lifetime,
        failures: store
            .retry_state(settings.directory.expose(), &settings.domains)
            .failures,
        pending_order: order.map(|order| order.to_pending()),
        certificate_error,
    }
}

/// Does what waits for a disk elsewhere, under a deadline.
async fn run_blocking_io<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    let result = tokio::time::timeout(DISK_TIMEOUT, tokio::task::spawn_blocking(work)).await;
    match result {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(io::Error::other("the node is leaving").into()),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

/// The time of day, Unix seconds.
fn now() -> i64 {
    (now_ms() / 1000) as i64
}
