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
use crate::{RawHttp, eventually, port};

/// Logged by Pebble once it listens.
const LISTENING_LOG_LINE: &str = "ACME directory available";

/// Percentage of valid nonces that Pebble rejects, as real CAs occasionally do.
const NONCE_REJECT_PERCENT: &str = "5";

/// Time allowed for startup. Pebble first generates RSA keys, which is slow on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Pebble, killed on drop.
pub struct Pebble {
    /// Declared before `dir`, so that it stops before its log is removed.
    process: Process,
    dir: TempDir,
    /// Certificate of Pebble's own HTTPS server.
    certificate: Certificate,
    ports: [u16; 2],
}

impl Pebble {
    /// Starts a CA that validates challenges at `localhost:challenge_port`, and issues certificates
    /// valid for `validity_secs`.
    pub async fn start(challenge_port: u16, validity_secs: u64) -> Pebble {
        Pebble::start_on(port::free(), challenge_port, validity_secs).await
    }

    /// Like [`Pebble::start`], on a port that a node is already configured with.
    pub async fn start_on(port: u16, challenge_port: u16, validity_secs: u64) -> Pebble {
        Pebble::run(
            port,
            challenge_port,
            validity_secs,
            (None, NONCE_REJECT_PERCENT),
        )
        .await
    }

    /// Starts a CA that requires external account binding with this key id and key.
    pub async fn with_external_account(challenge_port: u16, (name, key): (&str, &str)) -> Pebble {
        let external_accounts = Some(json!({ name: key }));
        Pebble::run(
            port::free(),
            challenge_port,
            86_400,
            (external_accounts, NONCE_REJECT_PERCENT),
        )
        .await
    }

    /// Starts a CA that never rejects valid nonces, for tests that count requests.
    pub async fn without_nonce_rejects(challenge_port: u16) -> Pebble {
        Pebble::run(port::free(), challenge_port, 86_400, (None, "0")).await
    }

    async fn run(
        port: u16,
        challenge_port: u16,
        validity_secs: u64,
        (external_accounts, nonce_reject_percent): (Option<Value>, &str),
    ) -> Pebble {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let certificate = Certificate::new();
        let ports = [port, port::free()];
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("failed to write Pebble's configuration");
            path.to_str().expect("a path in UTF-8").to_owned()
        };
        let [api, management] = ports.map(|port| format!("127.0.0.1:{port}"));
        let settings = json!({ "pebble": {
            "listenAddress": api,
            "managementListenAddress": management,
            "certificate": file("chain.pem", &certificate.chain),
            "privateKey": file("key.pem", &certificate.key),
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
            .wait_for(LISTENING_LOG_LINE, START_TIMEOUT, listens)
            .await;
        // Pebble logs this shortly before it actually listens.
        for port in ports {
            eventually("pebble accepts connections", async || {
                TcpStream::connect(("127.0.0.1", port)).await.is_ok()
            })
            .await;
        }
        Pebble {
            process,
            dir,
            certificate,
            ports,
        }
    }

    /// Returns the ACME directory URL.
    pub fn directory(&self) -> String {
        directory(self.ports[0])
    }

    /// Returns the path of the CA certificate that verifies Pebble's own HTTPS server.
    pub fn ca_file(&self) -> String {
        let path = self.dir.path().join("authority.pem");
        fs::write(&path, &self.certificate.ca_pem).expect("failed to write the CA certificate");
        path.to_str().expect("a path in UTF-8").to_owned()
    }

    /// Returns a TLS client that trusts the certificates Pebble issues.
    pub async fn trust(&self) -> TlsClient {
        let address = format!("127.0.0.1:{}", self.ports[1]);
        let stream = self.certificate.connect(&address).await;
        let mut http = RawHttp::from_stream(stream, "localhost");
        let root = http.request("GET", "/roots/0", &[], b"").await;
        assert_eq!(root.status, 200);
        TlsClient::new(root.text())
    }

    /// Returns the certificate of Pebble's own HTTPS server.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Returns the address of the ACME server.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// Returns Pebble's output so far.
    pub fn log(&self) -> String {
        self.process.log()
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        // Pebble does not exit cleanly on SIGTERM.
        self.process.kill9();
    }
}

/// Returns the ACME directory URL of a CA on `port`.
pub fn directory(port: u16) -> String {
    format!("https://localhost:{port}/dir")
}
