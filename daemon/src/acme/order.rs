//! Creates, validates and finalizes an ACME order (RFC 8555, section 7.4).
//!
//! The order is persisted, so it survives restarts however long the CA takes.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order,
    OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tidings_config as config;
use tokio::time::{Instant, sleep};

use super::{
    account,
    acme_error::AcmeError,
    cert_resolver::ChallengeCertificates,
    certificate::{IssuedCertificate, join_chain_and_key_pem},
    https::HttpsClient,
    metrics::AcmeMetrics,
    now_unix_secs, renewal, run_blocking_io,
    schedule::order_state::{self, OrderStep},
    store::{self, AcmeStore},
};

/// Time spent waiting for the CA after which the pending order is logged.
const SLOW_ORDER_LOG_THRESHOLD: Duration = Duration::from_secs(10);

/// Creates and persists an order. Creates an account first if there is none or the CA has lost it.
pub(super) async fn create_order(
    settings: &config::AcmeSettings,
    store: &AcmeStore,
) -> Result<store::StoredOrder, AcmeError> {
    let https = HttpsClient::from_settings(settings).await?;
    let ordered = match account::load_account(settings, store, &https).await {
        Ok(Some(account)) => submit_new_order(&account, settings, store).await.map(Some),
        Ok(None) => Ok(None),
        Err(error) => Err(error),
    };
    let order = match ordered {
        Ok(Some(order)) => order,
        Err(error) if !error.has_problem_type("accountDoesNotExist") => return Err(error),
        forgotten => {
            if forgotten.is_err() {
                tracing::warn!("the CA no longer knows this node's account; creating a new one");
            }
            let account = account::create_account(settings, store, &https).await?;
            submit_new_order(&account, settings, store).await?
        }
    };
    let created_at = now_unix_secs();
    let order = store::StoredOrder {
        directory_url: settings.directory.expose().to_owned(),
        domains: settings.domains.clone(),
        url: order.url().to_owned(),
        created_at,
        expires_at: order_state::order_expires_at(
            created_at,
            https.last_response_metadata().resource_expires_at,
        ),
        next_poll_at: 0,
        private_key_pem: None,
    };
    persist_order(store, &order).await?;
    Ok(order)
}

/// Creates an order that names the certificate it replaces, which exempts it from the CA's rate
/// limits (RFC 9773, section 5).
async fn submit_new_order(
    account: &Account,
    settings: &config::AcmeSettings,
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
            Err(error) if error.should_retry_as_non_renewal() => {
                tracing::debug!(failure = %error, "order with `replaces` failed; retrying without it");
            }
            ordered => return ordered,
        }
    }
    Ok(account.new_order(&NewOrder::new(&domains)).await?)
}

/// Drives an order for up to a few minutes and persists its progress. Returns `None` if the CA
/// needs longer.
pub(super) async fn poll_order(
    settings: &config::AcmeSettings,
    store: &AcmeStore,
    challenge_certificates: &ChallengeCertificates,
    metrics: &AcmeMetrics,
    order: &mut store::StoredOrder,
) -> Result<Option<IssuedCertificate>, AcmeError> {
    let https_client = HttpsClient::from_settings(settings).await?;
    let mut poller = OrderPoller {
        settings,
        store,
        challenge_certificates,
        https_client,
        stored_order: order,
        latest_ca_order: None,
        challenges_submitted: false,
    };
    let started_at = Instant::now();
    loop {
        let (retry_after, transient_error) = match poller.advance_order().await {
            Ok(Some(chain)) => return poller.store_issued_certificate(&chain).await.map(Some),
            Ok(None) => (
                poller
                    .https_client
                    .last_response_metadata()
                    .retry_after_secs,
                None,
            ),
            Err(error) if error.is_transient() => (Some(error.retry_after_secs()), Some(error)),
            Err(error) => return Err(error),
        };
        let delay = order_state::foreground_poll_delay(started_at.elapsed(), retry_after);
        let pending = poller.stored_order.to_pending_order();
        let is_slow = started_at.elapsed() >= SLOW_ORDER_LOG_THRESHOLD
            || delay.is_none_or(|delay| delay >= SLOW_ORDER_LOG_THRESHOLD);
        if metrics.record_pending_order(pending, is_slow) {
            let url = &poller.stored_order.url;
            tracing::info!(url, "no certificate yet: waiting for {pending}");
        }
        match (delay, transient_error) {
            (Some(delay), _) => sleep(delay).await,
            (None, Some(error)) => return Err(error),
            (None, None) => {
                let order = poller.stored_order;
                order.next_poll_at = now_unix_secs()
                    + order_state::background_poll_delay_secs(
                        now_unix_secs() - order.created_at,
                        retry_after,
                    );
                persist_order(store, order).await?;
                return Ok(None);
            }
        }
    }
}

/// Saves the order to disk.
pub(super) async fn persist_order(
    store: &AcmeStore,
    order: &store::StoredOrder,
) -> Result<(), AcmeError> {
    let (store, order) = (store.clone(), order.clone());
    Ok(run_blocking_io(move || store.save_order(&order)).await?)
}

/// State of one uninterrupted period of polling an order.
struct OrderPoller<'a> {
    settings: &'a config::AcmeSettings,
    store: &'a AcmeStore,
    challenge_certificates: &'a ChallengeCertificates,
    https_client: HttpsClient,
    stored_order: &'a mut store::StoredOrder,
    /// The order as last returned by the CA. `None` initially and after an error.
    latest_ca_order: Option<Order>,
    /// Whether the CA has been asked to validate the challenges.
    challenges_submitted: bool,
}

impl OrderPoller<'_> {
    /// Fetches the order's status and performs the next step. Returns the chain once it is issued.
    async fn advance_order(&mut self) -> Result<Option<String>, AcmeError> {
        let mut order = self.fetch_latest_order().await?;
        let reported_expiry = self
            .https_client
            .last_response_metadata()
            .resource_expires_at;
        self.stored_order.expires_at = order_state::order_expires_at(
            self.stored_order.created_at,
            reported_expiry.or(Some(self.stored_order.expires_at)),
        );
        let chain =
            match order_state::next_order_step(order.state().status, self.challenges_submitted) {
                OrderStep::SubmitChallenges => {
                    if let Err(error) = self.submit_challenges(&mut order).await {
                        // Some CAs validate immediately; the order's state then gives the better error.
                        let state = order.refresh().await;
                        let is_over = state.is_ok_and(|state| state.status == OrderStatus::Invalid);
                        return Err(if is_over {
                            fetch_failure_reason(&mut order).await
                        } else {
                            error
                        });
                    }
                    None
                }
                OrderStep::SubmitSigningRequest => {
                    self.finalize_order(&mut order).await?;
                    // Many CAs issue immediately but still send `Retry-After`.
                    match order.state().status {
                        OrderStatus::Valid => order.certificate().await?,
                        _ => None,
                    }
                }
                OrderStep::WaitForCa => None,
                OrderStep::FetchCertificate => order.certificate().await?,
                OrderStep::GiveUp => return Err(fetch_failure_reason(&mut order).await),
            };
        self.latest_ca_order = Some(order);
        Ok(chain)
    }

    async fn fetch_latest_order(&mut self) -> Result<Order, AcmeError> {
        if let Some(mut order) = self.latest_ca_order.take() {
            order
                .refresh()
                .await
                .map_err(AcmeError::from_order_lookup_error)?;
            return Ok(order);
        }
        let account = account::load_account(self.settings, self.store, &self.https_client).await?;
        let gone =
            || AcmeError::OrderNotFound(instant_acme::Error::Str("the stored account is missing"));
        let account = account.ok_or_else(gone)?;
        let order = account.order(self.stored_order.url.clone()).await;
        order.map_err(AcmeError::from_order_lookup_error)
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
                return Err(AcmeError::NoTlsAlpnChallenge(domain));
            };
            self.challenge_certificates
                .start_serving_challenge(&domain, &challenge.key_authorization())?;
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
    async fn finalize_order(&mut self, order: &mut Order) -> Result<(), AcmeError> {
        let key = match &self.stored_order.private_key_pem {
            Some(key) => KeyPair::from_pem(key)?,
            None => KeyPair::generate()?,
        };
        if self.stored_order.private_key_pem.is_none() {
            self.stored_order.private_key_pem = Some(key.serialize_pem());
            persist_order(self.store, self.stored_order).await?;
        }
        let mut params = CertificateParams::new(self.stored_order.domains.clone())?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key)?;
        let finalized = order.finalize_csr(request.der()).await;
        let finalized = finalized.map_err(AcmeError::from);
        if let Err(error) = &finalized
            && let Some((_, kind)) = error.status_and_problem_type()
            && order_state::is_key_rejected(kind)
        {
            self.stored_order.private_key_pem = None;
        }
        finalized
    }

    /// Parses the issued chain and stores it. A failure to store it is only logged.
    async fn store_issued_certificate(self, chain: &str) -> Result<IssuedCertificate, AcmeError> {
        let directory = self.stored_order.directory_url.clone();
        let pem = join_chain_and_key_pem(
            chain,
            self.stored_order
                .private_key_pem
                .as_deref()
                .unwrap_or_default(),
        );
        let certificate = IssuedCertificate::parse(&directory, &pem)?;
        if !certificate.covers_all_domains(&self.stored_order.domains) {
            return Err(AcmeError::DomainMismatch);
        }
        let store = self.store.clone();
        let saved = run_blocking_io(move || {
            store.save_certificate(&directory, &pem)?;
            store.delete_order()
        });
        if let Err(error) = saved.await {
            // Serve it anyway: CAs strictly limit duplicate certificates.
            tracing::error!(failure = %error, "failed to store the certificate; it will be fetched again after a restart");
        }
        Ok(certificate)
    }
}

/// Returns the error for an invalid order: that of a failed challenge if there is one, else the
/// order's own.
async fn fetch_failure_reason(order: &mut Order) -> AcmeError {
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
            return AcmeError::ChallengeValidationFailed {
                domain,
                reason: detail,
            };
        }
    }
    AcmeError::OrderInvalid(error.unwrap_or_else(|| "no reason given".to_owned()))
}
