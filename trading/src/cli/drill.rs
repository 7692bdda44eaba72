//! The command `drill`: it kills the executor in the middle of an order, and shows that nothing
//! doubled.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use uuid::Uuid;

use super::{Failed, api_client::ask};
use crate::{broker::Funds, client::Client, serve::broker, settings::Settings};

const PATIENCE: Duration = Duration::from_secs(60);
/// How often it dies.
const DEATHS: u32 = 5;

/// An executor with a folder of its own, on the accounts of the settings.
struct Tried {
    settings: std::path::PathBuf,
    child: Child,
}

impl Tried {
    fn start(settings: &Path) -> Result<Self, Failed> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let child = Command::new(program)
            .args(["serve", "--with-parent", "--config"])
            .arg(settings)
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        Ok(Self {
            settings: settings.to_owned(),
            child: child.map_err(|error| error.to_string())?,
        })
    }

    async fn dies(&mut self) -> Result<(), Failed> {
        self.child.kill().await.map_err(|error| error.to_string())?;
        *self = Self::start(&self.settings)?;
        Ok(())
    }

    /// Asks until it answers: it may just have died.
    async fn ask(&self, method: Method, path: &str, body: Option<Value>) -> Result<Value, Failed> {
        let begun = Instant::now();
        loop {
            match ask(&self.settings, method.clone(), path, body.clone()).await {
                Err(_) if begun.elapsed() < PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                answer => return answer,
            }
        }
    }
}

pub(super) async fn drill(config: &Path, account: &str, symbol: &str) -> Result<(), Failed> {
    let settings = Settings::load(config)?;
    let found = settings.accounts.get(account);
    let found = found.ok_or_else(|| format!("the settings file has no account {account:?}"))?;
    let (data, key) = (&*settings.data_dir, settings.token_key.as_ref());
    let (broker, oauth_account) = broker(&Client::new(), account, found, data, key);
    if oauth_account.is_some() {
        return Err(
            "a second program would end the user's login: drill with a key at Alpaca, or at Interactive Brokers"
                .to_owned()
                .into(),
        );
    }
    let funds = broker
        .funds()
        .await
        .map_err(|failure| failure.to_string())?;
    if funds.is_live {
        return Err(format!(
            "{} is about real money: nothing is drilled there",
            funds.number
        )
        .into());
    }
    say!("✓ {} is on paper, or play money", funds.number);
    let held = |funds: &Funds| crate::broker::held(&funds.positions, symbol, None);
    let before = held(&funds);
    let folder = std::env::temp_dir().join(format!("tidings-drill-{}", std::process::id()));
    fs::create_dir(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let holds = async |more: Decimal| {
        broker.ready().await;
        let funds = broker
            .funds()
            .await
            .map_err(|failure| failure.to_string())?;
        match held(&funds) - before {
            found if found == more => Ok(()),
            found => Err(format!(
                "✗ the account holds {found} more than before, not {more}"
            )),
        }
    };
    let done = tried(config, &folder, account, symbol, &holds).await;
    // What is left there is of no use.
    let _ = fs::remove_dir_all(&folder);
    done
}

/// Buys a share and sells it again; `holds` looks at the broker whether so many more are held.
async fn tried(
    config: &Path,
    folder: &Path,
    account: &str,
    symbol: &str,
    holds: &impl AsyncFn(Decimal) -> Result<(), String>,
) -> Result<(), Failed> {
    let text = tidings_base::text_file::read(config).map_err(|error| error.to_string())?;
    let mut table: toml::Table = text
        .parse()
        .map_err(|_| "the settings cannot be read".to_owned())?;
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|free| free.local_addr());
    let free = free.map_err(|error| error.to_string())?;
    table.insert("listen".into(), free.to_string().into());
    table.insert(
        "data_dir".into(),
        folder.to_string_lossy().into_owned().into(),
    );
    let settings = folder.join("trader.toml");
    fs::write(&settings, table.to_string()).map_err(|error| error.to_string())?;

    let mut tried = Tried::start(&settings)?;
    let id = format!("drill-{}", Uuid::from_u128(fastrand::u128(..)));
    let path = format!("accounts/{account}/orders");
    for (side, more) in [("buy", Decimal::ONE), ("sell", Decimal::ZERO)] {
        let id = format!("{id}-{side}");
        let order = json!({"id": id, "symbol": symbol, "side": side, "type": "market", "quantity": 1,
                           "validFor": 600});
        tried.ask(Method::POST, &path, Some(order)).await?;
        for _ in 0..DEATHS {
            tokio::time::sleep(Duration::from_millis(fastrand::u64(0..60))).await;
            tried.dies().await?;
        }
        say!("✓ {side}: the executor was killed {DEATHS} times in the middle of it");
        let begun = Instant::now();
        loop {
            let order = tried
                .ask(Method::GET, &format!("orders/{id}"), None)
                .await?;
            match order["state"].as_str() {
                Some("filled") if order["filled"] == 1.0 => break,
                Some(state) if begun.elapsed() > PATIENCE => {
                    return Err(format!("✗ {side}: it is {state}: see `why`").into());
                }
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        holds(more).await?;
        say!("✓ {side}: one share was traded, once");
    }
    Ok(())
}
