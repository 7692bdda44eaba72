//! A node's TLS identity: a short-lived certificate for its name, and the mutual TLS configuration.
//!
//! The certificate is issued from the cluster key at startup and renewed while the node runs.

use std::{
    fmt,
    sync::{Arc, PoisonError, RwLock},
    time::{Duration, SystemTime},
};

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::{
    ClientConfig, ServerConfig, SignatureScheme,
    client::ResolvesClientCert,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName},
    server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier},
    sign::CertifiedKey,
};

use crate::key::{ClusterKey, KeyError};

/// Validity period of a node certificate.
pub(crate) const CERT_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Interval between certificate renewals. Established links are not affected.
pub(crate) const CERT_RENEW_INTERVAL: Duration = Duration::from_secs(8 * 3600);
/// Maximum time by which a peer's clock may be behind ours.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// DNS name in every node certificate, used as the server name when dialing an unknown node.
pub(crate) const CLUSTER_SERVER_NAME: &str = "cluster.tidings.internal";
/// ALPN identifier, so that no other protocol is mistaken for a cluster link.
const ALPN_PROTOCOL: &[u8] = b"tidings-cluster/1";

/// A node's TLS identity: its certificate, which is issued from the cluster key and renewed
/// periodically.
pub(crate) struct TlsIdentity {
    cluster_key: ClusterKey,
    node_name: String,
    crypto_provider: Arc<CryptoProvider>,
    current_certificate: RwLock<Arc<CertifiedKey>>,
}

impl TlsIdentity {
    /// Creates the identity of `node`, and issues its first certificate.
    pub(crate) fn new(cluster_key: ClusterKey, node: &str) -> Result<Arc<Self>, KeyError> {
        let crypto_provider = Arc::new(rustls::crypto::ring::default_provider());
        let issued = issue_certificate(&cluster_key, node, &crypto_provider)?;
        Ok(Arc::new(Self {
            cluster_key,
            node_name: node.to_owned(),
            crypto_provider,
            current_certificate: RwLock::new(Arc::new(issued)),
        }))
    }

    /// Issues a new certificate for future links.
    pub(crate) fn renew_certificate(&self) -> Result<(), KeyError> {
        let issued = issue_certificate(&self.cluster_key, &self.node_name, &self.crypto_provider)?;
        *self
            .current_certificate
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Arc::new(issued);
        Ok(())
    }

    fn current_certificate(&self) -> Arc<CertifiedKey> {
        self.current_certificate
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns the TLS configuration for accepting links: TLS 1.3, with a client certificate signed
    /// by the cluster key.
    pub(crate) fn server_config(self: &Arc<Self>) -> Result<ServerConfig, KeyError> {
        let roots = Arc::new(self.cluster_key.root_store()?);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots, self.crypto_provider.clone())
                .build()
                .map_err(KeyError::from_certificate_error)?;
        let mut config = ServerConfig::builder_with_provider(self.crypto_provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(KeyError::from_certificate_error)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.clone());
        config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
        // A resumed session would be trusted for as long as the ticket, not the certificate.
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Returns the TLS configuration for dialing.
    pub(crate) fn client_config(self: &Arc<Self>) -> Result<ClientConfig, KeyError> {
        let mut config = ClientConfig::builder_with_provider(self.crypto_provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(KeyError::from_certificate_error)?
            .with_root_certificates(self.cluster_key.root_store()?)
            .with_client_cert_resolver(self.clone());
        config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }
}

/// Returns whether a peer's certificate, already verified against the cluster key, was issued for
/// `node`.
pub(crate) fn is_certificate_for_node(certificates: &[CertificateDer<'_>], node: &str) -> bool {
    let Some(leaf) = certificates.first() else {
        return false;
    };
    let Ok(name) = ServerName::try_from(node_dns_name(node)) else {
        return false;
    };
    webpki::EndEntityCert::try_from(leaf)
        .is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Returns the DNS name that stands for `node` in certificates.
fn node_dns_name(node: &str) -> String {
    format!("{node}.node.tidings.internal")
}

fn issue_certificate(
    key: &ClusterKey,
    node: &str,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, KeyError> {
    let signer = key.signing_authority();
    let mut params =
        CertificateParams::new(vec![node_dns_name(node), CLUSTER_SERVER_NAME.to_owned()])
            .map_err(KeyError::from_certificate_error)?;
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, node);
    params.distinguished_name = name;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let now = SystemTime::now();
    params.not_before = (now - MAX_CLOCK_SKEW).into();
    params.not_after = (now + CERT_LIFETIME).into();
    let key_pair = KeyPair::generate().map_err(KeyError::from_certificate_error)?;
    let issuer = Issuer::from_params(&signer.params, &signer.key);
    let certificate = params
        .signed_by(&key_pair, &issuer)
        .map_err(KeyError::from_certificate_error)?;
    let private = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key_pair.serialize_der()));
    let private = provider
        .key_provider
        .load_private_key(private)
        .map_err(KeyError::from_certificate_error)?;
    Ok(CertifiedKey::new(vec![certificate.der().clone()], private))
}

impl ResolvesServerCert for TlsIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current_certificate())
    }
}

impl ResolvesClientCert for TlsIdentity {
    fn resolve(
        &self,
        _issuers: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.current_certificate())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({:?})", self.node_name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_valid_only_for_its_node() {
        let key = ClusterKey::from_pem(&ClusterKey::generate().unwrap()).unwrap();
        let identity = TlsIdentity::new(key, "gw-1").unwrap();
        let before = identity.current_certificate();
        assert!(is_certificate_for_node(&before.cert, "gw-1"));
        assert!(!is_certificate_for_node(&before.cert, "gw-2"));
        assert!(!is_certificate_for_node(&before.cert, ""));
        assert!(!is_certificate_for_node(&[], "gw-1"));
        identity.renew_certificate().unwrap();
        let after = identity.current_certificate();
        assert_ne!(before.cert, after.cert);
        assert!(is_certificate_for_node(&after.cert, "gw-1"));
    }
}
