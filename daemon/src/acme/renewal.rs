//! What the CA says of a certificate's renewal (ARI, RFC 9773).

use instant_acme::CertificateIdentifier;

use super::{
    account,
    acme_error::Failure,
    certificate::{Certificate, Unusable},
    https::Https,
    on_disk,
    schedule::ari::Told,
    store::Folder,
};
use crate::config;

/// What the CA suggests for the certificate that is kept, with a number that is random and always the
/// same for this certificate. `None` if there is nobody to ask.
pub(super) async fn suggested(
    settings: &config::Acme,
    folder: &Folder,
) -> Result<Option<(Told, u64)>, Failure> {
    let place = folder.clone();
    let Some(kept) = on_disk(move || place.certificate()).await? else {
        return Ok(None);
    };
    let https = Https::trusted(settings).await?;
    let Some(account) = account::kept(settings, folder, &https).await? else {
        return Ok(None);
    };
    let (info, pause) = match account.renewal_info(&identifier(&kept)?).await {
        Err(instant_acme::Error::Unsupported(_)) => return Ok(None),
        answered => answered?,
    };
    let window = info.suggested_window;
    let told = Told {
        window: (window.start.unix_timestamp(), window.end.unix_timestamp()),
        why: info.explanation_url,
        pause: pause.as_secs().try_into().unwrap_or(i64::MAX),
    };
    Ok(Some((told, kept.draw())))
}

/// The certificate that one for these domains takes the place of, as the CA knows it.
pub(super) fn predecessor(
    kept: &Certificate,
    settings: &config::Acme,
) -> Option<CertificateIdentifier<'static>> {
    let is_one = kept.directory == settings.directory.expose() && kept.shares(&settings.domains);
    // Some authorities sign without a key's identifier, and take part in none of this.
    identifier(kept).ok().filter(|_| is_one)
}

fn identifier(certificate: &Certificate) -> Result<CertificateIdentifier<'static>, Failure> {
    let id = CertificateIdentifier::try_from(certificate.leaf());
    let id = id.map_err(|_| Unusable::Certificate)?;
    Ok(id.into_owned())
}
