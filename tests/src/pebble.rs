//! A CA that speaks ACME: Let's Encrypt's own for tests, as Debian has it.
//!
//! `tests/run --setup` unpacks it; else it is looked for in the path.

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

/// What it logs once it listens.
const LISTENING_LOG_LINE: &str = "ACME directory available";

/// How many of a hundred good nonces it refuses, as CAs do now and then.
const NONCE_REJECT_PERCENT: &str = "5";

/// How long it may take until then: it makes RSA keys first, for which a busy machine needs long.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running CA. Dropping it ends it.
pub struct Pebble {
    /// Ends before `home`, which holds its log.
    process: Process,
    dir: TempDir,
    /// How its own server is known.
    certificate: Certificate,
    ports: [u16; 2],
}

impl Pebble {
    /// Starts one that looks for proofs at this port of `localhost`, and whose certificates are valid
    /// for so many seconds.
    pub async fn start(challenge_port: u16, validity_secs: u64) -> Pebble {
        Pebble::start_on(port::free(), challenge_port, validity_secs).await
    }

    /// The same on a port that a node was told before.
    pub async fn start_on(port: u16, challenge_port: u16, validity_secs: u64) -> Pebble {
        Pebble::run(
            port,
            challenge_port,
            validity_secs,
            (None, NONCE_REJECT_PERCENT),
        )
        .await
    }

    /// One that gives accounts to its customers alone: this one, with this key.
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

    /// One that refuses no request by chance, for who counts them.
    pub async fn without_nonce_rejects(challenge_port: u16) -> Pebble {
        Pebble::run(port::free(), challenge_port, 86_400, (None, "0")).await
    }

    async fn run(
        port: u16,
        challenge_port: u16,
        validity_secs: u64,
        (external_accounts, nonce_reject_percent): (Option<Value>, &str),
    ) -> Pebble {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let certificate = Certificate::new();
        let ports = [port, port::free()];
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("the test's folder can be written");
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
            // Every order is proved.
            .env("PEBBLE_AUTHZREUSE", "0")
            .env("PEBBLE_WFE_NONCEREJECT", nonce_reject_percent);
        let mut process = Process::spawn("pebble", command, &dir.path().join("log"));
        let listens = |log: &str| log.contains(LISTENING_LOG_LINE).then_some(());
        process
            .wait_for(LISTENING_LOG_LINE, START_TIMEOUT, listens)
            .await;
        // It says so a moment before it does.
        for port in ports {
            eventually("pebble takes connections", async || {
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

    /// Where it lists what it offers.
    pub fn directory(&self) -> String {
        directory(self.ports[0])
    }

    /// The file with the authority that its own server is known by.
    pub fn ca_file(&self) -> String {
        let path = self.dir.path().join("authority.pem");
        fs::write(&path, &self.certificate.ca_pem).expect("the test's folder can be written");
        path.to_str().expect("a path in UTF-8").to_owned()
    }

    /// Clients that trust what it issues.
    pub async fn trust(&self) -> TlsClient {
        let address = format!("127.0.0.1:{}", self.ports[1]);
        let stream = self.certificate.connect(&address).await;
        let mut http = RawHttp::from_stream(stream, "localhost");
        let root = http.request("GET", "/roots/0", &[], b"").await;
        assert_eq!(root.status, 200);
        TlsClient::new(root.text())
    }

    /// How its own server is known.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Where its own server listens.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// All that it has said.
    pub fn log(&self) -> String {
        self.process.log()
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        // It does not end well on SIGTERM.
        self.process.kill9();
    }
}

/// Where one on this port lists what it offers.
pub fn directory(port: u16) -> String {
    format!("https://localhost:{port}/dir")
}
