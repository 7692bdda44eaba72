//! An order: made, proved and followed to its certificate (RFC 8555, section 7.4), however long the CA
//! takes and however often the node starts anew in between.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order,
    OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::time::{Instant, sleep};

use super::{
    account,
    acme_error::Failure,
    cert_resolver::Challenges,
    certificate::{Certificate, joined},
    https::Https,
    metrics::Figures,
    now, on_disk, renewal,
    schedule::order_state::{self, Step},
    store::{self, Folder},
};
use crate::config;

/// From when on a wait is worth a line in the log.
const SLOW: Duration = Duration::from_secs(10);

/// Orders a certificate by the account that was kept, or by a new one if there is none or the CA has
/// forgotten it. The order is kept.
pub(super) async fn place(
    settings: &config::Acme,
    folder: &Folder,
) -> Result<store::Order, Failure> {
    let https = Https::trusted(settings).await?;
    let ordered = match account::kept(settings, folder, &https).await {
        Ok(Some(account)) => new_order(&account, settings, folder).await.map(Some),
        Ok(None) => Ok(None),
        Err(failure) => Err(failure),
    };
    let order = match ordered {
        Ok(Some(order)) => order,
        Err(failure) if !failure.is_problem("accountDoesNotExist") => return Err(failure),
        forgotten => {
            if forgotten.is_err() {
                tracing::warn!("the CA has forgotten this node's account; another one is made");
            }
            let account = account::new(settings, folder, &https).await?;
            new_order(&account, settings, folder).await?
        }
    };
    let since = now();
    let order = store::Order {
        directory: settings.directory.expose().to_owned(),
        domains: settings.domains.clone(),
        url: order.url().to_owned(),
        since,
        expires: order_state::expires(since, https.aside().expires),
        next: 0,
        key: None,
    };
    keep(folder, &order).await?;
    Ok(order)
}

/// An order that says which certificate it is to take the place of, so that the CA's limits do not count
/// it (RFC 9773, section 5).
async fn new_order(
    account: &Account,
    settings: &config::Acme,
    folder: &Folder,
) -> Result<Order, Failure> {
    let domains = settings.domains.iter().cloned().map(Identifier::Dns);
    let domains: Vec<_> = domains.collect();
    let place = folder.clone();
    let kept = on_disk(move || place.certificate()).await.ok().flatten();
    if let Some(replaced) = kept.and_then(|kept| renewal::predecessor(&kept, settings)) {
        let order = NewOrder::new(&domains).replaces(replaced);
        match account.new_order(&order).await.map_err(Failure::from) {
            // It was replaced before, is of another account, or the CA knows nothing of this.
            Err(failure) if failure.is_of_replacing() => {
                tracing::debug!(%failure, "the order names no certificate that it replaces");
            }
            ordered => return ordered,
        }
    }
    Ok(account.new_order(&NewOrder::new(&domains)).await?)
}

/// Follows an order for some minutes, and keeps how it stands. `None` if the CA needs longer.
pub(super) async fn follow(
    settings: &config::Acme,
    folder: &Folder,
    challenges: &Challenges,
    figures: &Figures,
    order: &mut store::Order,
) -> Result<Option<Certificate>, Failure> {
    let https = Https::trusted(settings).await?;
    let mut visit = Visit {
        settings,
        folder,
        challenges,
        https,
        kept: order,
        open: None,
        is_proved: false,
    };
    let begun = Instant::now();
    loop {
        let (rest, trouble) = match visit.step().await {
            Ok(Some(chain)) => return visit.certificate(&chain).await.map(Some),
            Ok(None) => (visit.https.aside().rest, None),
            Err(failure) if failure.may_pass() => (Some(failure.rest()), Some(failure)),
            Err(failure) => return Err(failure),
        };
        let pause = order_state::pause(begun.elapsed(), rest);
        let awaited = visit.kept.awaited();
        let is_slow = begun.elapsed() >= SLOW || pause.is_none_or(|pause| pause >= SLOW);
        if figures.awaits(awaited, is_slow) {
            let url = &visit.kept.url;
            tracing::info!(url, "no certificate yet: the node waits for {awaited}");
        }
        match (pause, trouble) {
            (Some(pause), _) => sleep(pause).await,
            (None, Some(failure)) => return Err(failure),
            (None, None) => {
                let order = visit.kept;
                order.next = now() + order_state::away(now() - order.since, rest);
                keep(folder, order).await?;
                return Ok(None);
            }
        }
    }
}

/// Keeps an order as it stands.
pub(super) async fn keep(folder: &Folder, order: &store::Order) -> Result<(), Failure> {
    let (folder, order) = (folder.clone(), order.clone());
    Ok(on_disk(move || folder.keep_order(&order)).await?)
}

/// The time that is spent with an order without a break.
struct Visit<'a> {
    settings: &'a config::Acme,
    folder: &'a Folder,
    challenges: &'a Challenges,
    https: Https,
    kept: &'a mut store::Order,
    /// The order as the CA told it last. None at first, and after trouble.
    open: Option<Order>,
    /// Whether the CA was told to look for the proofs.
    is_proved: bool,
}

impl Visit<'_> {
    /// Looks how the order stands, and does what comes next. Gives the chain once it is there.
    async fn step(&mut self) -> Result<Option<String>, Failure> {
        let mut order = self.look().await?;
        let told = self.https.aside().expires;
        self.kept.expires = order_state::expires(self.kept.since, told.or(Some(self.kept.expires)));
        let chain = match order_state::step(order.state().status, self.is_proved) {
            Step::Prove => {
                if let Err(failure) = self.prove(&mut order).await {
                    // Some CAs look at once, and what became of the order says more.
                    let state = order.refresh().await;
                    let is_over = state.is_ok_and(|state| state.status == OrderStatus::Invalid);
                    return Err(if is_over {
                        reason(&mut order).await
                    } else {
                        failure
                    });
                }
                None
            }
            Step::Finalize => {
                self.finalize(&mut order).await?;
                // Many issue at once, and name a pause nevertheless.
                match order.state().status {
                    OrderStatus::Valid => order.certificate().await?,
                    _ => None,
                }
            }
            Step::Wait => None,
            Step::Fetch => order.certificate().await?,
            Step::GiveUp => return Err(reason(&mut order).await),
        };
        self.open = Some(order);
        Ok(chain)
    }

    async fn look(&mut self) -> Result<Order, Failure> {
        if let Some(mut order) = self.open.take() {
            order.refresh().await.map_err(Failure::of_order)?;
            return Ok(order);
        }
        let account = account::kept(self.settings, self.folder, &self.https).await?;
        let gone = || Failure::Lost(instant_acme::Error::Str("its account"));
        let account = account.ok_or_else(gone)?;
        let order = account.order(self.kept.url.clone()).await;
        order.map_err(Failure::of_order)
    }

    /// Shows a proof for each domain that the CA has seen none of lately, and tells the CA.
    async fn prove(&mut self, order: &mut Order) -> Result<(), Failure> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let domain = authorization.identifier().to_string();
            let Some(mut challenge) = authorization.challenge(ChallengeType::TlsAlpn01) else {
                return Err(Failure::NoChallenge(domain));
            };
            self.challenges
                .show(&domain, &challenge.key_authorization())?;
            // Else the CA was told before a restart, and is looking.
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        self.is_proved = true;
        Ok(())
    }

    /// Hands in a key to sign. It is kept before: the answer may be lost, and the certificate made.
    async fn finalize(&mut self, order: &mut Order) -> Result<(), Failure> {
        let key = match &self.kept.key {
            Some(key) => KeyPair::from_pem(key)?,
            None => KeyPair::generate()?,
        };
        if self.kept.key.is_none() {
            self.kept.key = Some(key.serialize_pem());
            keep(self.folder, self.kept).await?;
        }
        let mut params = CertificateParams::new(self.kept.domains.clone())?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key)?;
        let finalized = order.finalize_csr(request.der()).await;
        let finalized = finalized.map_err(Failure::from);
        if let Err(failure) = &finalized
            && let Some((_, kind)) = failure.refusal()
            && order_state::is_of_key(kind)
        {
            self.kept.key = None;
        }
        finalized
    }

    /// Keeps what was issued, if the disk lets it.
    async fn certificate(self, chain: &str) -> Result<Certificate, Failure> {
        let directory = self.kept.directory.clone();
        let pem = joined(chain, self.kept.key.as_deref().unwrap_or_default());
        let certificate = Certificate::parse(&directory, &pem)?;
        if !certificate.covers(&self.kept.domains) {
            return Err(Failure::OtherNames);
        }
        let folder = self.folder.clone();
        let kept = on_disk(move || {
            folder.keep_certificate(&directory, &pem)?;
            folder.end_order()
        });
        if let Err(failure) = kept.await {
            // A CA gives few of the same: what was given is not thrown away.
            tracing::error!(%failure, "the certificate is not kept; a restart fetches it again");
        }
        Ok(certificate)
    }
}

/// Why an order has ended: what the CA did not like of a proof, or what it says of the whole.
async fn reason(order: &mut Order) -> Failure {
    let error = order.state().error.as_ref().map(ToString::to_string);
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let domain = authorization.identifier().to_string();
        let Ok(state) = authorization.refresh().await else {
            continue;
        };
        let error = state.challenges.iter().find_map(|it| it.error.as_ref());
        if let Some(error) = error {
            let why = error.detail.clone().unwrap_or_else(|| error.to_string());
            return Failure::NotProved { domain, why };
        }
    }
    Failure::Ended(error.unwrap_or_else(|| "it does not say why".to_owned()))
}
