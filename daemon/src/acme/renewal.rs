//! Fetches ACME Renewal Information (ARI, RFC 9773) from the CA.

use instant_acme::CertificateIdentifier;
use tidings_config as config;

use super::{
    account,
    acme_error::AcmeError,
    certificate::{CertificateError, IssuedCertificate},
    https::HttpsClient,
    run_blocking_io,
    schedule::ari::RenewalInfo,
    store::AcmeStore,
};

/// Fetches the renewal window of the stored certificate, along with the certificate's jitter seed.
///
/// Returns `None` if there is no certificate or account, or if the CA does not support ARI.
pub(super) async fn fetch_renewal_info(
    settings: &config::AcmeSettings,
    store: &AcmeStore,
) -> Result<Option<(RenewalInfo, u64)>, AcmeError> {
    let reader = store.clone();
    let Some(current) = run_blocking_io(move || reader.load_certificate()).await? else {
        return Ok(None);
    };
    let https = HttpsClient::from_settings(settings).await?;
    let Some(account) = account::load_account(settings, store, &https).await? else {
        return Ok(None);
    };
    let (info, retry_after) = match account.renewal_info(&certificate_id(&current)?).await {
        Err(instant_acme::Error::Unsupported(_)) => return Ok(None),
        result => result?,
    };
    let window = info.suggested_window;
    let renewal_info = RenewalInfo {
        renewal_window: (window.start.unix_timestamp(), window.end.unix_timestamp()),
        explanation_url: info.explanation_url,
        retry_after_secs: retry_after.as_secs().try_into().unwrap_or(i64::MAX),
    };
    Ok(Some((renewal_info, current.renewal_jitter_seed())))
}

/// Returns the ARI identifier of `current` if a new order for the configured domains would replace
/// it.
pub(super) fn replaced_certificate_id(
    current: &IssuedCertificate,
    settings: &config::AcmeSettings,
) -> Option<CertificateIdentifier<'static>> {
    let is_replaced = current.ca_directory_url == settings.directory.expose()
        && current.covers_any_domain(&settings.domains);
    // Certificates without an authority key identifier cannot be used with ARI.
    certificate_id(current).ok().filter(|_| is_replaced)
}

fn certificate_id(
    certificate: &IssuedCertificate,
) -> Result<CertificateIdentifier<'static>, AcmeError> {
    let id = CertificateIdentifier::try_from(certificate.leaf_certificate());
    let id = id.map_err(|_| CertificateError::Malformed)?;
    Ok(id.into_owned())
}
