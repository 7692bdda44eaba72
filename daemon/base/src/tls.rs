//! TLS for the listeners: certificate and key from PEM files, or as a CA gives them.

mod certificate;

use std::{
    net::IpAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, ServerConfig,
    crypto::ring,
    server::{ResolvesServerCert, WantsServerCert},
};
use tokio_rustls::TlsAcceptor;
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName, public_key::PublicKey, x509::X509Version,
};

pub use certificate::Certificate;

use crate::{
    pem::{self, PemError},
    text_file::redact_path,
};

/// A certificate and its key, both in PEM files.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsPaths {
    /// The certificate chain, leaf first.
    pub cert: PathBuf,
    /// The private key of the leaf.
    pub key: PathBuf,
}

/// Why TLS cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is no PEM, or not what it is to be.
    #[error("{key} = {:?} cannot be used: {reason}", redact_path(path))]
    File {
        /// The configuration's key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The certificate is of another version of X.509 than 3.
    #[error("tls.cert is an X.509 certificate of version {0}, and TLS takes version 3 alone")]
    Version(u32),
    /// The key is of no supported type; the size is that of the certificate's RSA key.
    #[error(
        "tls.key is damaged or of an unsupported type{}: supported are RSA of 2048 to 4096 bits, P-256, \
         P-384 and Ed25519. `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256` makes one, \
         which needs a new certificate",
        .0.map(|bits| format!(" (the certificate is for RSA of {bits} bits)")).unwrap_or_default()
    )]
    KeyType(Option<usize>),
    /// The key is not that of the first certificate.
    #[error(
        "tls.cert and tls.key cannot be used together: the key is not that of the first certificate, \
         which must be the server's own. Compare `openssl x509 -noout -pubkey -in CERT` with `openssl \
         pkey -pubout -in KEY`"
    )]
    Mismatch,
    /// Certificate and key cannot be used for another reason.
    #[error("tls.cert and tls.key cannot be used together: {0}")]
    InvalidPair(#[from] rustls::Error),
}

/// When a certificate is valid, unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub not_before: i64,
    /// The last second.
    pub not_after: i64,
}

impl Validity {
    /// Whether it has begun and has not ended.
    pub fn contains(self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// Whether it ends soon: within a week, or the last twelfth of a short life. Its renewal has failed
    /// for long by then.
    pub fn expires_soon(self, now: i64) -> bool {
        const WEEK: i64 = 7 * 86_400;
        self.not_after - now < WEEK.min((self.not_after - self.not_before) / 12)
    }

    /// That of a certificate.
    pub fn from_certificate(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        Self {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        }
    }
}

/// A certificate that can be shown.
#[derive(Clone)]
pub struct ServerCert {
    /// Accepts TLS with it.
    pub acceptor: TlsAcceptor,
    /// When it is valid; `None` if there is none yet, or if that cannot be read.
    pub validity: Option<Validity>,
    /// A name or an address that it is for, if it was read from files and says so.
    pub name: Option<String>,
    /// The files it was read from.
    pub file_stamps: FileStamps,
}

impl ServerCert {
    /// What `answers` chooses for each client, of whom some speak another protocol than HTTP.
    pub fn with_resolver(
        resolver: Arc<dyn ResolvesServerCert>,
        protocol: &[u8],
        validity: Option<Validity>,
    ) -> Result<Self, rustls::Error> {
        let mut config = builder()?.with_cert_resolver(resolver);
        config.alpn_protocols = vec![ALPN_HTTP1.to_vec(), protocol.to_vec()];
        Ok(Self {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            validity,
            name: None,
            file_stamps: FileStamps::NONE,
        })
    }
}

/// What clients speak, as TLS calls it.
const ALPN_HTTP1: &[u8] = b"http/1.1";

fn builder() -> Result<ConfigBuilder<ServerConfig, WantsServerCert>, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_no_client_auth())
}

/// What a client goes by that knows servers by these authorities.
pub fn client_config(roots: RootCertStore) -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    Ok(builder.with_no_client_auth())
}

/// What tells a renewed file from the one before, for certificate and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamps([Option<(u64, u64, i64, i64)>; 2]);

impl FileStamps {
    /// Those of a certificate that is in no file.
    const NONE: Self = Self([None; 2]);

    /// The files as they are now.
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

/// What operators see of the certificates that were shown.
#[derive(Debug, Default)]
pub struct CertificateMetrics {
    renewals: AtomicU64,
    failures: AtomicU64,
    unusable: AtomicBool,
}

impl CertificateMetrics {
    /// Another one is shown.
    pub fn record_renewal(&self) {
        self.clear_unusable();
        self.renewals.fetch_add(1, Relaxed);
    }

    /// Another one was there and cannot be shown.
    pub fn record_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
        self.unusable.store(true, Relaxed);
    }

    /// The files hold what is shown.
    pub fn clear_unusable(&self) {
        self.unusable.store(false, Relaxed);
    }

    /// Whether the files hold something that cannot be shown.
    pub fn is_unusable(&self) -> bool {
        self.unusable.load(Relaxed)
    }

    /// How many were shown since the start, the first included, and how many could not be.
    pub fn counts(&self) -> (u64, u64) {
        (self.renewals.load(Relaxed), self.failures.load(Relaxed))
    }
}

/// The authorities that a PEM file names.
pub fn load_root_store(file: &Path) -> Result<RootCertStore, String> {
    let found = pem::read(file).and_then(|text| pem::certificates(&text));
    let found = found.map_err(|error| error.to_string())?;
    let mut roots = RootCertStore::empty();
    for root in found {
        let added = roots.add(root);
        added.map_err(|error| format!("a certificate in it is none: {error}"))?;
    }
    Ok(roots)
}

/// Reads the configured certificate; `None` if there is none.
pub fn acceptor(tls: Option<&TlsPaths>) -> Result<Option<ServerCert>, TlsError> {
    let Some(tls) = tls else { return Ok(None) };
    // Before they are read: a change in between shall be seen as one.
    let file_stamps = FileStamps::read(tls);
    let file = |key, path: &Path, error: PemError| TlsError::File {
        key,
        path: path.to_owned(),
        reason: error.to_string(),
    };
    let chain = pem::read(&tls.cert)
        .and_then(|text| pem::certificates(&text))
        .map_err(|error| file("tls.cert", &tls.cert, error))?;
    let leaf = x509_parser::parse_x509_certificate(&chain[0]);
    let rsa_bits = leaf
        .as_ref()
        .ok()
        .and_then(|(_, leaf)| match leaf.public_key().parsed() {
            Ok(PublicKey::RSA(key)) => Some(key.key_size()),
            _ => None,
        });
    // One that this parser cannot read may still do.
    let leaf = leaf.ok().map(|(_, leaf)| {
        (
            leaf.version,
            Validity::from_certificate(&leaf),
            subject_alt_name(&leaf),
        )
    });
    if let Some((version, ..)) = &leaf
        && *version != X509Version::V3
    {
        return Err(TlsError::Version(version.0 + 1));
    }
    let (validity, name) = leaf.map(|(_, validity, name)| (validity, name)).unzip();
    let key = pem::read(&tls.key)
        .and_then(|text| pem::private_key(&text))
        .map_err(|error| file("tls.key", &tls.key, error))?;
    let config = builder()?.with_single_cert(chain, key);
    let mut config = config.map_err(|error| match error {
        rustls::Error::General(_) => TlsError::KeyType(rsa_bits),
        rustls::Error::InconsistentKeys(_) => TlsError::Mismatch,
        error => TlsError::InvalidPair(error),
    })?;
    config.alpn_protocols = vec![ALPN_HTTP1.to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    Ok(Some(ServerCert {
        acceptor,
        validity,
        name: name.flatten(),
        file_stamps,
    }))
}

/// A name that a certificate is for, else an address. Of all names below a domain it gives one.
fn subject_alt_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let names = certificate.subject_alternative_name().ok()??;
    let names = || names.value.general_names.iter();
    let host = names().find_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.replacen('*', "tidings", 1)),
        _ => None,
    });
    host.or_else(|| {
        names().find_map(|name| match name {
            GeneralName::IPAddress(ip) => {
                let v4 = <[u8; 4]>::try_from(*ip).map(IpAddr::from);
                let ip = v4.or_else(|_| <[u8; 16]>::try_from(*ip).map(IpAddr::from));
                ip.ok().map(|ip| ip.to_string())
            }
            _ => None,
        })
    })
}
