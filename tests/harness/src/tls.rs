//! A throwaway CA and server certificate, and TLS clients that trust only that CA.

use std::io;
use std::sync::Arc;

use rcgen::{CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::raw_http::AsyncStream;

/// A certificate and key for `localhost` and `127.0.0.1`, with the CA that issued them.
pub struct Certificate {
    /// Server certificate, in PEM.
    pub chain_pem: String,
    /// Private key of the server certificate, in PEM.
    pub key_pem: String,
    /// CA certificate in PEM, for clients that read it from a file.
    pub ca_pem: String,
    /// Client that trusts only this CA.
    trusting_client: TlsClient,
}

impl Certificate {
    /// Generates a certificate with a very long validity.
    pub fn new() -> Certificate {
        Certificate::with_params(|_| {})
    }

    /// Generates a certificate that became valid `days_ago` days ago and expires in `days_left`
    /// days.
    pub fn valid_for_days(days_ago: u32, days_left: u32) -> Certificate {
        Certificate::valid_between(-i64::from(days_ago), days_left.into())
    }

    /// Generates a certificate valid from `from` to `until`, both in days from now.
    pub fn valid_between(from: i64, until: i64) -> Certificate {
        let now = std::time::SystemTime::now();
        let day = |count: i64| {
            let seconds = std::time::Duration::from_secs(count.unsigned_abs() * 86_400);
            match count < 0 {
                true => now - seconds,
                false => now + seconds,
            }
        };
        Certificate::with_params(|params| {
            params.not_before = day(from).into();
            params.not_after = day(until).into();
        })
    }

    fn with_params(change: impl FnOnce(&mut CertificateParams)) -> Certificate {
        let mut params = CertificateParams::new(Vec::new()).expect("an empty name list is valid");
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        // OpenSSL treats a certificate as self-signed if its issuer name equals its subject.
        params
            .distinguished_name
            .push(DnType::CommonName, "authority of a test");
        let key = KeyPair::generate().expect("failed to generate a key");
        let ca_pem =
            CertifiedIssuer::self_signed(params, key).expect("failed to sign the CA certificate");
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let key = KeyPair::generate().expect("failed to generate a key");
        let mut params = CertificateParams::new(names).expect("invalid subject names");
        change(&mut params);
        let server = params
            .signed_by(&key, &ca_pem)
            .expect("failed to sign the server certificate");
        Certificate {
            chain_pem: server.pem(),
            key_pem: key.serialize_pem(),
            ca_pem: ca_pem.pem(),
            trusting_client: TlsClient::new(&ca_pem.pem()),
        }
    }

    /// Opens a TLS stream to `address`. Panics if the handshake fails.
    pub async fn open_tls_stream(&self, address: &str) -> Box<dyn AsyncStream> {
        let connected = self.trusting_client.connect(address).await;
        let (stream, _) =
            connected.unwrap_or_else(|e| panic!("TLS connection to {address} failed: {e}"));
        stream
    }

    /// Returns a rustls server config that presents this certificate.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        let chain = CertificateDer::pem_slice_iter(self.chain_pem.as_bytes());
        let chain = chain
            .collect::<Result<Vec<_>, _>>()
            .expect("invalid certificate PEM");
        let key = PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes()).expect("invalid key PEM");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions")
            .with_no_client_auth()
            .with_single_cert(chain, key);
        Arc::new(server.expect("invalid server certificate"))
    }

    /// Returns a TLS client that trusts this certificate's CA.
    pub fn trusting_client(&self) -> &TlsClient {
        &self.trusting_client
    }
}

impl Default for Certificate {
    fn default() -> Certificate {
        Certificate::new()
    }
}

/// A TLS client that trusts exactly one CA.
#[derive(Clone)]
pub struct TlsClient(Arc<ClientConfig>);

impl TlsClient {
    /// Creates a client that trusts the given PEM certificate.
    pub fn new(ca: &str) -> TlsClient {
        let ca = CertificateDer::from_pem_slice(ca.as_bytes()).expect("invalid CA PEM");
        let mut roots = RootCertStore::empty();
        roots.add(ca).expect("invalid CA certificate");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        TlsClient(Arc::new(client))
    }

    /// Returns a rustls client config that offers `protocol` through ALPN.
    pub fn config_with_alpn(&self, protocol: &str) -> ClientConfig {
        let mut client = (*self.0).clone();
        client.alpn_protocols = vec![protocol.into()];
        client
    }

    /// Connects to `address` with the server name `localhost`. Returns the stream and the server's
    /// leaf certificate.
    pub async fn connect(&self, address: &str) -> io::Result<(Box<dyn AsyncStream>, Vec<u8>)> {
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::try_from("localhost").expect("invalid server name");
        let connector = TlsConnector::from(self.0.clone());
        let stream = connector.connect(name, stream).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let leaf = chain.expect("server presented no certificate")[0].to_vec();
        Ok((Box::new(stream), leaf))
    }
}
