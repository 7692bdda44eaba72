//! Shared state of the simulated exchange: all accounts and prices, and the tick that advances
//! them.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant, SystemTime},
};

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use rust_decimal::Decimal;
use tokio::sync::broadcast::{Receiver, Sender, error::RecvError};

use super::{
    ExchangeConfig,
    account::{Account, OrderUpdate},
    alpaca::oauth::TOKEN_PREFIX,
    consent::{AuthorizationCodes, Credentials},
    faults::FaultQueue,
    ibkr,
    market::Market,
    schwab,
};

/// Interval at which prices move and orders are matched.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_secs(60);
/// Number of order updates buffered per account. A stream that lags further misses some.
const ORDER_UPDATE_CHANNEL_CAPACITY: usize = 1000;

pub(super) struct SimulatedExchange(Mutex<ExchangeState>);

pub(super) struct ExchangeState {
    config: ExchangeConfig,
    pub(super) market: Market,
    customers_by_key: BTreeMap<String, CustomerAccount>,
    pub(super) authorization_codes: AuthorizationCodes,
    /// Access tokens issued by Alpaca's OAuth login.
    pub(super) alpaca_tokens: BTreeMap<String, Credentials>,
    pub(super) schwab_logins: schwab::OAuthLogins,
    pub(super) ibkr_sessions: ibkr::Sessions,
}

/// An account with its secret, injected faults, update stream and rate limiter.
pub(super) struct CustomerAccount {
    secret: String,
    pub(super) account: Account,
    pub(super) faults: FaultQueue,
    pub(super) order_update_tx: Sender<OrderUpdate>,
    /// Times of the requests in the current rate limit window.
    recent_request_timestamps: VecDeque<Instant>,
}

/// Maximum number of requests in a sliding window.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimit {
    pub(super) max_requests: u32,
    pub(super) window: Duration,
}

/// An account's rate limit status after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RateLimitStatus {
    pub(super) limit: u32,
    pub(super) remaining: u32,
    /// Time at which the oldest request leaves the window.
    pub(super) reset_at: SystemTime,
    pub(super) is_exceeded: bool,
}

impl SimulatedExchange {
    pub(super) fn new(config: ExchangeConfig) -> Self {
        Self(Mutex::new(ExchangeState {
            market: Market::new(config.price_seed),
            config,
            customers_by_key: BTreeMap::new(),
            authorization_codes: AuthorizationCodes::default(),
            alpaca_tokens: BTreeMap::new(),
            schwab_logins: schwab::OAuthLogins::default(),
            ibkr_sessions: ibkr::Sessions::default(),
        }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ExchangeState> {
        self.0.lock()
    }

    /// Moves prices, matches orders and publishes updates on every tick. Never returns.
    pub(super) async fn run_tick_loop(&self) {
        let mut steps = tokio::time::interval(TICK_INTERVAL);
        loop {
            steps.tick().await;
            let now = SystemTime::now();
            let ExchangeState {
                market,
                customers_by_key,
                ..
            } = &mut *self.lock();
            let is_open = market.hours.reopens_at(now.into()).is_none();
            market.advance_prices();
            for customer in customers_by_key.values_mut() {
                if is_open {
                    customer
                        .account
                        .fill_executable_orders(|symbol| market.current_quote(symbol), now);
                }
                customer.publish_order_updates();
            }
        }
    }
}

impl ExchangeState {
    /// Returns the account for `key`, creating it on first use. Returns `None` if the secret is
    /// wrong.
    pub(super) fn authenticate(
        &mut self,
        key: &str,
        secret: &str,
    ) -> Option<(&mut Market, &mut CustomerAccount)> {
        let customer = self
            .customers_by_key
            .entry(key.to_owned())
            .or_insert_with(|| CustomerAccount {
                secret: secret.to_owned(),
                account: Account::new(
                    account_number(key),
                    self.config.initial_cash,
                    Rng::new(),
                    SystemTime::now(),
                ),
                faults: FaultQueue::default(),
                order_update_tx: Sender::new(ORDER_UPDATE_CHANNEL_CAPACITY),
                recent_request_timestamps: VecDeque::new(),
            });
        (customer.secret == secret).then_some((&mut self.market, customer))
    }

    /// Resolves an access token to its key and secret; other credentials pass through. Returns
    /// `None` for a revoked token.
    pub(super) fn resolve_alpaca_token(&self, login: Credentials) -> Option<Credentials> {
        match login.0.starts_with(TOKEN_PREFIX) && login.1.is_empty() {
            true => self.alpaca_tokens.get(&login.0).cloned(),
            false => Some(login),
        }
    }

    /// Applies a stock split to the market and to all accounts.
    pub(super) fn apply_stock_split(&mut self, symbol: &str, into: Decimal) {
        self.market.apply_stock_split(symbol, into);
        for customer in self.customers_by_key.values_mut() {
            customer.account.apply_stock_split(symbol, into);
        }
    }

    /// Counts a request against the configured rate limit, or else against `broker_limit`. Returns
    /// `None` if there is no limit.
    pub(super) fn apply_rate_limit(
        &mut self,
        key: &str,
        broker_limit: RateLimit,
    ) -> Option<RateLimitStatus> {
        let (limit, window) = self
            .config
            .requests_per_minute
            .map_or((broker_limit.max_requests, broker_limit.window), |rate| {
                (rate, MINUTE)
            });
        let customer = self.customers_by_key.get_mut(key)?;
        (limit > 0).then(|| customer.apply_rate_limit(limit, window, Instant::now()))
    }
}

/// Derives a stable account number from the key. Paper accounts start with `PA`.
fn account_number(key: &str) -> String {
    format!("PA{:08X}", crc32fast::hash(key.as_bytes()))
}

/// Waits for the next order update. Never resolves if there is no subscription.
pub(super) async fn next_order_update(updates: Option<&mut Receiver<OrderUpdate>>) -> OrderUpdate {
    if let Some(updates) = updates {
        loop {
            match updates.recv().await {
                Ok(update) => return update,
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => break,
            }
        }
    }
    std::future::pending().await
}

impl CustomerAccount {
    /// Sends the account's pending order updates to its streams.
    pub(super) fn publish_order_updates(&mut self) {
        for update in self.account.take_order_updates() {
            if !self.faults.take_drop_order_update_fault() {
                // Fails only if no stream is subscribed.
                let _ = self.order_update_tx.send(update);
            }
        }
    }

    fn apply_rate_limit(&mut self, limit: u32, window: Duration, now: Instant) -> RateLimitStatus {
        while self
            .recent_request_timestamps
            .front()
            .is_some_and(|at| now - *at >= window)
        {
            self.recent_request_timestamps.pop_front();
        }
        let is_exceeded = self.recent_request_timestamps.len() >= limit as usize;
        if !is_exceeded {
            self.recent_request_timestamps.push_back(now);
        }
        let waits = self
            .recent_request_timestamps
            .front()
            .map_or(window, |at| window - (now - *at));
        RateLimitStatus {
            limit,
            remaining: limit - self.recent_request_timestamps.len() as u32,
            reset_at: SystemTime::now() + waits,
            is_exceeded,
        }
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;

    #[test]
    fn rate_limit_is_per_account_sliding_window() {
        let config = ExchangeConfig {
            price_seed: 1,
            initial_cash: Decimal::ONE_HUNDRED,
            requests_per_minute: Some(2),
        };
        let venue = SimulatedExchange::new(config);
        let mut state = venue.lock();
        assert!(state.authenticate("a", "secret").is_some());
        assert!(state.authenticate("a", "other").is_none());
        let (_, customer) = state.authenticate("a", "secret").unwrap();
        let begin = Instant::now();
        let mut remaining = |seconds| {
            let status = customer.apply_rate_limit(2, MINUTE, begin + Duration::from_secs(seconds));
            (status.remaining, status.is_exceeded)
        };
        assert_eq!(
            [remaining(0), remaining(30), remaining(59)],
            [(1, false), (0, false), (0, true)]
        );
        assert_eq!([remaining(60), remaining(61)], [(0, false), (0, true)]);
        state.authenticate("b", "secret").unwrap();
        let broker_limit = RateLimit {
            max_requests: 9,
            window: MINUTE,
        };
        assert_eq!(
            state
                .apply_rate_limit("b", broker_limit)
                .map(|status| status.remaining),
            Some(1)
        );
    }
}
