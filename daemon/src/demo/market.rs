//! Deterministic simulated market for the demo.
//!
//! Prices, trades and holdings are pure functions of the seed, the users and the time, so a
//! restarted market continues exactly where an uninterrupted one would be. Books reset at midnight
//! UTC, and a market that starts during the day replays the trades since then.

mod account;
mod price;

use serde_json::{Value, json};
use tidings_util::timestamp::format_rfc3339;

use self::account::{Account, Trade, TradeOutcome};
pub(super) use self::price::is_stock;
use self::price::{INSTRUMENTS, Instrument, PriceSource};

/// Interval at which a portfolio is revalued when there are no trades.
const PORTFOLIO_UPDATE_INTERVAL_MS: u64 = 1_500;

/// Maximum age of a trade that is still published. Older trades update the accounts silently, which
/// avoids a burst of stale events after the machine was suspended.
const MAX_PUBLISHED_TRADE_AGE_MS: u64 = 60_000;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// A market event with its JSON payload.
#[derive(Clone, Debug, PartialEq)]
pub enum MarketEvent {
    /// A new price for the subscribers of a symbol.
    Quote {
        /// Symbol, which determines the room.
        symbol: &'static str,
        /// Event payload: `{symbol, price, change, changePercent, volume, time}`.
        payload: Value,
    },
    /// A user's holdings, valued at current prices.
    Portfolio {
        /// Owner of the portfolio.
        user: String,
        /// Event payload: `{cash, total, dayChange, positions: [{symbol, quantity, price, value,
        /// change}]}`.
        payload: Value,
    },
    /// An order was filled.
    TradeExecuted {
        /// User who placed the order.
        user: String,
        /// Event payload: `{tradeId, symbol, side, quantity, price, time}`.
        payload: Value,
    },
    /// An order was rejected.
    TradeFailed {
        /// User who placed the order.
        user: String,
        /// Event payload: `{tradeId, symbol, side, quantity, reason, time}`.
        payload: Value,
    },
}

/// The simulated market and its users' accounts.
#[derive(Debug)]
pub struct Market {
    price_source: PriceSource,
    /// One trader per user, in the given order.
    traders: Vec<SimulatedTrader>,
    /// Index of the last published price change of each instrument, so that each price is published
    /// once.
    last_published_price_steps: Vec<Option<u64>>,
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
    last_portfolio_update_period: (u64, u64),
}

impl Market {
    /// Creates a market. The same seed, users and tick times always produce the same events.
    #[must_use]
    pub fn new(seed: u64, users: &[&str]) -> Self {
        let traders = users
            .iter()
            .map(|user| SimulatedTrader::new(seed, user))
            .collect();
        let last_published_price_steps = vec![None; INSTRUMENTS.len()];
        Self {
            price_source: PriceSource::new(seed),
            traders,
            last_published_price_steps,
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
            Some(last) if now_ms + MAX_PUBLISHED_TRADE_AGE_MS < last => self.reset(),
            Some(last) if now_ms < last => return Vec::new(),
            _ => {}
        }
        let since = self
            .last_tick_ms
            .unwrap_or(now_ms)
            .max(now_ms.saturating_sub(MAX_PUBLISHED_TRADE_AGE_MS));
        self.last_tick_ms = Some(now_ms);

        let mut events = self.take_due_quotes(now_ms);
        for trader in &mut self.traders {
            trader.tick(&self.price_source, since, now_ms, &mut events);
        }
        events
    }

    fn reset(&mut self) {
        self.last_tick_ms = None;
        self.last_published_price_steps.fill(None);
        for trader in &mut self.traders {
            trader.account.reset();
        }
    }

    fn take_due_quotes(&mut self, now_ms: u64) -> Vec<MarketEvent> {
        let mut quotes = Vec::new();
        for (instrument, last_quoted_steps) in
            INSTRUMENTS.iter().zip(&mut self.last_published_price_steps)
        {
            let step = self
                .price_source
                .latest_price_change_index(instrument, now_ms);
            if last_quoted_steps.replace(step) != Some(step) {
                let payload = quote_json(&self.price_source, instrument, now_ms);
                quotes.push(MarketEvent::Quote {
                    symbol: instrument.symbol,
                    payload,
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
            last_portfolio_update_period: (0, 0),
        }
    }

    fn tick(
        &mut self,
        prices: &PriceSource,
        since: u64,
        now_ms: u64,
        events: &mut Vec<MarketEvent>,
    ) {
        let trades = self.account.place_due_orders(prices, now_ms);
        let announced = events.len();
        events.extend(
            trades
                .iter()
                .filter(|t| t.placed_at_ms > since)
                .map(|t| self.build_trade_event(t)),
        );

        let period = (now_ms
            + self
                .account
                .per_user_time_offset(PORTFOLIO_UPDATE_INTERVAL_MS))
            / PORTFOLIO_UPDATE_INTERVAL_MS;
        let due = (now_ms / DAY_MS, period);
        if due != self.last_portfolio_update_period || events.len() > announced {
            self.last_portfolio_update_period = due;
            let payload = portfolio_json(prices, &self.account, now_ms);
            events.push(MarketEvent::Portfolio {
                user: self.user.clone(),
                payload,
            });
        }
    }

    fn build_trade_event(&self, trade: &Trade) -> MarketEvent {
        let user = self.user.clone();
        let mut payload = json!({
            "tradeId": format!("{user}-{}", trade.order_number),
            "symbol": trade.instrument.symbol,
            "side": trade.side.name(),
            "quantity": trade.quantity,
        });
        let time = Value::from(format_rfc3339(trade.placed_at_ms));
        match trade.outcome {
            TradeOutcome::Executed { price } => {
                payload["price"] = amount_to_json(price);
                payload["time"] = time;
                MarketEvent::TradeExecuted { user, payload }
            }
            TradeOutcome::Failed { reason } => {
                payload["reason"] = reason.into();
                payload["time"] = time;
                MarketEvent::TradeFailed { user, payload }
            }
        }
    }
}

fn quote_json(prices: &PriceSource, instrument: &Instrument, now_ms: u64) -> Value {
    let price = prices.price_at(instrument, now_ms);
    let change = price - prices.price_at(instrument, day_start_ms(now_ms));
    let percent = change as f64 * 100.0 / (price - change) as f64;
    json!({
        "symbol": instrument.symbol,
        "price": amount_to_json(price),
        "change": amount_to_json(change),
        "changePercent": (percent * 100.0).round() / 100.0,
        "volume": prices.volume_since_midnight(instrument, now_ms),
        "time": format_rfc3339(now_ms),
    })
}

fn portfolio_json(prices: &PriceSource, account: &Account, now_ms: u64) -> Value {
    let opened = day_start_ms(now_ms);
    let positions: Vec<Value> = account
        .positions()
        .map(|(instrument, quantity)| {
            let price = prices.price_at(instrument, now_ms);
            json!({
                "symbol": instrument.symbol,
                "quantity": quantity,
                "price": amount_to_json(price),
                "value": amount_to_json(price * quantity),
                "change": amount_to_json((price - prices.price_at(instrument, opened)) * quantity),
            })
        })
        .collect();
    let total = account.total_value(prices, now_ms);
    json!({
        "cash": amount_to_json(account.cash()),
        "total": amount_to_json(total),
        "dayChange": amount_to_json(total - account.value_at_day_start(prices, opened)),
        "positions": positions,
    })
}

fn day_start_ms(at_ms: u64) -> u64 {
    at_ms - at_ms % DAY_MS
}

/// Converts a fixed-point amount to a JSON number. Amounts are integer ten-thousandths internally,
/// so that sums are exact.
fn amount_to_json(amount: i64) -> Value {
    (amount as f64 / price::PRICE_SCALE as f64).into()
}

#[cfg(test)]
mod tests;
