//! `tidings demo`: a simulated market and a dashboard page.
//!
//! [`market`] and [`page`] use neither sockets nor clocks; [`start_demo`] emits the market's events
//! through the hub. If the [`trader`] is available, trades go through its simulated exchange and
//! the page accepts orders.

pub mod market;
pub mod page;
pub mod trader;

use std::{collections::BTreeSet, io::Write, net::SocketAddr, path::Path, time::Duration};

use serde_json::{Value, json, value::to_raw_value};
use tidings_common::clock::now_ms;
use tidings_dataplane::event::{EmitRequest, Event};

use self::{
    market::{Market, MarketEvent, is_stock},
    trader::{DemoTrader, TraderSetup},
};
use crate::{
    auth::accounts::{AccountError, Accounts},
    gateway::Gateway,
};

/// Names and passwords of the demo users. Outside a container, the demo listens on loopback only.
const DEMO_USERS: [(&str, &str); 2] = [("alice", "alice-demo"), ("bob", "bob-demo")];

/// Random seed of the simulated market. Arbitrary but fixed, so that every run produces the same
/// market.
const MARKET_SEED: u64 = 7;

/// Interval at which the market advances.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Creates the demo users and starts the market. `private` is the address of the HTTP API.
pub async fn start_demo(
    gateway: &Gateway,
    accounts: &Accounts,
    plan: Option<&TraderSetup>,
    private: SocketAddr,
) -> Result<(), String> {
    for (name, password) in DEMO_USERS {
        match accounts.add_user(name, password, now_ms()).await {
            Ok(_) | Err(AccountError::AlreadyExists(_)) => {}
            Err(error) => return Err(format!("cannot create the demo user {name}: {error}")),
        }
    }
    let names = DEMO_USERS.map(|(name, _)| name);
    let mut market = Market::new(MARKET_SEED, &names);
    let node = gateway.node().clone();
    let trader = match plan {
        None => None,
        Some(plan) => {
            // The exchange starts empty. Pages that recover from a restart get this event.
            for user in names {
                let reset = emit_request(format!("trades:{user}"), "account:reset", &json!({}));
                if let Err(error) = node.hub().emit(&node, reset).await {
                    tracing::warn!(%error, "failed to announce the reset of an account");
                }
            }
            let opened = DemoTrader::start_exchange(plan, private, &names).await;
            let opened =
                opened.map_err(|error| format!("cannot start the simulated exchange: {error}"))?;
            gateway.spawn_until_shutdown(
                "demo trader",
                DemoTrader::supervise_trader_process(plan.clone()),
            );
            Some(opened)
        }
    };
    gateway.spawn_until_shutdown("demo market", async move {
        let mut router = SimulatedTradeRouter::new(trader).await;
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        loop {
            ticks.tick().await;
            for event in market.tick(now_ms()) {
                let Some(event) = router.route_market_event(event).await else {
                    continue;
                };
                let request = market_event_to_emit_request(event);
                if let Err(error) = node.hub().emit(&node, request).await {
                    tracing::warn!(%error, "failed to emit a market event");
                }
            }
        }
    });
    Ok(())
}

/// Routes the market's simulated trades to the trader, if there is one.
struct SimulatedTradeRouter {
    trader: Option<DemoTrader>,
    /// Users whose opening positions have been bought.
    users_with_initial_holdings: BTreeSet<String>,
}

impl SimulatedTradeRouter {
    async fn new(trader: Option<DemoTrader>) -> Self {
        if let Some(trader) = &trader {
            trader.wait_until_ready().await;
        }
        Self {
            trader,
            users_with_initial_holdings: BTreeSet::new(),
        }
    }

    /// Passes prices and trades to the trader. Returns the event if it should also be emitted
    /// directly.
    async fn route_market_event(&mut self, event: MarketEvent) -> Option<MarketEvent> {
        let Some(trader) = &self.trader else {
            return Some(event);
        };
        match &event {
            MarketEvent::Quote { symbol, payload } => {
                if is_stock(symbol) {
                    trader.set_exchange_price(symbol, &payload["price"]).await;
                }
                Some(event)
            }
            MarketEvent::Portfolio { user, payload } => {
                if self.users_with_initial_holdings.insert(user.clone()) {
                    for position in payload["positions"].as_array().into_iter().flatten() {
                        let id = format!("{user}-begins-{}", position["symbol"].as_str()?);
                        trader.place_market_order(user, &id, position).await;
                    }
                }
                None
            }
            MarketEvent::TradeExecuted { user, payload } => {
                let id = payload["tradeId"].as_str()?;
                trader.place_market_order(user, id, payload).await;
                None
            }
            MarketEvent::TradeFailed { .. } => Some(event),
        }
    }
}

fn market_event_to_emit_request(event: MarketEvent) -> EmitRequest {
    let (room, name, body): (String, &str, Value) = match event {
        MarketEvent::Quote { symbol, payload } => {
            (format!("quote:{symbol}"), "watchlist:quote", payload)
        }
        MarketEvent::Portfolio { user, payload } => {
            (format!("portfolio:{user}"), "portfolio:updated", payload)
        }
        MarketEvent::TradeExecuted { user, payload } => {
            (format!("trades:{user}"), "trade:executed", payload)
        }
        MarketEvent::TradeFailed { user, payload } => {
            (format!("trades:{user}"), "trade:failed", payload)
        }
    };
    emit_request(room, name, &body)
}

fn emit_request(room: String, name: &str, body: &Value) -> EmitRequest {
    let arg = to_raw_value(body).expect("a JSON value serializes");
    EmitRequest {
        namespace: "/".to_owned(),
        rooms: vec![room],
        excluded_rooms: Vec::new(),
        event: Event {
            name: name.to_owned(),
            args: vec![arg],
            attachments: Vec::new(),
        },
        volatile: false,
        idempotency_key: None,
        local_only: false,
    }
}

/// Prints the demo's URL, logins and next steps.
pub fn print_welcome(
    mut public: SocketAddr,
    private: SocketAddr,
    dir: &Path,
    plan: Option<&TraderSetup>,
) {
    // Browsers refuse to open 0.0.0.0.
    if public.ip().is_unspecified() {
        public.set_ip(private.ip());
    }
    let users: String = DEMO_USERS
        .iter()
        .map(|(name, password)| format!("    {name}   {password}\n"))
        .collect();
    let orders = match plan {
        // The demo looks for the trader beside itself, so both need the same profile.
        None => format!(
            "To place orders from the page, the demo needs tidings-trader in its own directory. In a \
             checkout, stop the demo and run\n    cargo build -p tidings-trader{}",
            if cfg!(debug_assertions) {
                ""
            } else {
                " --release"
            }
        ),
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
