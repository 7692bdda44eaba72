//! Runs `tidings-trader` and its simulated exchange.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    DEFAULT_TIMEOUT, RawHttp, eventually, eventually_within,
    node::{self, API_KEY, RunningNode},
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
pub fn binary() -> PathBuf {
    node::binary().with_file_name("tidings-trader")
}

/// A running simulated exchange.
pub struct Exchange {
    _process: Process,
    /// Listen address.
    pub address: String,
    _dir: TempDir,
}

impl Exchange {
    /// Starts `tidings-trader exchange` with extra arguments.
    pub async fn start(args: &[&str]) -> Exchange {
        let dir = TempDir::new().expect("failed to create a temporary directory");
        let mut command = Command::new(binary());
        command
            .args(["exchange", "--listen", "127.0.0.1:0"])
            .args(args);
        let mut process = Process::spawn("the exchange", command, &dir.path().join("log"));
        let address = process.wait_for("address", DEFAULT_TIMEOUT, |log| {
            let (_, address) = log.split_once("http://")?;
            Some(address.split_once('\n')?.0.to_owned())
        });
        Exchange {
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
    pub async fn request(&self, method: &str, path: &str, body: Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = RawHttp::once(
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
    pub async fn get(&self, path: &str) -> Value {
        self.request("GET", path, Value::Null).await
    }

    /// Injects a fault into ann's account.
    pub async fn inject_fault(&self, fault: Value) {
        self.request("POST", "/exchange/faults", fault).await;
    }

    /// Waits until ann's account has no positions.
    pub async fn wait_until_flat(&self) {
        eventually("the account has no positions", async || {
            self.get("/v2/positions").await == json!([])
        })
        .await;
    }

    /// Sets the price of AAPL.
    pub async fn set_price(&self, dollars: u32) {
        let price = json!({ "price": dollars });
        self.request("PUT", "/exchange/prices/AAPL", price).await;
    }
}

/// A running trader, usually with one account for the test user, ann.
pub struct Trader {
    process: Process,
    /// Listen address.
    pub address: String,
    dir: TempDir,
}

impl Trader {
    /// Starts a trader that trades at `exchange` and notifies users through `node`.
    pub async fn start(node: &RunningNode, exchange: &Exchange) -> Trader {
        Trader::start_at(port::address(), node, exchange, "").await
    }

    /// Like [`Self::start`], on `address` and with extra account settings.
    pub async fn start_at(
        address: String,
        node: &RunningNode,
        exchange: &Exchange,
        extra: &str,
    ) -> Trader {
        let account = format!(
            "broker = 'alpaca'
             url = '{}'
             key = 'ann'
             secret = 'secret'
             {extra}",
            exchange.url(),
        );
        Trader::with_account(address, node, &account).await
    }

    /// Starts a trader whose account has the given TOML settings.
    pub async fn with_account(address: String, node: &RunningNode, account: &str) -> Trader {
        Trader::with_settings(address, node, "", account).await
    }

    /// Like [`Self::with_account`], with extra top-level settings.
    pub async fn with_settings(
        address: String,
        node: &RunningNode,
        extra: &str,
        account: &str,
    ) -> Trader {
        let account = format!("[accounts.ann]\nrequests_per_minute = 100000\n{account}");
        Trader::with_tables(address, node, extra, &account).await
    }

    /// Starts a trader without accounts.
    pub async fn without_accounts(node: &RunningNode) -> Trader {
        Trader::with_tables(port::address(), node, "", "").await
    }

    async fn with_tables(address: String, node: &RunningNode, extra: &str, tables: &str) -> Trader {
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
        let mut trader = Trader {
            process: launch(&dir, &[]),
            address,
            dir,
        };
        trader.wait_until_listening().await;
        trader
    }

    /// Runs ann's OAuth login at the exchange as a browser would, and returns the trader's
    /// response. `consent` is `allow` or `deny`.
    pub async fn log_in(&self, exchange: &Exchange, consent: &str) -> (u16, Value) {
        self.log_in_and_choose(exchange, consent, None).await
    }

    /// Like [`Self::log_in`], then selects the broker account with `number`, if given.
    pub async fn log_in_and_choose(
        &self,
        exchange: &Exchange,
        consent: &str,
        number: Option<&str>,
    ) -> (u16, Value) {
        let started = self
            .request("POST", "accounts/ann/login", &Value::Null)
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
        let page = RawHttp::once(&exchange.address, "POST", path, &[], form.as_bytes()).await;
        let back = page
            .header("location")
            .expect("consent page did not redirect")
            .to_owned();
        let (_, query) = back.split_once('?').expect("redirect has no query");
        let parts = form_urlencoded::parse(query.as_bytes()).into_owned();
        let parts: std::collections::BTreeMap<String, String> = parts.collect();
        let back = json!({"state": parts.get("state"), "code": parts.get("code"), "error": parts.get("error")});
        let output = self
            .request("POST", "login", &back)
            .await
            .expect("no response from the trader");
        let Some(number) = number else {
            return output;
        };
        let choice = json!({"state": parts.get("state"), "number": number});
        let chosen = self.request("POST", "login", &choice).await;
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
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until the trader has read ann's fills for the first time. Only later fills are
    /// reported.
    pub async fn wait_for_fill_baseline(&self) {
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
        self.start_with_wrapper(&[]).await;
    }

    /// Kills the trader with SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill9();
    }

    /// Starts the trader again after [`Self::kill`], through the `wrapper` command unless that is
    /// empty.
    pub async fn start_with_wrapper(&mut self, wrapper: &[&str]) {
        self.process = launch(&self.dir, wrapper);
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
    pub async fn request(&self, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
        let stream = tokio::net::TcpStream::connect(&self.address).await.ok()?;
        let mut http = RawHttp::from_stream(Box::new(stream), &self.address);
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
    pub async fn get(&self, path: &str) -> Value {
        let response = self.request("GET", path, &Value::Null).await;
        let (status, found) = response.expect("no response from the trader");
        assert_eq!(status, 200, "{path}: {found}");
        found
    }

    /// Polls `path` until its JSON satisfies `predicate`. Panics with `what` on timeout.
    pub async fn wait_until(&self, what: &str, path: &str, predicate: impl Fn(&Value) -> bool) {
        eventually(what, async || {
            let response = self.request("GET", path, &Value::Null).await;
            response.is_some_and(|(_, found)| predicate(&found))
        })
        .await;
    }

    /// Runs a CLI command given as one line. Returns whether it succeeded, and its output.
    pub fn command(&self, line: &str) -> (bool, String) {
        let config = self.dir.path().join("trader.toml");
        let config = config.to_str().expect("a path in UTF-8");
        let words = line.split_whitespace();
        run(&words.chain(["--config", config]).collect::<Vec<_>>())
    }

    /// Runs a CLI command, asserts success, and returns its output.
    pub fn run_ok(&self, line: &str) -> String {
        let (succeeded, output) = self.command(line);
        assert!(succeeded, "{line}: {output}");
        output
    }

    /// Places an order for ann with this id, such as `buy 2 AAPL --limit 90`.
    pub fn order(&self, id: &str, order: &str) -> String {
        self.run_ok(&format!("order {order} --account ann --id {id}"))
    }
}

/// Runs a CLI command that needs no running trader. Returns whether it succeeded, and its output.
pub fn run(args: &[&str]) -> (bool, String) {
    let output = Command::new(binary()).args(args).output();
    let output = output.expect("failed to run tidings-trader");
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    (output.status.success(), printed)
}

fn launch(dir: &TempDir, wrapper: &[&str]) -> Process {
    let mut words = wrapper.iter().map(PathBuf::from).chain([binary()]);
    let mut command = Command::new(words.next().expect("command is not empty"));
    command
        .args(words)
        .arg("serve")
        .arg("--config")
        .arg(dir.path().join("trader.toml"));
    Process::spawn("the trader", command, &dir.path().join("log"))
}
