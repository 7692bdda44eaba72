//! Pebble, Let's Encrypt's ACME test CA, from the Debian package.
//!
//! `tests/run --setup` unpacks it; otherwise it is looked up in `PATH`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::process::Process;
use crate::tls::{Certificate, TlsClient};
use crate::tools::tool_path;
use crate::{RawHttpClient, eventually, port};

/// Text that Pebble logs when it starts listening.
const LISTENING_LOG_LINE: &str = "ACME directory available";

/// Percentage of valid nonces that Pebble rejects, as real CAs occasionally do.
const NONCE_REJECT_PERCENT: &str = "5";

/// Time allowed for startup. Pebble first generates RSA keys, which is slow on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Pebble, killed on drop.
pub struct PebbleAcmeServer {
    /// The Pebble process. Declared before `dir`, so that it stops before its log is removed.
    process: Process,
    dir: TempDir,
    /// Certificate of Pebble's own HTTPS server.
    https_certificate: Certificate,
    api_and_management_ports: [u16; 2],
}

impl PebbleAcmeServer {
    /// Starts a CA that validates challenges at `localhost:challenge_port`, and issues certificates
    /// valid for `validity_secs`.
    pub async fn start(challenge_port: u16, validity_secs: u64) -> PebbleAcmeServer {
        PebbleAcmeServer::start_on_port(port::find_free_port(), challenge_port, validity_secs).await
    }

    /// Like [`PebbleAcmeServer::start`], on a port that a node is already configured with.
    pub async fn start_on_port(
        port: u16,
        challenge_port: u16,
        validity_secs: u64,
    ) -> PebbleAcmeServer {
        PebbleAcmeServer::start_with_options(
            port,
            challenge_port,
            validity_secs,
            (None, NONCE_REJECT_PERCENT),
        )
        .await
    }

    /// Starts a CA that requires external account binding with this key id and key.
    pub async fn start_with_external_account(
        challenge_port: u16,
        (name, key): (&str, &str),
    ) -> PebbleAcmeServer {
        let external_accounts = Some(json!({ name: key }));
        PebbleAcmeServer::start_with_options(
            port::find_free_port(),
            challenge_port,
            86_400,
            (external_accounts, NONCE_REJECT_PERCENT),
        )
        .await
    }

    /// Starts a CA that never rejects valid nonces, for tests that count requests.
    pub async fn start_without_nonce_rejects(challenge_port: u16) -> PebbleAcmeServer {
        PebbleAcmeServer::start_with_options(
            port::find_free_port(),
            challenge_port,
            86_400,
            (None, "0"),
        )
        .await
    }

    async fn start_with_options(
        port: u16,
        challenge_port: u16,
        validity_secs: u64,
        (external_accounts, nonce_reject_percent): (Option<Value>, &str),
    ) -> PebbleAcmeServer {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let https_certificate = Certificate::new();
        let api_and_management_ports = [port, port::find_free_port()];
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("failed to write Pebble's configuration");
            path.to_str().expect("a path in UTF-8").to_owned()
        };
        let [api, management] = api_and_management_ports.map(|port| format!("127.0.0.1:{port}"));
        let settings = json!({ "pebble": {
            "listenAddress": api,
            "managementListenAddress": management,
            "certificate": file("chain.pem", &https_certificate.chain_pem),
            "privateKey": file("key.pem", &https_certificate.key_pem),
            "httpPort": 1,
            "tlsPort": challenge_port,
            "ocspResponderURL": "",
            "externalAccountBindingRequired": external_accounts.is_some(),
            "externalAccountMACKeys": external_accounts.unwrap_or_default(),
            "certificateValidityPeriod": validity_secs,
        }});
        let settings = file("pebble.json", &settings.to_string());
        let mut command = Command::new(tool_path("pebble"));
        command
            .args(["-strict", "-config", &settings])
            .env("PEBBLE_VA_NOSLEEP", "1")
            // Never reuse authorizations, so that every order is validated.
            .env("PEBBLE_AUTHZREUSE", "0")
            .env("PEBBLE_WFE_NONCEREJECT", nonce_reject_percent);
        let mut process = Process::spawn("pebble", command, &dir.path().join("log"));
        let listens = |log: &str| log.contains(LISTENING_LOG_LINE).then_some(());
        process
            .wait_for_log_match(LISTENING_LOG_LINE, START_TIMEOUT, listens)
            .await;
        // Pebble logs this shortly before it actually listens.
        for port in api_and_management_ports {
            eventually("pebble accepts connections", async || {
                TcpStream::connect(("127.0.0.1", port)).await.is_ok()
            })
            .await;
        }
        PebbleAcmeServer {
            process,
            dir,
            https_certificate,
            api_and_management_ports,
        }
    }

    /// Returns the ACME directory URL.
    pub fn acme_directory_url(&self) -> String {
        acme_directory_url(self.api_and_management_ports[0])
    }

    /// Returns the path of the CA certificate that verifies Pebble's own HTTPS server.
    pub fn ca_cert_path(&self) -> String {
        let path = self.dir.path().join("authority.pem");
        fs::write(&path, &self.https_certificate.ca_pem)
            .expect("failed to write the CA certificate");
        path.to_str().expect("a path in UTF-8").to_owned()
    }

    /// Returns a TLS client that trusts the certificates Pebble issues.
    pub async fn trusting_tls_client(&self) -> TlsClient {
        let address = format!("127.0.0.1:{}", self.api_and_management_ports[1]);
        let stream = self.https_certificate.open_tls_stream(&address).await;
        let mut http = RawHttpClient::from_stream(stream, "localhost");
        let root = http.request("GET", "/roots/0", &[], b"").await;
        assert_eq!(root.status, 200);
        TlsClient::new(root.text())
    }

    /// Returns the certificate of Pebble's own HTTPS server.
    pub fn https_certificate(&self) -> &Certificate {
        &self.https_certificate
    }

    /// Returns the address of the ACME server.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.api_and_management_ports[0])
    }

    /// Returns Pebble's output so far.
    pub fn log_output(&self) -> String {
        self.process.log()
    }
}

impl Drop for PebbleAcmeServer {
    fn drop(&mut self) {
        // Pebble does not exit cleanly on SIGTERM.
        self.process.force_kill();
    }
}

/// Returns the ACME directory URL of a CA on `port`.
pub fn acme_directory_url(port: u16) -> String {
    format!("https://localhost:{port}/dir")
}
