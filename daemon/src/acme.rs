//! Automatic certificates via ACME (RFC 8555) with the TLS-ALPN-01 challenge (RFC 8737).
//!
//! The challenge is answered in the TLS handshake of the public port, so no other port is needed.
//!
//! A failure here never prevents the node from starting or from serving its current certificate.
//! Once the CA accepts an order, it is followed to completion across transient errors and restarts,
//! because a new order would count against the CA's rate limits and restart the wait.
//!
//! | module | contents |
//! |---|---|
//! | `schedule` | PURE: renewal times, retry backoff and order states |
//! | `store` | account, order and certificate in the data directory |
//! | `certificate` | a certificate chain with its key |
//! | `cert_resolver` | selects the certificate for a TLS handshake |
//! | `account` | the ACME account |
//! | `order` | creating, validating and finalizing an order |
//! | `renewal` | fetching the CA's renewal information (ARI) |
//! | `https` | HTTP client for the CA |
//! | `acme_error` | error types |
//! | `metrics` | status for health checks and metrics |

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

use acme_error::AcmeError;
use cert_resolver::{CertResolver, ChallengeCertificates};
use certificate::IssuedCertificate;
use metrics::AcmeMetrics;
use schedule::{RetryState, ari::RenewalInfoState};
use store::AcmeStore;
use tidings_common::{
    clock::now_ms,
    random,
    tls::{self, CertificateNames, ServerCert, ValidityPeriod},
};
use tidings_config as config;
use tokio::sync::Notify;

use crate::backup;

pub(crate) use cert_resolver::ACME_TLS_ALPN;
pub(crate) use metrics::{AcmeStatus, PendingOrder};

/// Maximum sleep before the wall clock is checked again, in case it was set or the machine was
/// suspended.
const MAX_RENEWAL_LOOP_SLEEP: Duration = Duration::from_secs(3600);

/// Timeout for disk operations.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Obtains and renews the node's certificate. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AcmeManager(Arc<AcmeShared>);

struct AcmeShared {
    settings: config::AcmeSettings,
    store: AcmeStore,
    challenge_certificates: ChallengeCertificates,
    metrics: AcmeMetrics,
    /// State restored from the previous run.
    initial_renewal_state: RenewalState,
    /// Signalled when an operator requests an immediate retry or renewal.
    manual_retry_signal: Notify,
    /// Whether to renew even though the certificate is not due.
    force_renewal: AtomicBool,
}

/// State from which the renewal loop decides its next step.
#[derive(Clone, Debug, Default)]
struct RenewalState {
    /// Validity of the current certificate, if it matches the configured CA and domains.
    certificate_validity: Option<ValidityPeriod>,
    retry_state: RetryState,
    /// The CA's suggestion for when to renew.
    renewal_info_state: RenewalInfoState,
    /// The pending order, if any.
    pending_order: Option<store::StoredOrder>,
}

impl RenewalState {
    /// Returns when to place the next order or poll the pending one.
    fn next_attempt_at(&self, now: i64) -> i64 {
        match &self.pending_order {
            // Capped, so that setting the clock back cannot cause a wait of years.
            Some(order) => order.next_poll_at.min(now + schedule::MAX_BACKOFF_SECS),
            None => schedule::next_attempt_at(
                self.certificate_validity,
                &self.renewal_info_state,
                self.retry_state,
                now,
            ),
        }
    }

    /// Logs the remainder of a backoff that began before the node started.
    fn log_restored_backoff(&self, now: i64) {
        let failures = self.retry_state.consecutive_failures;
        let seconds = self.next_attempt_at(now) - now;
        if failures > 0 && seconds > 0 {
            tracing::warn!(
                failures,
                "the last ACME attempt failed; retrying in {seconds} s or at the next reload"
            );
        }
    }

    /// Returns when to poll the CA's renewal information, or `None` without a valid certificate or
    /// during an order.
    fn next_renewal_info_poll_at(&self, now: i64) -> Option<i64> {
        let is_valid = self
            .certificate_validity
            .is_some_and(|it| now <= it.not_after);
        (is_valid && self.pending_order.is_none()).then_some(self.renewal_info_state.next_poll_at)
    }
}

impl AcmeManager {
    /// Restores the previous run's state from the data directory. Returns `None` if ACME is
    /// disabled.
    ///
    /// Also returns the initial TLS configuration, which serves the stored certificate or, if there
    /// is none, rejects clients.
    pub(crate) fn open(
        settings: &config::AcmeSettings,
        data_dir: &Path,
    ) -> Result<Option<(Self, ServerCert)>, rustls::Error> {
        if settings.domains.is_empty() {
            return Ok(None);
        }
        let store = AcmeStore::new(data_dir.join(backup::ACME_DIR));
        let stored = store.load_certificate().unwrap_or_else(|error| {
            tracing::error!(%error, "failed to load the stored certificate");
            None
        });
        let matches_settings = |stored: &&IssuedCertificate| {
            stored.ca_directory_url == settings.directory.expose()
                && stored.covers_all_domains(&settings.domains)
        };
        let mut pending_order = store.load_order(settings.directory.expose(), &settings.domains);
        if let Some(order) = &mut pending_order
            && order.private_key_pem.is_none()
        {
            // Poll at once: the CA may be validating, and challenges are only served after a poll.
            order.next_poll_at = 0;
        }
        let initial_renewal_state = RenewalState {
            certificate_validity: stored
                .as_ref()
                .filter(matches_settings)
                .map(|stored| stored.validity),
            retry_state: store.load_retry_state(settings.directory.expose(), &settings.domains),
            renewal_info_state: RenewalInfoState::default(),
            pending_order,
        };
        let acme = Self(Arc::new(AcmeShared {
            settings: settings.clone(),
            store,
            challenge_certificates: ChallengeCertificates::default(),
            metrics: AcmeMetrics::new(
                initial_renewal_state.retry_state,
                initial_renewal_state.pending_order.as_ref(),
            ),
            initial_renewal_state,
            manual_retry_signal: Notify::new(),
            force_renewal: AtomicBool::new(false),
        }));
        let served = acme.build_server_cert(stored)?;
        Ok(Some((acme, served)))
    }

    /// Returns the current status, for health checks and metrics.
    pub(crate) fn status(&self) -> AcmeStatus {
        self.0.metrics.status()
    }

    /// Returns the ACME settings.
    pub(crate) fn settings(&self) -> &config::AcmeSettings {
        &self.0.settings
    }

    /// Skips the backoff after a failure and retries immediately.
    pub(crate) fn retry_now(&self) {
        self.0.manual_retry_signal.notify_one();
    }

    /// Renews the certificate immediately, regardless of its age.
    pub(crate) fn renew_now(&self) {
        self.0.force_renewal.store(true, Relaxed);
        self.0.manual_retry_signal.notify_one();
    }

    /// Runs the renewal loop until the future is dropped.
    pub(crate) async fn run_renewal_loop(self, certificates: Arc<tls::CertificateHolder>) {
        let mut state = self.0.initial_renewal_state.clone();
        state.log_restored_backoff(now_unix_secs());
        loop {
            let (due, ari_poll_at) = (
                state.next_attempt_at(now_unix_secs()),
                state.next_renewal_info_poll_at(now_unix_secs()),
            );
            self.0.metrics.set_next_attempt_at(due);
            if ari_poll_at.is_some_and(|ari_poll_at| ari_poll_at <= now_unix_secs()) {
                // Poll before renewing: the CA may suggest a later time than the default.
                self.poll_renewal_info(&mut state).await;
                continue;
            }
            if now_unix_secs() < due {
                let until = ari_poll_at.map_or(due, |ari_poll_at| ari_poll_at.min(due));
                if !self.wait_for_manual_renewal(&state, until).await {
                    continue;
                }
            }
            if let Err(error) = self.try_obtain_certificate(&mut state, &certificates).await {
                self.schedule_retry(&mut state, &error).await;
            }
            self.persist_retry_state_or_warn(state.retry_state).await;
        }
    }

    /// Sleeps until an operator intervenes, or until the Unix time `until` at the latest. Returns
    /// `true` if the operator forced a renewal, or requested a retry while there is something to
    /// retry.
    async fn wait_for_manual_renewal(&self, state: &RenewalState, until: i64) -> bool {
        let wait = Duration::from_secs((until - now_unix_secs()).try_into().unwrap_or_default());
        // Both branches are cancel-safe.
        let was_woken = tokio::select! {
            () = tokio::time::sleep(MAX_RENEWAL_LOOP_SLEEP.min(wait)) => false,
            () = self.0.manual_retry_signal.notified() => true,
        };
        let is_waiting = state.certificate_validity.is_none()
            || state.retry_state.consecutive_failures > 0
            || state.pending_order.is_some();
        self.0.force_renewal.swap(false, Relaxed) || (was_woken && is_waiting)
    }

    /// Asks the CA when to renew (ARI). Most CAs support this, but it is optional.
    async fn poll_renewal_info(&self, state: &mut RenewalState) {
        let before = std::mem::take(&mut state.renewal_info_state);
        let (window, now) = (before.renewal_window, now_unix_secs());
        let suggested = renewal::fetch_renewal_info(&self.0.settings, &self.0.store).await;
        state.renewal_info_state = match suggested {
            Ok(Some((latest, draw))) => before.after_successful_poll(latest, draw, now),
            Ok(None) => RenewalInfoState::default().after_failure(false, 0, now),
            Err(error) => {
                tracing::debug!(failure = %error, "failed to fetch renewal information from the CA");
                before.after_failure(error.is_transient(), error.retry_after_secs(), now)
            }
        };
        let RenewalInfoState {
            renewal_window: latest,
            explanation_url,
            ..
        } = &state.renewal_info_state;
        self.0
            .metrics
            .set_renewal_explanation_url(explanation_url.as_deref());
        if *latest != window {
            let next = state.next_attempt_at(now);
            let summary = match next <= now {
                true => "requests immediate renewal of the certificate",
                false => "suggested a renewal window for the certificate",
            };
            tracing::info!(next, explanation = explanation_url, "the CA {summary}");
        }
    }

    /// Continues the pending order or creates one, and installs the certificate once it is issued.
    ///
    /// An order that is not complete yet is scheduled for another poll.
    async fn try_obtain_certificate(
        &self,
        state: &mut RenewalState,
        certificates: &tls::CertificateHolder,
    ) -> Result<(), AcmeError> {
        let AcmeShared {
            settings,
            store,
            challenge_certificates,
            metrics,
            ..
        } = &*self.0;
        if state
            .pending_order
            .as_ref()
            .is_some_and(|it| it.expires_at <= now_unix_secs())
        {
            tracing::warn!("ACME order expired without a certificate; creating a new one");
            self.discard_order(state).await;
        }
        let order = match &mut state.pending_order {
            Some(order) => order,
            none => {
                // Record a failure in advance, so that a crash during the attempt counts towards
                // the backoff.
                let assumed_failure =
                    state
                        .retry_state
                        .after_failure(now_unix_secs(), random::bytes(), 0);
                self.persist_retry_state(assumed_failure)
                    .await
                    .map_err(AcmeError::RetryStateNotSaved)?;
                let (domains, directory) = (&settings.domains, &settings.directory);
                tracing::info!(?domains, %directory, "ordering a certificate from the CA");
                let order = none.insert(order::create_order(settings, store).await?);
                // The order is persisted now, so a restart resumes it. Undo the recorded failure.
                self.persist_retry_state_or_warn(state.retry_state).await;
                order
            }
        };
        let issued =
            order::poll_order(settings, store, challenge_certificates, metrics, order).await?;
        let Some(issued) = issued else {
            metrics.clear_last_error();
            return Ok(());
        };
        let validity = issued.validity;
        certificates.install(self.build_server_cert(Some(issued))?);
        let (expires, renewal) = (validity.not_after, schedule::default_renewal_at(validity));
        tracing::info!(
            domains = ?settings.domains, expires, renewal,
            "the CA has issued a certificate; now serving it"
        );
        challenge_certificates.clear();
        metrics.record_certificate_issued();
        *state = RenewalState {
            certificate_validity: Some(validity),
            retry_state: state.retry_state.after_success(validity, now_unix_secs()),
            ..RenewalState::default()
        };
        Ok(())
    }

    /// Schedules the next attempt with backoff, reusing the order unless the error invalidated it.
    async fn schedule_retry(&self, state: &mut RenewalState, error: &AcmeError) {
        state.retry_state = state.retry_state.after_failure(
            now_unix_secs(),
            random::bytes(),
            error.retry_after_secs(),
        );
        let RetryState {
            consecutive_failures,
            next_attempt_at,
            ..
        } = state.retry_state;
        if error.invalidates_order() {
            self.discard_order(state).await;
        } else if let Some(order) = &mut state.pending_order {
            order.next_poll_at = next_attempt_at;
            if let Err(error) = order::persist_order(&self.0.store, order).await {
                tracing::warn!(failure = %error, "failed to persist the ACME order");
            }
        }
        let seconds = next_attempt_at - now_unix_secs();
        tracing::error!(
            failure = %error, failures = consecutive_failures,
            "got no certificate from the CA; retrying in {seconds} s or at the next reload"
        );
        self.0
            .metrics
            .record_failure(consecutive_failures, error.to_string());
    }

    async fn discard_order(&self, state: &mut RenewalState) {
        state.pending_order = None;
        self.0.challenge_certificates.clear();
        self.0.metrics.clear_pending_order();
        let store = self.0.store.clone();
        if let Err(error) = run_blocking_io(move || store.delete_order()).await {
            tracing::warn!(%error, "failed to delete the abandoned ACME order from the data directory");
        }
    }

    /// Builds the TLS configuration. A certificate for none of the configured domains is still
    /// served to the clients of its own names, but health and metrics count it as missing.
    fn build_server_cert(
        &self,
        certificate: Option<IssuedCertificate>,
    ) -> Result<ServerCert, rustls::Error> {
        let domains = &self.0.settings.domains;
        let lifetime = match &certificate {
            Some(it) if it.covers_any_domain(domains) => Some(it.validity),
            Some(it) => {
                let names = it.names.to_string();
                tracing::warn!(
                    names,
                    ?domains,
                    "the certificate covers none of acme.domains"
                );
                None
            }
            None => None,
        };
        let (pair, names) = certificate.map(|it| (it.certified_key, it.names)).unzip();
        let resolver = CertResolver::new(pair, self.0.challenge_certificates.clone());
        ServerCert::with_resolver(
            Arc::new(resolver),
            ACME_TLS_ALPN,
            lifetime,
            names.unwrap_or_default(),
        )
    }

    /// Persists the retry state, so that a restart loop cannot hammer the CA.
    async fn persist_retry_state(&self, retry: RetryState) -> io::Result<()> {
        let acme = self.clone();
        run_blocking_io(move || {
            let settings = &acme.0.settings;
            let store = &acme.0.store;
            store.save_retry_state(settings.directory.expose(), &settings.domains, retry)
        })
        .await
    }

    /// Persists the retry state, only logging a failure.
    async fn persist_retry_state_or_warn(&self, retry: RetryState) {
        if let Err(error) = self.persist_retry_state(retry).await {
            tracing::warn!(%error, "failed to persist ACME retry state");
        }
    }
}

/// ACME state as found on disk, for `tidings doctor`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredAcmeStatus {
    /// Validity of the stored certificate.
    pub(crate) certificate_validity: Option<ValidityPeriod>,
    /// Names of the stored certificate.
    pub(crate) certificate_names: Option<CertificateNames>,
    /// Number of consecutive failed attempts.
    pub(crate) consecutive_failures: u32,
    /// The pending order, if any.
    pub(crate) pending_order: Option<PendingOrder>,
    /// Error from loading the stored certificate, if any.
    pub(crate) certificate_error: Option<String>,
}

/// Reads the ACME state from a data directory. Blocks on disk I/O.
pub(crate) fn read_stored_status(
    settings: &config::AcmeSettings,
    data_dir: &Path,
) -> StoredAcmeStatus {
    let store = AcmeStore::new(data_dir.join(backup::ACME_DIR));
    let (stored, certificate_error) = match store.load_certificate() {
        Ok(stored) => (stored, None),
        Err(error) => (None, Some(error.to_string())),
    };
    let order = store.load_order(settings.directory.expose(), &settings.domains);
    StoredAcmeStatus {
        certificate_validity: stored.as_ref().map(|it| it.validity),
        certificate_names: stored.map(|it| it.names),
        consecutive_failures: store
            .load_retry_state(settings.directory.expose(), &settings.domains)
            .consecutive_failures,
        pending_order: order.map(|order| order.to_pending_order()),
        certificate_error,
    }
}

/// Runs disk I/O on a blocking thread, with a timeout.
async fn run_blocking_io<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    let result = tokio::time::timeout(DISK_TIMEOUT, tokio::task::spawn_blocking(work)).await;
    match result {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(io::Error::other("the node is shutting down").into()),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

/// Returns the current time in Unix seconds.
fn now_unix_secs() -> i64 {
    (now_ms() / 1000) as i64
}
