//! A node's TLS identity: a short-lived certificate for its name, and the mutual TLS configuration.
//!
//! The certificate is issued from the cluster key when a handshake needs it. It therefore follows
//! any correction of the clock, and shows the node's time to `tidings doctor`.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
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
/// Time for which a certificate is reused, which bounds the work that handshakes can cause.
const CERT_REUSE_PERIOD: Duration = Duration::from_secs(1);
/// Maximum time by which a peer's clock may be behind ours.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// DNS name in every node certificate, used as the server name when dialing an unknown node.
pub(crate) const CLUSTER_SERVER_NAME: &str = "cluster.tidings.internal";
/// ALPN identifier, so that no other protocol is mistaken for a cluster link.
const ALPN_PROTOCOL: &[u8] = b"tidings-cluster/1";

/// A node's TLS identity: its certificate, which is issued from the cluster key.
pub(crate) struct TlsIdentity {
    cluster_key: ClusterKey,
    node_name: String,
    crypto_provider: Arc<CryptoProvider>,
    /// The latest certificate, and its issue time.
    latest_certificate: Mutex<(Arc<CertifiedKey>, SystemTime)>,
}

impl TlsIdentity {
    /// Creates the identity of `node`, and issues its first certificate.
    pub(crate) fn new(cluster_key: ClusterKey, node: &str) -> Result<Arc<Self>, KeyError> {
        let crypto_provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let now = SystemTime::now();
        let issued = issue_certificate(&cluster_key, node, &crypto_provider, now)?;
        Ok(Arc::new(Self {
            cluster_key,
            node_name: node.to_owned(),
            crypto_provider,
            latest_certificate: Mutex::new((Arc::new(issued), now)),
        }))
    }

    /// Returns the certificate for a handshake at `now`.
    fn certificate_at(&self, now: SystemTime) -> Arc<CertifiedKey> {
        let mut latest = self.latest_certificate.lock();
        let (certificate, issued_at) = &mut *latest;
        if !(*issued_at..*issued_at + CERT_REUSE_PERIOD).contains(&now) {
            *issued_at = now;
            match issue_certificate(
                &self.cluster_key,
                &self.node_name,
                &self.crypto_provider,
                now,
            ) {
                Ok(issued) => *certificate = Arc::new(issued),
                Err(error) => tracing::error!(%error, "failed to renew the node certificate"),
            }
        }
        certificate.clone()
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
    now: SystemTime,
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
        Some(self.certificate_at(SystemTime::now()))
    }
}

impl ResolvesClientCert for TlsIdentity {
    fn resolve(
        &self,
        _issuers: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.certificate_at(SystemTime::now()))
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
        let before = identity.certificate_at(SystemTime::now());
        assert!(is_certificate_for_node(&before.cert, "gw-1"));
        assert!(!is_certificate_for_node(&before.cert, "gw-2"));
        assert!(!is_certificate_for_node(&before.cert, ""));
        assert!(!is_certificate_for_node(&[], "gw-1"));
        let after = identity.certificate_at(SystemTime::now() + CERT_REUSE_PERIOD);
        assert_ne!(before.cert, after.cert);
        assert!(is_certificate_for_node(&after.cert, "gw-1"));
    }

    #[test]
    fn certificate_follows_clock_steps_in_both_directions() {
        let key = ClusterKey::parse(&"a".repeat(32)).unwrap();
        let roots = Arc::new(key.root_store().unwrap());
        let identity = TlsIdentity::new(key, "gw-1").unwrap();
        let provider = identity.crypto_provider.clone();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let verifier = verifier.build().unwrap();
        for hours in [400_002, 400_000, 400_048] {
            let since_epoch = Duration::from_secs(hours * 3600);
            let now = SystemTime::UNIX_EPOCH + since_epoch;
            let issued = identity.certificate_at(now);
            let time = rustls::pki_types::UnixTime::since_unix_epoch(since_epoch);
            verifier
                .verify_client_cert(&issued.cert[0], &[], time)
                .unwrap();
            let reused = identity.certificate_at(now + CERT_REUSE_PERIOD / 2);
            assert_eq!(reused.cert, issued.cert);
        }
    }
}
