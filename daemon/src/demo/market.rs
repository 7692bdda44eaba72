//! Deterministic simulated market for the demo.
//!
//! Prices, trades and holdings are pure functions of the seed, the users and the time, so a
//! restarted market continues exactly where an uninterrupted one would be. Books reset at midnight
//! UTC, and a market that starts during the day replays the trades since then.

mod account;
mod price;

use serde_json::{Value, json};

use self::account::{Account, Outcome, Trade};
pub(super) use self::price::is_share;
use self::price::{INSTRUMENTS, Instrument, PriceSource};
use crate::app::accounts::rfc3339;

/// Interval at which a portfolio is revalued when there are no trades.
const REVALUE_INTERVAL_MS: u64 = 1_500;

/// Older trades update the books without being announced, which avoids a burst of stale events
/// after the machine was suspended.
const MAX_ANNOUNCE_AGE_MS: u64 = 60_000;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// A market event with its JSON payload.
#[derive(Clone, Debug, PartialEq)]
pub enum MarketEvent {
    /// A new price for the subscribers of a symbol.
    Quote {
        /// Symbol, which determines the room.
        symbol: &'static str,
        /// `{symbol, price, change, changePercent, volume, time}`.
        body: Value,
    },
    /// A user's holdings, valued at current prices.
    Portfolio {
        /// Owner of the portfolio.
        user: String,
        /// `{cash, total, dayChange, positions: [{symbol, quantity, price, value, change}]}`.
        body: Value,
    },
    /// An order was filled.
    TradeExecuted {
        /// User who placed the order.
        user: String,
        /// `{tradeId, symbol, side, quantity, price, time}`.
        body: Value,
    },
    /// An order was rejected.
    TradeFailed {
        /// User who placed the order.
        user: String,
        /// `{tradeId, symbol, side, quantity, reason, time}`.
        body: Value,
    },
}

/// The simulated market and its users' accounts.
#[derive(Debug)]
pub struct Market {
    prices: PriceSource,
    /// One trader per user, in the given order.
    traders: Vec<SimulatedTrader>,
    /// Last quoted step of each instrument, so that each price is published once.
    last_quoted_steps: Vec<Option<u64>>,
    /// Time of the last tick. `None` before the first one, whose past trades are not announced.
    last_tick_ms: Option<u64>,
}

/// A user's account and the time its portfolio was last published.
#[derive(Debug)]
struct SimulatedTrader {
    user: String,
    account: Account,
    /// Day and revaluation period of the last portfolio event. Another is due when either changes.
    /// Periods are staggered between users.
    last_published: (u64, u64),
}

impl Market {
    /// Creates a market. The same seed, users and tick times always produce the same events.
    #[must_use]
    pub fn new(seed: u64, users: &[&str]) -> Self {
        let traders = users
            .iter()
            .map(|user| SimulatedTrader::new(seed, user))
            .collect();
        let last_quoted_steps = vec![None; INSTRUMENTS.len()];
        Self {
            prices: PriceSource::new(seed),
            traders,
            last_quoted_steps,
            last_tick_ms: None,
        }
    }

    /// Returns all quoted symbols.
    #[cfg(test)]
    pub(crate) fn symbols() -> impl Iterator<Item = &'static str> {
        INSTRUMENTS.iter().map(|instrument| instrument.symbol)
    }

    /// Advances to `now_ms` (Unix milliseconds) and returns the events since the last tick.
    ///
    /// Call this about four times a second. After a small backward clock step the market pauses
    /// until time catches up; after a large one it rebuilds that day's books.
    pub fn tick(&mut self, now_ms: u64) -> Vec<MarketEvent> {
        match self.last_tick_ms {
            Some(last) if now_ms + MAX_ANNOUNCE_AGE_MS < last => self.reset(),
            Some(last) if now_ms < last => return Vec::new(),
            _ => {}
        }
        let since = self
            .last_tick_ms
            .unwrap_or(now_ms)
            .max(now_ms.saturating_sub(MAX_ANNOUNCE_AGE_MS));
        self.last_tick_ms = Some(now_ms);

        let mut events = self.quotes(now_ms);
        for trader in &mut self.traders {
            trader.tick(&self.prices, since, now_ms, &mut events);
        }
        events
    }

    fn reset(&mut self) {
        self.last_tick_ms = None;
        self.last_quoted_steps.fill(None);
        for trader in &mut self.traders {
            trader.account.reset();
        }
    }

    fn quotes(&mut self, now_ms: u64) -> Vec<MarketEvent> {
        let mut quotes = Vec::new();
        for (instrument, last_quoted_steps) in INSTRUMENTS.iter().zip(&mut self.last_quoted_steps) {
            let step = self.prices.step(instrument, now_ms);
            if last_quoted_steps.replace(step) != Some(step) {
                let body = quote(&self.prices, instrument, now_ms);
                quotes.push(MarketEvent::Quote {
                    symbol: instrument.symbol,
                    body,
                });
            }
        }
        quotes
    }
}

impl SimulatedTrader {
    fn new(seed: u64, user: &str) -> Self {
        Self {
            user: user.to_owned(),
            account: Account::new(seed, user),
            last_published: (0, 0),
        }
    }

    fn tick(
        &mut self,
        prices: &PriceSource,
        since: u64,
        now_ms: u64,
        events: &mut Vec<MarketEvent>,
    ) {
        let trades = self.account.advance(prices, now_ms);
        let announced = events.len();
        events.extend(
            trades
                .iter()
                .filter(|t| t.at_ms > since)
                .map(|t| self.trade_event(t)),
        );

        let period = (now_ms + self.account.stagger(REVALUE_INTERVAL_MS)) / REVALUE_INTERVAL_MS;
        let due = (now_ms / DAY_MS, period);
        if due != self.last_published || events.len() > announced {
            self.last_published = due;
            let body = portfolio(prices, &self.account, now_ms);
            events.push(MarketEvent::Portfolio {
                user: self.user.clone(),
                body,
            });
        }
    }

    fn trade_event(&self, trade: &Trade) -> MarketEvent {
        let user = self.user.clone();
        let mut body = json!({
            "tradeId": format!("{user}-{}", trade.number),
            "symbol": trade.instrument.symbol,
            "side": trade.side.name(),
            "quantity": trade.quantity,
        });
        let time = Value::from(rfc3339(trade.at_ms));
        match trade.outcome {
            Outcome::Executed { price } => {
                body["price"] = money(price);
                body["time"] = time;
                MarketEvent::TradeExecuted { user, body }
            }
            Outcome::Failed { reason } => {
                body["reason"] = reason.into();
                body["time"] = time;
                MarketEvent::TradeFailed { user, body }
            }
        }
    }
}

fn quote(prices: &PriceSource, instrument: &Instrument, now_ms: u64) -> Value {
    let price = prices.price(instrument, now_ms);
    let change = price - prices.price(instrument, day_start(now_ms));
    let percent = change as f64 * 100.0 / (price - change) as f64;
    json!({
        "symbol": instrument.symbol,
        "price": money(price),
        "change": money(change),
        "changePercent": (percent * 100.0).round() / 100.0,
        "volume": prices.volume(instrument, now_ms),
        "time": rfc3339(now_ms),
    })
}

fn portfolio(prices: &PriceSource, account: &Account, now_ms: u64) -> Value {
    let opened = day_start(now_ms);
    let positions: Vec<Value> = account
        .positions()
        .map(|(instrument, quantity)| {
            let price = prices.price(instrument, now_ms);
            json!({
                "symbol": instrument.symbol,
                "quantity": quantity,
                "price": money(price),
                "value": money(price * quantity),
                "change": money((price - prices.price(instrument, opened)) * quantity),
            })
        })
        .collect();
    let total = account.total(prices, now_ms);
    json!({
        "cash": money(account.cash()),
        "total": money(total),
        "dayChange": money(total - account.opening_total(prices, opened)),
        "positions": positions,
    })
}

fn day_start(at_ms: u64) -> u64 {
    at_ms - at_ms % DAY_MS
}

/// Converts a fixed-point amount to a JSON number. Amounts are integer ten-thousandths internally,
/// so that sums are exact.
fn money(amount: i64) -> Value {
    (amount as f64 / price::PRICE_SCALE as f64).into()
}

#[cfg(test)]
mod tests;
