//! What a TLS handshake is answered with: the certificate, or the proof that a CA looks for.

use std::{collections::BTreeMap, sync::Arc};

use instant_acme::KeyAuthorization;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::{
    crypto::ring,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use super::acme_error::AcmeError;
use crate::reloadable::Reloadable;

/// The application protocol of TLS-ALPN-01, by which a CA says what it has come for (RFC 8737, 6.2).
pub(crate) const ACME_TLS_ALPN: &[u8] = b"acme-tls/1";

/// Proofs that a CA may look for now, by domain. A cheap handle.
#[derive(Clone, Debug)]
pub(super) struct Challenges(Reloadable<BTreeMap<String, Arc<CertifiedKey>>>);

impl Default for Challenges {
    fn default() -> Self {
        Self(Reloadable::new(BTreeMap::new()))
    }
}

impl Challenges {
    /// Shows a domain's proof to whoever comes for it.
    pub(super) fn publish(&self, domain: &str, key: &KeyAuthorization) -> Result<(), AcmeError> {
        let certificate = Arc::new(challenge_certificate(domain, key.digest().as_ref())?);
        let mut certificates = BTreeMap::clone(&self.0.load());
        certificates.insert(domain.to_ascii_lowercase(), certificate);
        self.0.replace(certificates);
        Ok(())
    }

    /// Takes all proofs away: there is no order that they are for.
    pub(super) fn clear(&self) {
        self.0.replace(BTreeMap::new());
    }
}

/// A certificate that says that this node knows the challenge (RFC 8737, 3).
fn challenge_certificate(domain: &str, digest: &[u8]) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(vec![domain.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let certificate = params.self_signed(&key)?;
    let chain = vec![certificate.der().clone()];
    let keys = ring::default_provider().key_provider;
    // Not compared with the certificate, which has an extension that webpki knows nothing of.
    Ok(CertifiedKey::new(chain, keys.load_private_key(key.into())?))
}

/// Chooses what to answer.
#[derive(Debug)]
pub(super) struct CertResolver {
    /// The node's certificate; without one clients are refused.
    certificate: Option<Arc<CertifiedKey>>,
    challenges: Challenges,
}

impl CertResolver {
    pub(super) fn new(certificate: Option<Arc<CertifiedKey>>, challenges: Challenges) -> Self {
        Self {
            certificate,
            challenges,
        }
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut protocols = hello.alpn().into_iter().flatten();
        // A CA asks for nothing else.
        if protocols.next() == Some(ACME_TLS_ALPN) && protocols.next().is_none() {
            let domain = hello.server_name()?.to_ascii_lowercase();
            return self.challenges.0.load().get(&domain).cloned();
        }
        self.certificate.clone()
    }
}
