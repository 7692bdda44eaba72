//! `tidings demo`: a simulated market and a dashboard page.
//!
//! [`market`] and [`page`] use neither sockets nor clocks; [`start`] emits the market's events
//! through the hub. If the [`trader`] is available, trades go through its simulated exchange and
//! the page accepts orders.

pub mod market;
pub mod page;
pub mod trader;

use std::{collections::BTreeSet, io::Write, net::SocketAddr, path::Path, time::Duration};

use serde_json::{Value, value::to_raw_value};

use self::{
    market::{Market, MarketEvent, is_share},
    trader::{DemoTrader, TraderSetup},
};
use crate::{
    app::accounts::{AccountError, Accounts},
    clock::now_ms,
    event::{EmitRequest, Event},
    gateway::Gateway,
};

/// Names and passwords of the demo users. The demo listens on loopback only.
const DEMO_USERS: [(&str, &str); 2] = [("alice", "alice-demo"), ("bob", "bob-demo")];

/// Arbitrary but fixed, so that every run produces the same market.
const MARKET_SEED: u64 = 7;

/// Interval at which the market advances.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Creates the demo users and starts the market. `private` is the address of the HTTP API.
pub async fn start(
    gateway: &Gateway,
    accounts: &Accounts,
    plan: Option<&TraderSetup>,
    private: SocketAddr,
) -> Result<(), String> {
    for (name, password) in DEMO_USERS {
        match accounts.add_user(name, password, now_ms()).await {
            Ok(_) | Err(AccountError::Conflict(_)) => {}
            Err(error) => return Err(format!("cannot create the demo user {name}: {error}")),
        }
    }
    let names = DEMO_USERS.map(|(name, _)| name);
    let mut market = Market::new(MARKET_SEED, &names);
    let trader = match plan {
        None => None,
        Some(plan) => {
            let opened = DemoTrader::start_exchange(plan, private, &names).await;
            let opened =
                opened.map_err(|error| format!("cannot start the simulated exchange: {error}"))?;
            gateway.spawn(DemoTrader::supervise(plan.clone()));
            Some(opened)
        }
    };
    let node = gateway.node().clone();
    gateway.spawn(async move {
        let mut router = TradeRouter::new(trader).await;
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        loop {
            ticks.tick().await;
            for event in market.tick(now_ms()) {
                let Some(event) = router.route(event).await else {
                    continue;
                };
                let request = to_emit_request(event);
                if let Err(error) = node.hub().emit(&node, request).await {
                    tracing::warn!(%error, "failed to emit a market event");
                }
            }
        }
    });
    Ok(())
}

/// Routes the market's simulated trades to the trader, if there is one.
struct TradeRouter {
    trader: Option<DemoTrader>,
    /// Users whose opening positions have been bought.
    seeded_users: BTreeSet<String>,
}

impl TradeRouter {
    async fn new(trader: Option<DemoTrader>) -> Self {
        if let Some(trader) = &trader {
            trader.wait_until_ready().await;
        }
        Self {
            trader,
            seeded_users: BTreeSet::new(),
        }
    }

    /// Passes prices and trades to the trader. Returns the event if it should also be emitted
    /// directly.
    async fn route(&mut self, event: MarketEvent) -> Option<MarketEvent> {
        let Some(trader) = &self.trader else {
            return Some(event);
        };
        match &event {
            MarketEvent::Quote { symbol, body } => {
                if is_share(symbol) {
                    trader.new_price(symbol, &body["price"]).await;
                }
                Some(event)
            }
            MarketEvent::Portfolio { user, body } => {
                if self.seeded_users.insert(user.clone()) {
                    for position in body["positions"].as_array().into_iter().flatten() {
                        let id = format!("{user}-begins-{}", position["symbol"].as_str()?);
                        trader.place_market_order(user, &id, position).await;
                    }
                }
                None
            }
            MarketEvent::TradeExecuted { user, body } => {
                let id = body["tradeId"].as_str()?;
                trader.place_market_order(user, id, body).await;
                None
            }
            MarketEvent::TradeFailed { .. } => Some(event),
        }
    }
}

fn to_emit_request(event: MarketEvent) -> EmitRequest {
    let (room, name, body): (String, &str, Value) = match event {
        MarketEvent::Quote { symbol, body } => (format!("quote:{symbol}"), "watchlist:quote", body),
        MarketEvent::Portfolio { user, body } => {
            (format!("portfolio:{user}"), "portfolio:updated", body)
        }
        MarketEvent::TradeExecuted { user, body } => {
            (format!("trades:{user}"), "trade:executed", body)
        }
        MarketEvent::TradeFailed { user, body } => (format!("trades:{user}"), "trade:failed", body),
    };
    let arg = to_raw_value(&body).expect("a JSON value serializes");
    EmitRequest {
        namespace: "/".to_owned(),
        rooms: vec![room],
        except: Vec::new(),
        event: Event {
            name: name.to_owned(),
            args: vec![arg],
            attachments: Vec::new(),
        },
        volatile: false,
        id: None,
        local: false,
    }
}

/// Prints the demo's URL, logins and next steps.
pub fn print_welcome(
    public: SocketAddr,
    private: SocketAddr,
    dir: &Path,
    plan: Option<&TraderSetup>,
) {
    let users: String = DEMO_USERS
        .iter()
        .map(|(name, password)| format!("    {name}   {password}\n"))
        .collect();
    let orders = match plan {
        None => {
            "To place orders from the page, stop the demo and build the trader:\n    cargo build \
             --release -p tidings-trader"
                .to_owned()
        }
        Some(plan) => format!(
            "Orders are executed by tidings-trader. Kill it while an order is open to watch it \
             recover:\n    kill -9 $(cat {})",
            plan.pid_file().display()
        ),
    };
    let text = format!(
        "Tidings is running a demo: a simulated market with two users, for whom it also trades \
         automatically.\n\nOpen   http://{public}/\n\nLog in as\n{users}\nThe HTTP API for \
         backends is at http://{private}/; create a key for it with\n    tidings key create demo \
         --scope emit --data-dir {}\n\n{orders}\n\nCtrl-C stops the demo. If you restart it, an \
         open page reconnects; balances and orders are reset.\n",
        dir.display()
    );
    // The demo keeps running without a terminal.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}
