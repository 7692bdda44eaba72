//! Selects the certificate for a TLS handshake: the node's own, or a TLS-ALPN-01 challenge
//! response.

use std::{collections::BTreeMap, sync::Arc};

use instant_acme::KeyAuthorization;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tidings_common::reloadable::Reloadable;

use super::acme_error::AcmeError;

/// ALPN protocol with which a CA requests the TLS-ALPN-01 challenge (RFC 8737, 6.2).
pub(crate) const ACME_TLS_ALPN: &[u8] = b"acme-tls/1";

/// Active challenge certificates, by domain. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct ChallengeCertificates(Reloadable<BTreeMap<String, Arc<CertifiedKey>>>);

impl Default for ChallengeCertificates {
    fn default() -> Self {
        Self(Reloadable::new(BTreeMap::new()))
    }
}

impl ChallengeCertificates {
    /// Starts serving the challenge response for `domain`.
    pub(super) fn start_serving_challenge(
        &self,
        domain: &str,
        key: &KeyAuthorization,
    ) -> Result<(), AcmeError> {
        let certificate = Arc::new(build_challenge_certificate(domain, key.digest().as_ref())?);
        let mut certificates = BTreeMap::clone(&self.0.load());
        certificates.insert(domain.to_ascii_lowercase(), certificate);
        self.0.replace(certificates);
        Ok(())
    }

    /// Stops serving all challenge responses.
    pub(super) fn clear(&self) {
        self.0.replace(BTreeMap::new());
    }
}

/// Creates the self-signed certificate that answers a challenge (RFC 8737, 3).
fn build_challenge_certificate(domain: &str, digest: &[u8]) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(vec![domain.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let certificate = params.self_signed(&key)?;
    let chain = vec![certificate.der().clone()];
    let keys = tidings_common::tls::crypto_provider().key_provider;
    // Skip the key consistency check: webpki rejects the certificate's ACME extension.
    Ok(CertifiedKey::new(chain, keys.load_private_key(key.into())?))
}

/// Certificate resolver that serves challenge responses to the CA and the real certificate to
/// clients.
#[derive(Debug)]
pub(super) struct CertResolver {
    /// The node's certificate. Without one, client handshakes fail.
    certificate: Option<Arc<CertifiedKey>>,
    challenge_certificates: ChallengeCertificates,
}

impl CertResolver {
    pub(super) fn new(
        certificate: Option<Arc<CertifiedKey>>,
        challenge_certificates: ChallengeCertificates,
    ) -> Self {
        Self {
            certificate,
            challenge_certificates,
        }
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut protocols = hello.alpn().into_iter().flatten();
        // A validating CA offers no other protocol.
        if protocols.next() == Some(ACME_TLS_ALPN) && protocols.next().is_none() {
            let domain = hello.server_name()?.to_ascii_lowercase();
            return self.challenge_certificates.0.load().get(&domain).cloned();
        }
        self.certificate.clone()
    }
}
