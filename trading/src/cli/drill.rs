//! The `drill` command, which kills a trader in the middle of an order and verifies that nothing is
//! duplicated.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;
use tidings_trading_common::json_fields::JsonDecimal;
use tokio::process::{Child, Command};
use uuid::Uuid;

use super::{CliError, api_client::send_api_request};
use crate::{
    api::{CallerSuppliedId, NewOrderBody},
    broker::AccountSnapshot,
    client::HttpClient,
    order::OrderState,
    responses::{OrderBody, state_name, to_json},
    serve::build_broker,
    settings::Settings,
};

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const TRADER_KILLS_PER_ORDER: u32 = 5;

/// A child trader that uses the drilled account and a temporary data directory.
struct TraderProcess {
    settings_path: std::path::PathBuf,
    child: Child,
}

impl TraderProcess {
    fn start(settings: &Path) -> Result<Self, CliError> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let child = Command::new(program)
            .args(["serve", "--with-parent", "--config"])
            .arg(settings)
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        Ok(Self {
            settings_path: settings.to_owned(),
            child: child.map_err(|error| error.to_string())?,
        })
    }

    async fn kill_and_restart(&mut self) -> Result<(), CliError> {
        self.child.kill().await.map_err(|error| error.to_string())?;
        *self = Self::start(&self.settings_path)?;
        Ok(())
    }

    /// Calls the child's API, retrying while it restarts.
    async fn request_with_retry(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<OrderBody, CliError> {
        let started_at = Instant::now();
        loop {
            match send_api_request(&self.settings_path, method.clone(), path, body.clone()).await {
                Err(_) if started_at.elapsed() < STEP_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                response => return response,
            }
        }
    }
}

pub(super) async fn run_crash_recovery_drill(
    config: &Path,
    account: &str,
    symbol: &str,
) -> Result<(), CliError> {
    let settings = Settings::load(config)?;
    let found = settings.accounts.get(account);
    let found = found.ok_or_else(|| format!("the settings file has no account {account:?}"))?;
    let (data, key) = (&*settings.data_dir, settings.token_encryption_key.as_ref());
    let (broker, oauth_account) = build_broker(&HttpClient::new(), account, found, data, key);
    if oauth_account.is_some() {
        return Err(
            "a second trader would invalidate this account's OAuth login: use an Alpaca account \
             with a key, or Interactive Brokers"
                .to_owned()
                .into(),
        );
    }
    let funds = broker
        .fetch_account_snapshot()
        .await
        .map_err(|error| error.to_string())?;
    if funds.is_live {
        return Err(format!(
            "{} is a live account: drills run only on paper or simulated accounts",
            funds.account_number
        )
        .into());
    }
    super::check::load_owners(data, &settings.accounts)
        .claim(account, found, &funds.account_number)
        .map_err(|error| format!("{account}: {error}"))?;
    outln!("✓ {} is a paper or simulated account", funds.account_number);
    let held = |funds: &AccountSnapshot| {
        crate::broker::held_stock_quantity(&funds.positions, symbol, None)
    };
    let before = held(&funds);
    let dir = std::env::temp_dir().join(format!("tidings-drill-{}", std::process::id()));
    fs::create_dir(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let verify_position = async |expected: Decimal| {
        let funds = broker
            .fetch_account_snapshot()
            .await
            .map_err(|error| error.to_string())?;
        match held(&funds) - before {
            found if found == expected => Ok(()),
            found => Err(CliError::from(format!(
                "✗ the position changed by {found} shares, expected {expected}"
            ))),
        }
    };
    let result = buy_and_sell_with_crashes(config, &dir, account, symbol, &verify_position).await;
    // Best-effort cleanup.
    let _ = fs::remove_dir_all(&dir);
    result
}

/// Buys one share and sells it again. `verify_position` checks at the broker how many additional
/// shares are held.
async fn buy_and_sell_with_crashes(
    config: &Path,
    dir: &Path,
    account: &str,
    symbol: &str,
    verify_position: &impl AsyncFn(Decimal) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let text = tidings_common::text_file::read(config).map_err(|error| error.to_string())?;
    let mut table: toml::Table = text
        .parse()
        .map_err(|_| "failed to parse the settings".to_owned())?;
    // The temporary directory does not record who owns the other accounts.
    if let Some(toml::Value::Table(accounts)) = table.get_mut("accounts") {
        accounts.retain(|name, _| name == account);
    }
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|free| free.local_addr());
    let free = free.map_err(|error| error.to_string())?;
    table.insert("listen".into(), free.to_string().into());
    table.insert("data_dir".into(), dir.to_string_lossy().into_owned().into());
    let settings = dir.join("trader.toml");
    fs::write(&settings, table.to_string()).map_err(|error| error.to_string())?;

    let mut trader = TraderProcess::start(&settings)?;
    let id = format!("drill-{}", Uuid::from_u128(fastrand::u128(..)));
    let path = format!("accounts/{account}/orders");
    for (side, expected) in [("buy", Decimal::ONE), ("sell", Decimal::ZERO)] {
        let id = format!("{id}-{side}");
        let order = to_json(NewOrderBody {
            id: Some(CallerSuppliedId(id.clone())),
            symbol: symbol.into(),
            side: side.into(),
            order_type: "market".into(),
            quantity: JsonDecimal(Decimal::ONE),
            valid_for_secs: Some(600),
            limit_price: None,
            stop_price: None,
            time_in_force: None,
            take_profit: None,
            stop_loss: None,
            oco_stop: None,
            trail_amount: None,
            trail_percent: None,
            close_only: None,
        });
        trader
            .request_with_retry(Method::POST, &path, Some(order))
            .await?;
        for _ in 0..TRADER_KILLS_PER_ORDER {
            tokio::time::sleep(Duration::from_millis(fastrand::u64(0..60))).await;
            trader.kill_and_restart().await?;
        }
        outln!("✓ {side}: the trader was killed {TRADER_KILLS_PER_ORDER} times during the order");
        let started_at = Instant::now();
        loop {
            let order = trader
                .request_with_retry(Method::GET, &format!("orders/{id}"), None)
                .await?;
            match order.state {
                OrderState::Filled if order.filled == Decimal::ONE.into() => break,
                state if started_at.elapsed() > STEP_TIMEOUT => {
                    let state = state_name(state);
                    return Err(format!(
                        "✗ {side}: the order is still {state}; see `tidings-trader why`"
                    )
                    .into());
                }
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        verify_position(expected).await?;
        outln!("✓ {side}: one share was traded, once");
    }
    Ok(())
}
