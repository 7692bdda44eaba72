//! Creates, validates and finalizes an ACME order (RFC 8555, section 7.4).
//!
//! The order is persisted, so it survives restarts however long the CA takes.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order,
    OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::time::{Instant, sleep};

use super::{
    account,
    acme_error::AcmeError,
    cert_resolver::Challenges,
    certificate::{Certificate, join_pem},
    https::HttpsClient,
    metrics::Metrics,
    now, renewal, run_blocking_io,
    schedule::order_state::{self, Step},
    store::{self, AcmeStore},
};
use crate::config;

/// Wait after which a pending order is logged.
const SLOW_WAIT_THRESHOLD: Duration = Duration::from_secs(10);

/// Creates and persists an order. Creates an account first if there is none or the CA has lost it.
pub(super) async fn create(
    settings: &config::Acme,
    store: &AcmeStore,
) -> Result<store::StoredOrder, AcmeError> {
    let https = HttpsClient::from_settings(settings).await?;
    let ordered = match account::load(settings, store, &https).await {
        Ok(Some(account)) => new_order(&account, settings, store).await.map(Some),
        Ok(None) => Ok(None),
        Err(error) => Err(error),
    };
    let order = match ordered {
        Ok(Some(order)) => order,
        Err(error) if !error.is_problem("accountDoesNotExist") => return Err(error),
        forgotten => {
            if forgotten.is_err() {
                tracing::warn!("the CA no longer knows this node's account; creating a new one");
            }
            let account = account::create(settings, store, &https).await?;
            new_order(&account, settings, store).await?
        }
    };
    let created_at = now();
    let order = store::StoredOrder {
        directory: settings.directory.expose().to_owned(),
        domains: settings.domains.clone(),
        url: order.url().to_owned(),
        created_at,
        expires_at: order_state::expires_at(created_at, https.hints().expires_at),
        next_poll_at: 0,
        key: None,
    };
    persist(store, &order).await?;
    Ok(order)
}

/// Creates an order that names the certificate it replaces, which exempts it from the CA's rate
/// limits (RFC 9773, section 5).
async fn new_order(
    account: &Account,
    settings: &config::Acme,
    store: &AcmeStore,
) -> Result<Order, AcmeError> {
    let domains = settings.domains.iter().cloned().map(Identifier::Dns);
    let domains: Vec<_> = domains.collect();
    let reader = store.clone();
    let current = run_blocking_io(move || reader.load_certificate())
        .await
        .ok()
        .flatten();
    if let Some(replaced) =
        current.and_then(|current| renewal::replaced_certificate_id(&current, settings))
    {
        let order = NewOrder::new(&domains).replaces(replaced);
        match account.new_order(&order).await.map_err(AcmeError::from) {
            // The certificate was already replaced, belongs to another account, or the CA lacks ARI
            // support.
            Err(error) if error.may_be_caused_by_replaces() => {
                tracing::debug!(%error, "order with `replaces` failed; retrying without it");
            }
            ordered => return ordered,
        }
    }
    Ok(account.new_order(&NewOrder::new(&domains)).await?)
}

/// Drives an order for up to a few minutes and persists its progress. Returns `None` if the CA
/// needs longer.
pub(super) async fn poll(
    settings: &config::Acme,
    store: &AcmeStore,
    challenges: &Challenges,
    metrics: &Metrics,
    order: &mut store::StoredOrder,
) -> Result<Option<Certificate>, AcmeError> {
    let https = HttpsClient::from_settings(settings).await?;
    let mut poller = OrderPoller {
        settings,
        store,
        challenges,
        https,
        stored: order,
        latest: None,
        challenges_submitted: false,
    };
    let started_at = Instant::now();
    loop {
        let (retry_after, transient_error) = match poller.step().await {
            Ok(Some(chain)) => return poller.issued_certificate(&chain).await.map(Some),
            Ok(None) => (poller.https.hints().retry_after_secs, None),
            Err(error) if error.is_transient() => (Some(error.retry_after_secs()), Some(error)),
            Err(error) => return Err(error),
        };
        let delay = order_state::poll_delay(started_at.elapsed(), retry_after);
        let pending = poller.stored.to_pending();
        let is_slow = started_at.elapsed() >= SLOW_WAIT_THRESHOLD
            || delay.is_none_or(|delay| delay >= SLOW_WAIT_THRESHOLD);
        if metrics.record_pending_order(pending, is_slow) {
            let url = &poller.stored.url;
            tracing::info!(url, "no certificate yet: waiting for {pending}");
        }
        match (delay, transient_error) {
            (Some(delay), _) => sleep(delay).await,
            (None, Some(error)) => return Err(error),
            (None, None) => {
                let order = poller.stored;
                order.next_poll_at = now()
                    + order_state::background_poll_delay_secs(
                        now() - order.created_at,
                        retry_after,
                    );
                persist(store, order).await?;
                return Ok(None);
            }
        }
    }
}

/// Saves the order to disk.
pub(super) async fn persist(
    store: &AcmeStore,
    order: &store::StoredOrder,
) -> Result<(), AcmeError> {
    let (store, order) = (store.clone(), order.clone());
    Ok(run_blocking_io(move || store.save_order(&order)).await?)
}

/// State of one uninterrupted period of polling an order.
struct OrderPoller<'a> {
    settings: &'a config::Acme,
    store: &'a AcmeStore,
    challenges: &'a Challenges,
    https: HttpsClient,
    stored: &'a mut store::StoredOrder,
    /// The order as last returned by the CA. `None` initially and after an error.
    latest: Option<Order>,
    /// Whether the CA has been asked to validate the challenges.
    challenges_submitted: bool,
}

impl OrderPoller<'_> {
    /// Fetches the order's status and performs the next step. Returns the chain once it is issued.
    async fn step(&mut self) -> Result<Option<String>, AcmeError> {
        let mut order = self.refresh().await?;
        let reported_expiry = self.https.hints().expires_at;
        self.stored.expires_at = order_state::expires_at(
            self.stored.created_at,
            reported_expiry.or(Some(self.stored.expires_at)),
        );
        let chain = match order_state::next_step(order.state().status, self.challenges_submitted) {
            Step::SubmitChallenges => {
                if let Err(error) = self.submit_challenges(&mut order).await {
                    // Some CAs validate immediately; the order's state then gives the better error.
                    let state = order.refresh().await;
                    let is_over = state.is_ok_and(|state| state.status == OrderStatus::Invalid);
                    return Err(if is_over {
                        failure_reason(&mut order).await
                    } else {
                        error
                    });
                }
                None
            }
            Step::Finalize => {
                self.finalize(&mut order).await?;
                // Many CAs issue immediately but still send `Retry-After`.
                match order.state().status {
                    OrderStatus::Valid => order.certificate().await?,
                    _ => None,
                }
            }
            Step::Wait => None,
            Step::FetchCertificate => order.certificate().await?,
            Step::GiveUp => return Err(failure_reason(&mut order).await),
        };
        self.latest = Some(order);
        Ok(chain)
    }

    async fn refresh(&mut self) -> Result<Order, AcmeError> {
        if let Some(mut order) = self.latest.take() {
            order
                .refresh()
                .await
                .map_err(AcmeError::from_order_lookup)?;
            return Ok(order);
        }
        let account = account::load(self.settings, self.store, &self.https).await?;
        let gone =
            || AcmeError::OrderNotFound(instant_acme::Error::Str("the stored account is missing"));
        let account = account.ok_or_else(gone)?;
        let order = account.order(self.stored.url.clone()).await;
        order.map_err(AcmeError::from_order_lookup)
    }

    /// Publishes a challenge response for each pending authorization and asks the CA to validate
    /// it.
    async fn submit_challenges(&mut self, order: &mut Order) -> Result<(), AcmeError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let domain = authorization.identifier().to_string();
            let Some(mut challenge) = authorization.challenge(ChallengeType::TlsAlpn01) else {
                return Err(AcmeError::NoChallenge(domain));
            };
            self.challenges
                .publish(&domain, &challenge.key_authorization())?;
            // Otherwise validation was requested before a restart and is in progress.
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        self.challenges_submitted = true;
        Ok(())
    }

    /// Submits the CSR. The key is persisted first, because the CA may issue the certificate even
    /// if its response is lost.
    async fn finalize(&mut self, order: &mut Order) -> Result<(), AcmeError> {
        let key = match &self.stored.key {
            Some(key) => KeyPair::from_pem(key)?,
            None => KeyPair::generate()?,
        };
        if self.stored.key.is_none() {
            self.stored.key = Some(key.serialize_pem());
            persist(self.store, self.stored).await?;
        }
        let mut params = CertificateParams::new(self.stored.domains.clone())?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key)?;
        let finalized = order.finalize_csr(request.der()).await;
        let finalized = finalized.map_err(AcmeError::from);
        if let Err(error) = &finalized
            && let Some((_, kind)) = error.status_and_problem_type()
            && order_state::is_key_rejected(kind)
        {
            self.stored.key = None;
        }
        finalized
    }

    /// Parses the issued chain and stores it. A failure to store it is only logged.
    async fn issued_certificate(self, chain: &str) -> Result<Certificate, AcmeError> {
        let directory = self.stored.directory.clone();
        let pem = join_pem(chain, self.stored.key.as_deref().unwrap_or_default());
        let certificate = Certificate::parse(&directory, &pem)?;
        if !certificate.covers_all(&self.stored.domains) {
            return Err(AcmeError::DomainMismatch);
        }
        let store = self.store.clone();
        let saved = run_blocking_io(move || {
            store.save_certificate(&directory, &pem)?;
            store.delete_order()
        });
        if let Err(error) = saved.await {
            // Serve it anyway: CAs strictly limit duplicate certificates.
            tracing::error!(%error, "failed to store the certificate; it will be fetched again after a restart");
        }
        Ok(certificate)
    }
}

/// Returns the error for an invalid order: that of a failed challenge if there is one, else the
/// order's own.
async fn failure_reason(order: &mut Order) -> AcmeError {
    let error = order.state().error.as_ref().map(ToString::to_string);
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let domain = authorization.identifier().to_string();
        let Ok(state) = authorization.refresh().await else {
            continue;
        };
        let error = state.challenges.iter().find_map(|it| it.error.as_ref());
        if let Some(error) = error {
            let detail = error.detail.clone().unwrap_or_else(|| error.to_string());
            return AcmeError::ValidationFailed {
                domain,
                reason: detail,
            };
        }
    }
    AcmeError::OrderInvalid(error.unwrap_or_else(|| "no reason given".to_owned()))
}
