//! The executor, and the exchange at which it trades.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    PATIENCE, RawHttp, eventually, eventually_within,
    node::{self, API_KEY, RunningNode},
    port,
    process::Process,
};

/// The key of its API.
const KEY: &str = "a key of at least thirty-two characters";
/// What a node signs with that tells it of users' orders.
pub const HOOK_SECRET: &str = "what both sides know";
/// The key and the secret of ann's account.
const LOGIN: [(&str, &str); 2] = [
    ("APCA-API-KEY-ID", "ann"),
    ("APCA-API-SECRET-KEY", "secret"),
];

/// The program, beside the daemon's.
pub fn binary() -> PathBuf {
    node::binary().with_file_name("tidings-trader")
}

/// An exchange with play money.
pub struct Exchange {
    _process: Process,
    /// Where it listens.
    pub address: String,
    _home: TempDir,
}

impl Exchange {
    /// Opens one, with arguments of the command.
    pub async fn start(args: &[&str]) -> Exchange {
        let home = TempDir::new().expect("a folder can be made");
        let mut command = Command::new(binary());
        command
            .args(["exchange", "--listen", "127.0.0.1:0"])
            .args(args);
        let mut process = Process::spawn("the exchange", command, &home.path().join("log"));
        let address = process.wait_for("address", PATIENCE, |log| {
            let (_, address) = log.split_once("http://")?;
            Some(address.split_once('\n')?.0.to_owned())
        });
        Exchange {
            address: address.await,
            _process: process,
            _home: home,
        }
    }

    /// Where its API begins.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Asks it as ann's program does.
    pub async fn ask(&self, method: &str, path: &str, body: Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let answer = RawHttp::once(&self.address, method, path, &LOGIN, body.as_bytes()).await;
        assert!(
            answer.status < 300,
            "{method} {path}: {} {}",
            answer.status,
            answer.text()
        );
        if answer.text().is_empty() {
            Value::Null
        } else {
            answer.json()
        }
    }

    /// What it has there.
    pub async fn get(&self, path: &str) -> Value {
        self.ask("GET", path, Value::Null).await
    }

    /// Has something go wrong at it from now on.
    pub async fn fault(&self, fault: Value) {
        self.ask("POST", "/exchange/faults", fault).await;
    }

    /// Waits until no position is held.
    pub async fn holds_nothing(&self) {
        eventually("nothing is held", async || {
            self.get("/v2/positions").await == json!([])
        })
        .await;
    }

    /// Sets the price of AAPL.
    pub async fn price(&self, dollars: u32) {
        let price = json!({ "price": dollars });
        self.ask("PUT", "/exchange/prices/AAPL", price).await;
    }
}

/// The executor, with an account for ann.
pub struct Trader {
    process: Process,
    /// Where it listens.
    pub address: String,
    home: TempDir,
}

impl Trader {
    /// Starts one that trades at `exchange` and tells users through `node`.
    pub async fn start(node: &RunningNode, exchange: &Exchange) -> Trader {
        Trader::start_at(port::address(), node, exchange, "").await
    }

    /// The same, at this address and with more settings of the account.
    pub async fn start_at(
        address: String,
        node: &RunningNode,
        exchange: &Exchange,
        more: &str,
    ) -> Trader {
        let account = format!(
            "broker = 'alpaca'
             url = '{}'
             key = 'ann'
             secret = 'secret'
             {more}",
            exchange.url(),
        );
        Trader::with_account(address, node, &account).await
    }

    /// Starts one whose account has these settings.
    pub async fn with_account(address: String, node: &RunningNode, account: &str) -> Trader {
        Trader::with_settings(address, node, "", account).await
    }

    /// The same, with more settings of the program itself.
    pub async fn with_settings(
        address: String,
        node: &RunningNode,
        more: &str,
        account: &str,
    ) -> Trader {
        let account = format!("[accounts.ann]\nrequests_per_minute = 100000\n{account}");
        Trader::with_tables(address, node, more, &account).await
    }

    /// Starts one that has no account.
    pub async fn without_accounts(node: &RunningNode) -> Trader {
        Trader::with_tables(port::address(), node, "", "").await
    }

    async fn with_tables(address: String, node: &RunningNode, more: &str, tables: &str) -> Trader {
        let home = TempDir::new().expect("a folder can be made");
        let settings = format!(
            "listen = '{address}'
             data_dir = '{}'
             api_key = '{KEY}'
             hook_secret = '{HOOK_SECRET}'
             token_key = '{KEY}'
             {more}
             gateway = {{ url = '{}', api_key = '{API_KEY}' }}
             {tables}",
            home.path().join("data").display(),
            node.private_url(),
        );
        fs::write(home.path().join("trader.toml"), settings).expect("a file can be written");
        let mut trader = Trader {
            process: launch(&home, &[]),
            address,
            home,
        };
        trader.is_up().await;
        trader
    }

    /// Has ann log in at the exchange, as her browser does it; gives what the executor says to that.
    pub async fn log_in(&self, exchange: &Exchange, answer: &str) -> (u16, Value) {
        self.log_in_and_choose(exchange, answer, None).await
    }

    /// The same; with a number, she chooses the account at the broker that has it.
    pub async fn log_in_and_choose(
        &self,
        exchange: &Exchange,
        answer: &str,
        number: Option<&str>,
    ) -> (u16, Value) {
        let begun = self.ask("POST", "accounts/ann/login", &Value::Null).await;
        let begun = begun.expect("it answers").1;
        let url = begun["url"].as_str().expect("an address").to_owned();
        let path = url.strip_prefix(&exchange.url()).expect("the exchange");
        let form = format!("user=ann&password=secret&answer={answer}");
        let page = RawHttp::once(&exchange.address, "POST", path, &[], form.as_bytes()).await;
        let back = page
            .header("location")
            .expect("it sends her back")
            .to_owned();
        let (_, query) = back.split_once('?').expect("with a query");
        let parts = form_urlencoded::parse(query.as_bytes()).into_owned();
        let parts: std::collections::BTreeMap<String, String> = parts.collect();
        let back = json!({"state": parts.get("state"), "code": parts.get("code"), "error": parts.get("error")});
        let said = self.ask("POST", "login", &back).await.expect("it answers");
        let Some(number) = number else {
            return said;
        };
        let choice = json!({"state": parts.get("state"), "number": number});
        let chosen = self.ask("POST", "login", &choice).await;
        chosen.expect("it answers")
    }

    /// Writes more settings below those that there are.
    pub fn add_settings(&self, more: &str) {
        self.edit_settings(|text| format!("{text}\n{more}\n"));
    }

    /// Rewrites the settings file.
    pub fn edit_settings(&self, edit: impl FnOnce(&str) -> String) {
        let path = self.home.path().join("trader.toml");
        let text = fs::read_to_string(&path).expect("there are settings");
        fs::write(&path, edit(&text)).expect("a file can be written");
    }

    /// The setting `data_dir`.
    pub fn data_dir(&self) -> PathBuf {
        self.home.path().join("data")
    }

    /// The id of its process.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The log of all its runs.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until it has first read ann's account: later fills are reported, earlier ones are not.
    pub async fn has_read_fills(&self) {
        let baseline = self.data_dir().join("elsewhere-ann");
        eventually_within(4 * PATIENCE, "the account is read", async || {
            baseline.exists()
        })
        .await;
    }

    /// `kill -9`, and a new start.
    pub async fn dies_and_returns(&mut self) {
        self.kill();
        self.start_through(&[]).await;
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        self.process.kill9();
    }

    /// Starts it again after [`Self::kill`], as the last arguments of a `wrapper` unless that is empty.
    pub async fn start_through(&mut self, wrapper: &[&str]) {
        self.process = launch(&self.home, wrapper);
        self.is_up().await;
    }

    async fn is_up(&mut self) {
        let address = self.address.clone();
        // Its log is that of all its runs.
        let begun = std::time::Instant::now();
        while tokio::net::TcpStream::connect(&address).await.is_err() {
            self.process.assert_alive();
            assert!(begun.elapsed() < PATIENCE, "{}", self.process.log());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Asks its API; none, if there was no answer.
    pub async fn ask(&self, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
        let stream = tokio::net::TcpStream::connect(&self.address).await.ok()?;
        let mut http = RawHttp::over(Box::new(stream), &self.address);
        let key = format!("Bearer {KEY}");
        let headers = [("Authorization", key.as_str())];
        let path = format!("/api/v1/{path}");
        let body = body.to_string();
        let answer = http
            .try_request(method, &path, &headers, body.as_bytes())
            .await;
        answer.ok().map(|answer| (answer.status, answer.json()))
    }

    /// What its API has there; panics unless it has it.
    pub async fn get(&self, path: &str) -> Value {
        let answer = self.ask("GET", path, &Value::Null).await;
        let (status, found) = answer.expect("it answers");
        assert_eq!(status, 200, "{path}: {found}");
        found
    }

    /// Waits until what its API has there is so, in the words of `what`.
    pub async fn comes_to(&self, what: &str, path: &str, is_so: impl Fn(&Value) -> bool) {
        eventually(what, async || {
            let answer = self.ask("GET", path, &Value::Null).await;
            answer.is_some_and(|(_, found)| is_so(&found))
        })
        .await;
    }

    /// Runs a command, given as one line; gives whether it went well, and what it printed.
    pub fn command(&self, line: &str) -> (bool, String) {
        let config = self.home.path().join("trader.toml");
        let config = config.to_str().expect("a path in UTF-8");
        let words = line.split_whitespace();
        run(&words.chain(["--config", config]).collect::<Vec<_>>())
    }

    /// Runs a command that must go well; gives what it printed.
    pub fn does(&self, line: &str) -> String {
        let (is_done, said) = self.command(line);
        assert!(is_done, "{line}: {said}");
        said
    }

    /// Places an order for ann, such as `buy 2 AAPL --limit 90`, under this name.
    pub fn order(&self, id: &str, order: &str) -> String {
        self.does(&format!("order {order} --account ann --id {id}"))
    }
}

/// Runs a command that needs no executor.
pub fn run(args: &[&str]) -> (bool, String) {
    let output = Command::new(binary()).args(args).output();
    let output = output.expect("it can be started");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    (output.status.success(), said)
}

fn launch(home: &TempDir, wrapper: &[&str]) -> Process {
    let mut words = wrapper.iter().map(PathBuf::from).chain([binary()]);
    let mut command = Command::new(words.next().expect("there is a program"));
    command
        .args(words)
        .arg("serve")
        .arg("--config")
        .arg(home.path().join("trader.toml"));
    Process::spawn("the executor", command, &home.path().join("log"))
}
