//! Runs `tidings-trader` and its simulated exchange.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    DEFAULT_TIMEOUT, RawHttpClient, eventually, eventually_within,
    node::{API_KEY, RunningNode},
    port,
    process::Process,
};

const TRADER_API_KEY: &str = "a key of at least thirty-two characters";
/// Secret with which a node signs the hooks that pass users' orders to the trader.
pub const HOOK_SECRET: &str = "what both sides know";
/// Alpaca authentication headers for the account of the test user, ann.
const BROKER_AUTH_HEADERS: [(&str, &str); 2] = [
    ("APCA-API-KEY-ID", "ann"),
    ("APCA-API-SECRET-KEY", "secret"),
];

/// Returns the path of the `tidings-trader` binary.
pub fn trader_binary_path() -> PathBuf {
    crate::programs::program_path("tidings-trader")
}

/// A running simulated exchange.
pub struct MockExchange {
    _process: Process,
    /// Listen address.
    pub address: String,
    _dir: TempDir,
}

impl MockExchange {
    /// Starts `tidings-trader exchange` with extra arguments.
    pub async fn start(args: &[&str]) -> MockExchange {
        let dir = TempDir::new().expect("failed to create a temporary directory");
        let mut command = Command::new(trader_binary_path());
        command
            .args(["exchange", "--listen", "127.0.0.1:0"])
            .args(args);
        let mut process = Process::spawn("the exchange", command, &dir.path().join("log"));
        let address = process.wait_for_log_match("address", DEFAULT_TIMEOUT, |log| {
            let (_, address) = log.split_once("http://")?;
            Some(address.split_once('\n')?.0.to_owned())
        });
        MockExchange {
            address: address.await,
            _process: process,
            _dir: dir,
        }
    }

    /// Returns the base URL of the exchange's API.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sends a request with ann's credentials, asserts success, and returns the JSON body.
    pub async fn api_request(&self, method: &str, path: &str, body: Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = RawHttpClient::request_on_new_connection(
            &self.address,
            method,
            path,
            &BROKER_AUTH_HEADERS,
            body.as_bytes(),
        )
        .await;
        assert!(
            response.status < 300,
            "{method} {path}: {} {}",
            response.status,
            response.text()
        );
        if response.text().is_empty() {
            Value::Null
        } else {
            response.json()
        }
    }

    /// Sends a GET with ann's credentials, and returns the JSON body.
    pub async fn api_get(&self, path: &str) -> Value {
        self.api_request("GET", path, Value::Null).await
    }

    /// Injects a fault into ann's account.
    pub async fn inject_fault(&self, fault: Value) {
        self.api_request("POST", "/exchange/faults", fault).await;
    }

    /// Waits until ann's account has no positions.
    pub async fn wait_until_no_positions(&self) {
        eventually("the account has no positions", async || {
            self.api_get("/v2/positions").await == json!([])
        })
        .await;
    }

    /// Sets the price of AAPL.
    pub async fn set_aapl_price(&self, dollars: u32) {
        let price = json!({ "price": dollars });
        self.api_request("PUT", "/exchange/prices/AAPL", price)
            .await;
    }
}

/// A running trader, usually with one account for the test user, ann.
pub struct RunningTrader {
    process: Process,
    /// Listen address.
    pub address: String,
    dir: TempDir,
}

impl RunningTrader {
    /// Starts a trader that trades at `exchange` and notifies users through `node`.
    pub async fn start(node: &RunningNode, exchange: &MockExchange) -> RunningTrader {
        RunningTrader::start_at_address(port::free_loopback_address(), node, exchange, "").await
    }

    /// Like [`Self::start`], on `address` and with extra account settings.
    pub async fn start_at_address(
        address: String,
        node: &RunningNode,
        exchange: &MockExchange,
        extra: &str,
    ) -> RunningTrader {
        let account = format!(
            "broker = 'alpaca'
             url = '{}'
             key = 'ann'
             secret = 'secret'
             {extra}",
            exchange.url(),
        );
        RunningTrader::start_with_account_settings(address, node, &account).await
    }

    /// Starts a trader whose account has the given TOML settings.
    pub async fn start_with_account_settings(
        address: String,
        node: &RunningNode,
        account: &str,
    ) -> RunningTrader {
        RunningTrader::start_with_global_settings(address, node, "", account).await
    }

    /// Like [`Self::start_with_account_settings`], with extra top-level settings.
    pub async fn start_with_global_settings(
        address: String,
        node: &RunningNode,
        extra: &str,
        account: &str,
    ) -> RunningTrader {
        let account = format!("[accounts.ann]\nrequests_per_minute = 100000\n{account}");
        RunningTrader::start_with_toml_tables(address, node, extra, &account).await
    }

    /// Starts a trader without accounts.
    pub async fn start_without_accounts(node: &RunningNode) -> RunningTrader {
        RunningTrader::start_with_toml_tables(port::free_loopback_address(), node, "", "").await
    }

    async fn start_with_toml_tables(
        address: String,
        node: &RunningNode,
        extra: &str,
        tables: &str,
    ) -> RunningTrader {
        let dir = TempDir::new().expect("failed to create a temporary directory");
        let settings = format!(
            "listen = '{address}'
             data_dir = '{}'
             api_key = '{TRADER_API_KEY}'
             hook_secret = '{HOOK_SECRET}'
             token_key = '{TRADER_API_KEY}'
             {extra}
             gateway = {{ url = '{}', api_key = '{API_KEY}' }}
             {tables}",
            dir.path().join("data").display(),
            node.private_url(),
        );
        fs::write(dir.path().join("trader.toml"), settings).expect("failed to write the settings");
        let mut trader = RunningTrader {
            process: spawn_trader(&dir, &[]),
            address,
            dir,
        };
        trader.wait_until_listening().await;
        trader
    }

    /// Runs ann's OAuth login at the exchange as a browser would, and returns the trader's
    /// response. `consent` is `allow` or `deny`.
    pub async fn log_in_to_broker(&self, exchange: &MockExchange, consent: &str) -> (u16, Value) {
        self.log_in_and_choose_account(exchange, consent, None)
            .await
    }

    /// Like [`Self::log_in_to_broker`], then selects the broker account with `number`, if given.
    pub async fn log_in_and_choose_account(
        &self,
        exchange: &MockExchange,
        consent: &str,
        number: Option<&str>,
    ) -> (u16, Value) {
        let started = self
            .api_request("POST", "accounts/ann/login", &Value::Null)
            .await;
        let started = started.expect("no response from the trader").1;
        let url = started["url"]
            .as_str()
            .expect("response has no login URL")
            .to_owned();
        let path = url
            .strip_prefix(&exchange.url())
            .expect("login URL does not point at the exchange");
        let form = format!("user=ann&password=secret&answer={consent}");
        let page = RawHttpClient::request_on_new_connection(
            &exchange.address,
            "POST",
            path,
            &[],
            form.as_bytes(),
        )
        .await;
        let back = page
            .header("location")
            .expect("consent page did not redirect")
            .to_owned();
        let (_, query) = back.split_once('?').expect("redirect has no query");
        let parts = form_urlencoded::parse(query.as_bytes()).into_owned();
        let parts: std::collections::BTreeMap<String, String> = parts.collect();
        let back = json!({"state": parts.get("state"), "code": parts.get("code"), "error": parts.get("error")});
        let output = self
            .api_request("POST", "login", &back)
            .await
            .expect("no response from the trader");
        let Some(number) = number else {
            return output;
        };
        let choice = json!({"state": parts.get("state"), "number": number});
        let chosen = self.api_request("POST", "login", &choice).await;
        chosen.expect("no response from the trader")
    }

    /// Appends to the settings file.
    pub fn add_settings(&self, extra: &str) {
        self.edit_settings(|text| format!("{text}\n{extra}\n"));
    }

    /// Rewrites the settings file.
    pub fn edit_settings(&self, edit: impl FnOnce(&str) -> String) {
        let path = self.dir.path().join("trader.toml");
        let text = fs::read_to_string(&path).expect("failed to read the settings");
        fs::write(&path, edit(&text)).expect("failed to write the settings");
    }

    /// Returns the trader's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns the output of all runs so far.
    pub fn log_output(&self) -> String {
        self.process.log()
    }

    /// Waits until the trader has first read the existing fills of the test user, ann. The trader
    /// reports only fills made after that.
    pub async fn wait_for_initial_fill_sync(&self) {
        let baseline = self.data_dir().join("elsewhere-ann");
        eventually_within(
            4 * DEFAULT_TIMEOUT,
            "the fill baseline is written",
            async || baseline.exists(),
        )
        .await;
    }

    /// Kills the trader with SIGKILL and starts it again.
    pub async fn kill_and_restart(&mut self) {
        self.kill();
        self.restart_with_wrapper_command(&[]).await;
    }

    /// Kills the trader with SIGKILL.
    pub fn kill(&mut self) {
        self.process.force_kill();
    }

    /// Starts the trader again after [`Self::kill`], through the `wrapper` command unless that is
    /// empty.
    pub async fn restart_with_wrapper_command(&mut self, wrapper: &[&str]) {
        self.process = spawn_trader(&self.dir, wrapper);
        self.wait_until_listening().await;
    }

    async fn wait_until_listening(&mut self) {
        let address = self.address.clone();
        // Probe the port, since the log also contains the startup lines of earlier runs.
        let started_at = std::time::Instant::now();
        while tokio::net::TcpStream::connect(&address).await.is_err() {
            self.process.assert_alive();
            assert!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "{}",
                self.process.log()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sends a request to the trader's API. Returns `None` if there was no response.
    pub async fn api_request(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Option<(u16, Value)> {
        let stream = tokio::net::TcpStream::connect(&self.address).await.ok()?;
        let mut http = RawHttpClient::from_stream(Box::new(stream), &self.address);
        let key = format!("Bearer {TRADER_API_KEY}");
        let headers = [("Authorization", key.as_str())];
        let path = format!("/api/v1/{path}");
        let body = body.to_string();
        let response = http
            .try_request(method, &path, &headers, body.as_bytes())
            .await;
        response
            .ok()
            .map(|response| (response.status, response.json()))
    }

    /// Sends a GET to the trader's API, asserts a 200, and returns the JSON body.
    pub async fn api_get(&self, path: &str) -> Value {
        let response = self.api_request("GET", path, &Value::Null).await;
        let (status, found) = response.expect("no response from the trader");
        assert_eq!(status, 200, "{path}: {found}");
        found
    }

    /// Polls `path` until its JSON satisfies `predicate`. Panics with `what` on timeout.
    pub async fn poll_api_until(&self, what: &str, path: &str, predicate: impl Fn(&Value) -> bool) {
        eventually(what, async || {
            let response = self.api_request("GET", path, &Value::Null).await;
            response.is_some_and(|(_, found)| predicate(&found))
        })
        .await;
    }

    /// Runs a CLI command given as one line. Returns whether it succeeded, and its output.
    pub fn run_cli(&self, line: &str) -> (bool, String) {
        let config = self.dir.path().join("trader.toml");
        let config = config.to_str().expect("a path in UTF-8");
        let words = line.split_whitespace();
        run_cli_without_trader(&words.chain(["--config", config]).collect::<Vec<_>>())
    }

    /// Runs a CLI command, asserts success, and returns its output.
    pub fn run_cli_expecting_success(&self, line: &str) -> String {
        let (succeeded, output) = self.run_cli(line);
        assert!(succeeded, "{line}: {output}");
        output
    }

    /// Places an order for ann with this id, such as `buy 2 AAPL --limit 90`.
    pub fn place_order(&self, id: &str, order: &str) -> String {
        self.run_cli_expecting_success(&format!("order {order} --account ann --id {id}"))
    }
}

/// Runs a CLI command that needs no running trader. Returns whether it succeeded, and its output.
pub fn run_cli_without_trader(args: &[&str]) -> (bool, String) {
    let output = Command::new(trader_binary_path()).args(args).output();
    let output = output.expect("failed to run tidings-trader");
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    (output.status.success(), printed)
}

fn spawn_trader(dir: &TempDir, wrapper: &[&str]) -> Process {
    let mut words = wrapper
        .iter()
        .map(PathBuf::from)
        .chain([trader_binary_path()]);
    let mut command = Command::new(words.next().expect("command is not empty"));
    command
        .args(words)
        .arg("serve")
        .arg("--config")
        .arg(dir.path().join("trader.toml"));
    Process::spawn("the trader", command, &dir.path().join("log"))
}
