//! What the CA says of a certificate's renewal (ARI, RFC 9773).

use instant_acme::CertificateIdentifier;

use super::{
    account,
    acme_error::AcmeError,
    certificate::{Certificate, CertificateError},
    https::HttpsClient,
    run_blocking_io,
    schedule::ari::RenewalInfo,
    store::AcmeStore,
};
use crate::config;

/// What the CA suggests for the certificate that is kept, with a number that is random and always the
/// same for this certificate. `None` if there is nobody to ask.
pub(super) async fn fetch_renewal_info(
    settings: &config::Acme,
    store: &AcmeStore,
) -> Result<Option<(RenewalInfo, u64)>, AcmeError> {
    let reader = store.clone();
    let Some(current) = run_blocking_io(move || reader.load_certificate()).await? else {
        return Ok(None);
    };
    let https = HttpsClient::from_settings(settings).await?;
    let Some(account) = account::load(settings, store, &https).await? else {
        return Ok(None);
    };
    let (info, retry_after) = match account.renewal_info(&certificate_id(&current)?).await {
        Err(instant_acme::Error::Unsupported(_)) => return Ok(None),
        result => result?,
    };
    let window = info.suggested_window;
    let renewal_info = RenewalInfo {
        window: (window.start.unix_timestamp(), window.end.unix_timestamp()),
        explanation_url: info.explanation_url,
        retry_after_secs: retry_after.as_secs().try_into().unwrap_or(i64::MAX),
    };
    Ok(Some((renewal_info, current.jitter_seed())))
}

/// The certificate that one for these domains takes the place of, as the CA knows it.
pub(super) fn replaced_certificate_id(
    current: &Certificate,
    settings: &config::Acme,
) -> Option<CertificateIdentifier<'static>> {
    let is_replaced =
        current.directory == settings.directory.expose() && current.covers_any(&settings.domains);
    // Some authorities sign without a key's identifier, and take part in none of this.
    certificate_id(current).ok().filter(|_| is_replaced)
}

fn certificate_id(certificate: &Certificate) -> Result<CertificateIdentifier<'static>, AcmeError> {
    let id = CertificateIdentifier::try_from(certificate.leaf());
    let id = id.map_err(|_| CertificateError::Malformed)?;
    Ok(id.into_owned())
}
