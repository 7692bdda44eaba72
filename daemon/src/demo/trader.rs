//! Runs `tidings-trader` and its simulated exchange as child processes, to execute the demo's
//! orders.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header::AUTHORIZATION};
use rustls::RootCertStore;
use serde_json::{Value, json};
use tidings_common::{
    http_client::{PoolConfig, PooledClient, ProxyChoice},
    random::session_id,
};
use tidings_config::{Hook, RedactedUrl, Secret};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
    time::sleep,
};

const TRADER_PROGRAM: &str = "tidings-trader";
/// Subdirectory for the trader's configuration, journal and pid file.
const TRADER_DIR: &str = "trader";
/// Delay before the trader is restarted after it exits.
const RESTART_DELAY: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Initial balance of each user at the exchange.
const STARTING_CASH: &str = "1000000";

/// Paths, address and secrets that connect the node and the trader, chosen before either starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraderSetup {
    program_path: PathBuf,
    data_dir: PathBuf,
    listen_address: SocketAddr,
    trader_api_key: String,
    webhook_secret: String,
    /// API key with which the trader calls the node.
    pub node_api_key: Secret,
}

impl TraderSetup {
    /// Creates a setup if `tidings-trader` is next to this executable or in `PATH`.
    pub fn new(data: &Path) -> Option<Self> {
        let beside = std::env::current_exe().ok()?.with_file_name(TRADER_PROGRAM);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let others = std::env::split_paths(&path).map(|dir| dir.join(TRADER_PROGRAM));
        let program_path = [beside].into_iter().chain(others).find(|it| it.is_file())?;
        // Pick a free port. Another process is unlikely to take it before the trader binds it.
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
        Some(Self {
            program_path,
            data_dir: data.join(TRADER_DIR),
            listen_address: free.local_addr().ok()?,
            trader_api_key: session_id(),
            webhook_secret: session_id(),
            node_api_key: Secret::new(session_id()),
        })
    }

    /// Returns the hook that forwards the demo page's orders to the trader. Its timeout is long
    /// enough to outlast a restart of the trader.
    pub fn order_webhook_config(&self) -> Hook {
        Hook {
            url: RedactedUrl::new(format!("http://{}/hook", self.listen_address)),
            events: vec!["order:*".into()],
            secret: Some(Secret::new(&*self.webhook_secret)),
            timeout: Duration::from_secs(10),
            ..Hook::default()
        }
    }

    /// Returns the path of the trader's pid file.
    pub(super) fn pid_file(&self) -> PathBuf {
        self.data_dir.join("pid")
    }

    fn build_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program_path);
        command.args(arguments).arg("--with-parent");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    fn config_toml(&self, node: SocketAddr, exchange: &str, users: &[&str]) -> String {
        let head = format!(
            "listen = \"{}\"\ndata_dir = {:?}\napi_key = \"{}\"\nhook_secret = \"{}\"\n\
             gateway = {{ url = \"http://{node}\", api_key = {:?} }}\n",
            self.listen_address,
            self.data_dir,
            self.trader_api_key,
            self.webhook_secret,
            self.node_api_key.expose(),
        );
        let account = |user: &&str| {
            format!(
                "[accounts.{user}]\nbroker = \"alpaca\"\nurl = \"{exchange}\"\nkey = \"{user}\"\n\
                 secret = \"play\"\nrequests_per_minute = 100000\nportfolio_seconds = 2\n"
            )
        };
        head + &users.iter().map(account).collect::<String>()
    }
}

/// Deletes the pid file on drop, because the pid may be reused later.
struct PidFileGuard(PathBuf);

impl Drop for PidFileGuard {
    fn drop(&mut self) {
        // The file may not exist yet.
        let _ = fs::remove_file(&self.0);
    }
}

/// Handle through which the simulated market drives the exchange and the trader.
pub(super) struct DemoTrader {
    trader_setup: TraderSetup,
    http_client: PooledClient,
    exchange_url: String,
    _exchange_process: Child,
}

impl DemoTrader {
    /// Starts the exchange and writes the trader's configuration. Deletes the trader's old data,
    /// since a new exchange knows none of its orders.
    pub(super) async fn start_exchange(
        setup: &TraderSetup,
        node: SocketAddr,
        users: &[&str],
    ) -> io::Result<Self> {
        if setup.data_dir.exists() {
            fs::remove_dir_all(&setup.data_dir)?;
        }
        fs::create_dir(&setup.data_dir)?;
        let exchange_args = ["exchange", "--listen", "127.0.0.1:0", "--rate", "0"];
        let mut exchange_url =
            setup.build_command(&[&exchange_args[..], &["--cash", STARTING_CASH]].concat());
        let mut process = exchange_url.stdout(Stdio::piped()).spawn()?;
        let mut first_line = String::new();
        if let Some(output) = process.stdout.take() {
            BufReader::new(output).read_line(&mut first_line).await?;
        }
        let address = first_line.trim().split(' ').next_back().unwrap_or_default();
        if !address.starts_with("http://") {
            return Err(io::Error::other("the exchange did not report its address"));
        }
        // The file contains secrets, but only this user can access the data directory.
        let settings = setup.config_toml(node, address, users);
        fs::write(setup.data_dir.join("trader.toml"), settings)?;
        // Both child processes serve plain HTTP.
        let client = PooledClient::new(PoolConfig::new(
            RootCertStore::empty(),
            REQUEST_TIMEOUT,
            ProxyChoice::Direct,
        ));
        Ok(Self {
            trader_setup: setup.clone(),
            http_client: client.map_err(io::Error::other)?,
            exchange_url: address.to_owned(),
            _exchange_process: process,
        })
    }

    /// Runs the trader and restarts it whenever it exits, as systemd would.
    pub(super) async fn supervise_trader_process(setup: TraderSetup) {
        let pid_file = PidFileGuard(setup.pid_file());
        loop {
            let settings = setup.data_dir.join("trader.toml");
            let settings = settings.to_string_lossy();
            let mut command = setup.build_command(&["serve", "--config", &settings]);
            match command.stdout(Stdio::null()).spawn() {
                Ok(mut process) => {
                    let pid = process.id().unwrap_or_default();
                    // The pid file is only a convenience for killing the trader by hand.
                    let _ = fs::write(&pid_file.0, pid.to_string());
                    let ended = process.wait().await;
                    tracing::warn!(?ended, "the trader exited; restarting it");
                }
                Err(error) => tracing::warn!(%error, "failed to start the trader"),
            }
            sleep(RESTART_DELAY).await;
        }
    }

    /// Waits until the trader accepts connections.
    pub(super) async fn wait_until_ready(&self) {
        while TcpStream::connect(self.trader_setup.listen_address)
            .await
            .is_err()
        {
            sleep(REQUEST_TIMEOUT / 20).await;
        }
    }

    /// Sets the price of `symbol` at the exchange.
    pub(super) async fn set_exchange_price(&self, symbol: &str, price: &Value) {
        let url = format!("{}/exchange/prices/{symbol}", self.exchange_url);
        self.send_ignoring_errors(Method::PUT, url, &json!({ "price": price }))
            .await;
    }

    /// Places a market order. The side defaults to buy.
    pub(super) async fn place_market_order(&self, user: &str, id: &str, order: &Value) {
        let request = json!({
            "id": id,
            "symbol": order["symbol"],
            "side": order["side"].as_str().unwrap_or("buy"),
            "type": "market",
            "quantity": order["quantity"],
        });
        let url = format!(
            "http://{}/api/v1/accounts/{user}/orders",
            self.trader_setup.listen_address
        );
        self.send_ignoring_errors(Method::POST, url, &request).await;
    }

    /// Sends a request, ignoring failures: a lost update does not matter in a simulation.
    async fn send_ignoring_errors(&self, method: Method, url: String, body: &Value) {
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header(
                AUTHORIZATION,
                format!("Bearer {}", self.trader_setup.trader_api_key),
            )
            .body(Full::new(Bytes::from(body.to_string())));
        let Ok(request) = request else { return };
        // Responses come from child processes, so they need no size limit.
        let _ = self
            .http_client
            .fetch(request, REQUEST_TIMEOUT, usize::MAX)
            .await;
    }
}
