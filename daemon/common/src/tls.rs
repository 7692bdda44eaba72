//! TLS configuration for the listeners, with certificates from PEM files or from an ACME CA.

mod certificate;
mod names;

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, ServerConfig,
    crypto::{CryptoProvider, aws_lc_rs},
    server::{ResolvesServerCert, WantsServerCert},
};
use tokio_rustls::TlsAcceptor;
use x509_parser::{certificate::X509Certificate, public_key::PublicKey, x509::X509Version};

pub use certificate::CertificateHolder;
pub use names::CertificateNames;

use crate::{
    pem::{self, PemError},
    text_file::redact_path,
};

/// Paths of the PEM files with the certificate and its key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsPaths {
    /// The certificate chain, leaf first.
    pub cert: PathBuf,
    /// The private key of the leaf.
    pub key: PathBuf,
}

/// Error from loading the TLS certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is not valid PEM, or has the wrong content.
    #[error("{setting_name} = {:?} cannot be used: {reason}", redact_path(path))]
    UnusableFile {
        /// Name of the setting.
        setting_name: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Description of the problem.
        reason: String,
    },
    /// The certificate's X.509 version is not 3.
    #[error("tls.cert is an X.509 certificate of version {0}, but TLS requires version 3")]
    UnsupportedX509Version(u32),
    /// The key type is unsupported. Holds the size of the certificate's RSA key in bits, if it has
    /// one.
    #[error(
        "tls.key is damaged or of an unsupported type{}: supported types are RSA of 2048 to 8192 \
         bits, P-256, P-384, P-521 and Ed25519. `openssl genpkey -algorithm EC -pkeyopt \
         ec_paramgen_curve:P-256` creates such a key, which needs a new certificate",
        .0.map(|bits| format!(" (the certificate is for RSA of {bits} bits)")).unwrap_or_default()
    )]
    UnsupportedKeyType(Option<usize>),
    /// The key does not match the first certificate.
    #[error(
        "tls.cert and tls.key cannot be used together: the key does not match the first \
         certificate, which must be the server's own. Compare `openssl x509 -noout -pubkey -in \
         CERT` with `openssl pkey -pubout -in KEY`"
    )]
    KeyMismatch,
    /// Certificate and key cannot be used for another reason.
    #[error("tls.cert and tls.key cannot be used together: {0}")]
    InvalidCertKeyPair(#[from] rustls::Error),
}

/// Validity period of a certificate, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidityPeriod {
    /// Start of the period, inclusive.
    pub not_before: i64,
    /// End of the period, inclusive.
    pub not_after: i64,
}

impl ValidityPeriod {
    /// Returns whether the certificate is valid at `now`.
    pub fn contains(self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// Returns whether less than a week remains, or less than a twelfth of the lifetime if that is
    /// shorter. By then, renewal must have been failing for a long time.
    pub fn expires_soon(self, now: i64) -> bool {
        const SECONDS_PER_WEEK: i64 = 7 * 86_400;
        self.not_after - now < SECONDS_PER_WEEK.min((self.not_after - self.not_before) / 12)
    }

    /// Returns the validity period of `certificate`.
    pub fn from_certificate(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        Self {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        }
    }
}

/// A server certificate that is ready for TLS handshakes.
#[derive(Clone)]
pub struct ServerCert {
    /// TLS acceptor that presents this certificate.
    pub tls_acceptor: TlsAcceptor,
    /// Validity period. `None` if there is no certificate for any of `acme.domains` yet, or it
    /// could not be parsed.
    pub validity: Option<ValidityPeriod>,
    /// Names that the certificate covers.
    pub names: CertificateNames,
    /// Fingerprints of the certificate and key files at load time, for detecting renewals.
    pub file_fingerprints: CertFileFingerprints,
}

impl ServerCert {
    /// Creates an acceptor that lets `resolver` choose the certificate for each client, and that
    /// offers the ALPN `protocol` in addition to HTTP/1.1.
    pub fn with_resolver(
        resolver: Arc<dyn ResolvesServerCert>,
        protocol: &[u8],
        validity: Option<ValidityPeriod>,
        names: CertificateNames,
    ) -> Result<Self, rustls::Error> {
        let mut config = server_config_builder()?.with_cert_resolver(resolver);
        config.alpn_protocols = vec![ALPN_HTTP1.to_vec(), protocol.to_vec()];
        Ok(Self {
            tls_acceptor: TlsAcceptor::from(Arc::new(config)),
            validity,
            names,
            file_fingerprints: CertFileFingerprints::NONE,
        })
    }
}

/// ALPN identifier of HTTP/1.1.
const ALPN_HTTP1: &[u8] = b"http/1.1";

fn server_config_builder() -> Result<ConfigBuilder<ServerConfig, WantsServerCert>, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_no_client_auth())
}

/// Returns the bundled CA certificates that browsers trust, and those of the system. `SSL_CERT_FILE`
/// and `SSL_CERT_DIR` replace the system's.
pub fn public_ca_roots() -> RootCertStore {
    let system = rustls_native_certs::load_native_certs();
    if let Some(error) = system.errors.first() {
        tracing::warn!(%error, "failed to read some of the system's CA certificates");
    }
    let (mut store, bundled) = (RootCertStore::empty(), webpki_roots::TLS_SERVER_ROOTS);
    store.add_parsable_certificates(system.certs);
    store.roots.retain(|root| !bundled.contains(root));
    store.extend(bundled.iter().cloned());
    store
}

/// Returns only the CA certificates in `ca_file`, or the public ones if there is no file.
pub fn trusted_roots(ca_file: Option<&Path>) -> Result<RootCertStore, String> {
    ca_file.map_or_else(|| Ok(public_ca_roots()), load_root_store)
}

/// Builds a TLS client configuration that trusts the CA certificates in `roots`.
pub fn client_config(roots: RootCertStore) -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    Ok(builder.with_no_client_auth())
}

/// Inode, size and modification time of the certificate and key files, for detecting changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertFileFingerprints([Option<(u64, u64, i64, i64)>; 2]);

impl CertFileFingerprints {
    /// Fingerprints of a certificate that does not come from files.
    const NONE: Self = Self([None; 2]);

    /// Reads the current fingerprints of the certificate and key files.
    pub fn read(tls: &TlsPaths) -> Self {
        let stamp = |path: &Path| {
            let metadata = std::fs::metadata(path).ok()?;
            Some((
                metadata.ino(),
                metadata.len(),
                metadata.mtime(),
                metadata.mtime_nsec(),
            ))
        };
        Self([stamp(&tls.cert), stamp(&tls.key)])
    }
}

/// Counters of certificate renewals and failures.
#[derive(Debug, Default)]
pub struct CertificateMetrics {
    renewal_count: AtomicU64,
    failure_count: AtomicU64,
    has_unusable_cert_files: AtomicBool,
}

impl CertificateMetrics {
    /// Records that a new certificate was installed.
    pub fn record_renewal(&self) {
        self.mark_files_usable();
        self.renewal_count.fetch_add(1, Relaxed);
    }

    /// Records that a new certificate was found but cannot be used.
    pub fn record_failure(&self) {
        self.failure_count.fetch_add(1, Relaxed);
        self.has_unusable_cert_files.store(true, Relaxed);
    }

    /// Records that the certificate and key files on disk match the installed certificate again.
    pub fn mark_files_usable(&self) {
        self.has_unusable_cert_files.store(false, Relaxed);
    }

    /// Returns whether the configured TLS files currently hold an unusable certificate or key.
    pub fn has_unusable_cert_files(&self) -> bool {
        self.has_unusable_cert_files.load(Relaxed)
    }

    /// Returns the number of certificates installed since startup, including the first, and the
    /// number of failures.
    pub fn renewal_and_failure_counts(&self) -> (u64, u64) {
        (
            self.renewal_count.load(Relaxed),
            self.failure_count.load(Relaxed),
        )
    }
}

/// Loads the CA certificates in a PEM file into a root store.
pub fn load_root_store(file: &Path) -> Result<RootCertStore, String> {
    let found = pem::read(file).and_then(|text| pem::parse_certificates(&text));
    let found = found.map_err(|error| error.to_string())?;
    let mut roots = RootCertStore::empty();
    for root in found {
        let added = roots.add(root);
        added.map_err(|error| format!("the file contains an invalid certificate: {error}"))?;
    }
    Ok(roots)
}

/// Loads the configured certificate and key. Returns `None` if TLS is not configured.
pub fn load_server_cert(tls: Option<&TlsPaths>) -> Result<Option<ServerCert>, TlsError> {
    let Some(tls) = tls else { return Ok(None) };
    // Take the stamps before reading, so that a concurrent change is detected later.
    let file_fingerprints = CertFileFingerprints::read(tls);
    let file = |setting_name, path: &Path, error: PemError| TlsError::UnusableFile {
        setting_name,
        path: path.to_owned(),
        reason: error.to_string(),
    };
    let chain = pem::read(&tls.cert)
        .and_then(|text| pem::parse_certificates(&text))
        .map_err(|error| file("tls.cert", &tls.cert, error))?;
    let leaf = x509_parser::parse_x509_certificate(&chain[0]);
    let rsa_bits = match leaf.as_ref().map(|(_, it)| it.public_key().parsed()) {
        Ok(Ok(PublicKey::RSA(key))) => Some(key.key_size()),
        _ => None,
    };
    // rustls may still accept a certificate that this parser cannot read.
    let leaf = leaf.ok().map(|(_, leaf)| {
        (
            leaf.version,
            ValidityPeriod::from_certificate(&leaf),
            CertificateNames::from_certificate(&leaf),
        )
    });
    if let Some((version, ..)) = &leaf
        && *version != X509Version::V3
    {
        return Err(TlsError::UnsupportedX509Version(version.0 + 1));
    }
    let (validity, names) = leaf.map(|(_, validity, names)| (validity, names)).unzip();
    let key = pem::read(&tls.key)
        .and_then(|text| pem::parse_private_key(&text))
        .map_err(|error| file("tls.key", &tls.key, error))?;
    let config = server_config_builder()?.with_single_cert(chain, key);
    let mut config = config.map_err(|error| match error {
        rustls::Error::General(_) => TlsError::UnsupportedKeyType(rsa_bits),
        rustls::Error::InconsistentKeys(_) => TlsError::KeyMismatch,
        error => TlsError::InvalidCertKeyPair(error),
    })?;
    config.alpn_protocols = vec![ALPN_HTTP1.to_vec()];
    let tls_acceptor = TlsAcceptor::from(Arc::new(config));
    Ok(Some(ServerCert {
        tls_acceptor,
        validity,
        names: names.unwrap_or_default(),
        file_fingerprints,
    }))
}

/// Returns the cryptography for TLS.
pub fn crypto_provider() -> CryptoProvider {
    aws_lc_rs::default_provider()
}
