//! Test fixture: a container with the package installed and configured as documented.

use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::sio::SioClientBuilder;
use tidings_tests::{DebianContainer, RawHttpClient, SessionCreds, SioClient, machine};

/// Package version that is installed first.
pub(crate) const INITIAL_VERSION: &str = "0.1.0-1";

/// Package version to upgrade to.
pub(crate) const UPGRADE_VERSION: &str = "99.0.0-1";

/// API key with all scopes, passed as a systemd credential.
pub(crate) const INSTALLATION_API_KEY: &str = "a key for the whole site";

/// Timeout for any operation of the service.
pub(crate) const SERVICE_TIMEOUT: Duration = Duration::from_secs(30);

/// A container with the node's package installed.
pub(crate) struct Installation {
    pub(crate) container: DebianContainer,
    /// Addresses of the public and private listeners.
    pub(crate) public_address: String,
    pub(crate) private_address: String,
}

impl Installation {
    /// Installs the package into a fresh container, boots it, and configures the node without
    /// starting it.
    pub(crate) fn new() -> Installation {
        let mut container = DebianContainer::new();
        let package = container.copy_package(&machine::tidings_package_path(INITIAL_VERSION));
        container
            .run(&["dpkg", "--install", &package])
            .expect_success();
        container.boot();
        let site = Installation {
            container,
            public_address: free_loopback_address(),
            private_address: free_loopback_address(),
        };
        site.set_config_string("public", &site.public_address);
        site.set_config_string("private", &site.private_address);
        site.set_config_toml("connections_per_minute_per_ip", "0");
        site.container
            .write_file("/etc/credstore/tidings.auth.api_key", INSTALLATION_API_KEY);
        site
    }

    /// Like `Installation::new`, and starts the service.
    pub(crate) fn install_and_start() -> Installation {
        let site = Installation::new();
        site.container
            .run(&["systemctl", "start", "tidings"])
            .expect_success();
        site
    }

    /// Sets a string value in the configuration file.
    pub(crate) fn set_config_string(&self, key: &str, value: &str) {
        self.set_config_toml(key, &format!("\"{value}\""));
    }

    /// Sets the first setting called `key` in the configuration file to a raw TOML value.
    pub(crate) fn set_config_toml(&self, key: &str, value: &str) {
        let path = "/etc/tidings/tidings.toml";
        let text = self.container.read_file(path);
        let start = format!("{key} = ");
        let old = text.lines().find(|line| line.starts_with(&start));
        let old = old.unwrap_or_else(|| panic!("no {key}"));
        let new = text.replacen(old, &format!("{key} = {value}"), 1);
        self.container.write_file(path, &new);
    }

    /// Runs `systemctl`, asserts success, and returns its output.
    pub(crate) fn run_systemctl(&self, arguments: &[&str]) -> String {
        self.container
            .run(&[&["systemctl"], arguments].concat())
            .expect_success()
    }

    /// Returns the unit's `ActiveState`, such as `active`, `inactive` or `failed`.
    pub(crate) fn service_state(&self) -> String {
        self.container
            .systemd_unit_property("tidings", "ActiveState")
    }

    /// Sends a request to the private API, and returns the status and JSON body.
    pub(crate) async fn api_request(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let key = format!("Bearer {INSTALLATION_API_KEY}");
        let headers = [
            ("Authorization", key.as_str()),
            ("Content-Type", "application/json"),
        ];
        let body = match body {
            Value::Null => Vec::new(),
            body => body.to_string().into_bytes(),
        };
        let response = RawHttpClient::request_on_new_connection(
            &self.private_address,
            method,
            path,
            &headers,
            &body,
        )
        .await;
        (response.status, response.json())
    }

    /// Creates a session for `user`.
    pub(crate) async fn create_session(&self, user: &str) -> SessionCreds {
        let (status, response) = self
            .api_request("POST", "/api/v1/sessions", json!({"userId": user}))
            .await;
        assert_eq!(status, 201, "{response}");
        SessionCreds {
            session_id: response["sessionID"].as_str().expect("a string").to_owned(),
            user_id: user.to_owned(),
        }
    }

    /// Connects a client and subscribes it to its user's trades.
    pub(crate) async fn subscribe_to_trades(&self, session: &SessionCreds) -> SioClient {
        let connector = SioClientBuilder::new(&self.public_address).auth(session.auth_payload());
        let client = connector.connect().await;
        let mut client = client.expect("failed to connect with a valid session");
        let joined = client
            .emit_and_await_reply("subscribe:trades", Value::Null)
            .await;
        assert_eq!(joined["ok"], true, "{joined}");
        client
    }

    /// Reports trade number `n` for `user`.
    pub(crate) async fn report_executed_trade(&self, user: &str, n: u64) {
        let path = format!("/api/v1/users/{user}/trades/executed");
        let (status, response) = self.api_request("POST", &path, json!({"n": n})).await;
        assert_eq!(status, 202, "{response}");
    }
}

/// Returns a loopback address that is currently unused.
pub(crate) fn free_loopback_address() -> String {
    let socket = TcpListener::bind("127.0.0.1:0").expect("no free port");
    socket
        .local_addr()
        .expect("listener has a local address")
        .to_string()
}
