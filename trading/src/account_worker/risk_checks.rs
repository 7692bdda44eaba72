//! Pre-trade risk checks: applies the account's limits to an order, using balances and prices from
//! the broker.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rust_decimal::Decimal;
use tidings_trading_common::{order_types::Side, timestamp::now_ms};
use tokio::{sync::MutexGuard, time::timeout};

use super::{errors::BrokerConnection, orders::OrderStore, positions::PositionTracker};
use crate::{
    book::OrderBook,
    broker::{AccountSnapshot, BrokerError},
    journal::JournalWriteError,
    limits::{LimitError, RiskCheckInputs, RiskCheckKind, RiskLimits},
    order::{OrderEvent, OrderRequest, OrderState},
};

/// Time for which cached account data is used.
const ACCOUNT_SNAPSHOT_TTL: Duration = Duration::from_secs(5);
/// Maximum time that a risk check waits for broker data.
const RISK_DATA_TIMEOUT: Duration = Duration::from_secs(15);
/// Refusal reason, in the wording that brokers use.
const NO_BUYING_POWER_MESSAGE: &str = "insufficient buying power";
/// Queue time after which an order's limits are checked again before it is sent.
const RISK_RECHECK_AFTER_MS: u64 = 10_000;

/// Checks orders against an account's limits and buying power.
pub(crate) struct RiskChecker {
    connection: Arc<BrokerConnection>,
    orders: Arc<OrderStore>,
    positions: Arc<PositionTracker>,
    /// Held from an order's risk check until it is in the book, so that the next check includes it.
    risk_check_lock: Arc<tokio::sync::Mutex<()>>,
    risk_limits: RiskLimits,
    /// Cached balances and positions, with the time of their request.
    last_snapshot: Mutex<Option<(Instant, AccountSnapshot)>>,
    /// Cached sum of today's transfers, with its fetch time.
    net_deposits: Mutex<Option<(Instant, Decimal)>>,
}

impl RiskChecker {
    pub(super) fn new(
        connection: &Arc<BrokerConnection>,
        orders: &Arc<OrderStore>,
        positions: &Arc<PositionTracker>,
        risk_check_lock: &Arc<tokio::sync::Mutex<()>>,
        risk_limits: RiskLimits,
    ) -> Self {
        Self {
            connection: connection.clone(),
            orders: orders.clone(),
            positions: positions.clone(),
            risk_check_lock: risk_check_lock.clone(),
            risk_limits,
            last_snapshot: Mutex::default(),
            net_deposits: Mutex::default(),
        }
    }

    /// Drops the cached figures, which may be those of another account.
    pub(super) fn clear_caches(&self) {
        *self.last_snapshot.lock() = None;
        *self.net_deposits.lock() = None;
    }

    /// Returns the account snapshot, fetching it if the cached one is older than `max_age`.
    pub(crate) async fn cached_account_snapshot(
        &self,
        max_age: Duration,
    ) -> Result<AccountSnapshot, BrokerError> {
        let known = self.last_snapshot.lock().clone();
        if let Some((at, funds)) = known
            && at.elapsed() < max_age
        {
            return Ok(funds);
        }
        let requested_at = Instant::now();
        let funds = self.positions.fetch_account_snapshot().await?;
        *self.last_snapshot.lock() = Some((requested_at, funds.clone()));
        Ok(funds)
    }

    /// Rejects an order that violates the account's limits, or that cannot be checked for lack of
    /// broker data.
    pub(crate) async fn check_risk_limits(
        &self,
        id: &str,
        request: &OrderRequest,
        role: RiskCheckKind,
    ) -> Result<(), LimitError> {
        let limits = &self.risk_limits;
        let needs = limits.required_broker_data(request, role);
        let mut known = RiskCheckInputs::default();
        // Balances from before the last fill lack its loss.
        let last_fill_at = self.orders.order_book().last_fill_at().unwrap_or_default();
        let since_fill = Duration::from_millis(now_ms().saturating_sub(last_fill_at + 1));
        let max_age = ACCOUNT_SNAPSHOT_TTL.min(since_fill);
        let fetch = async {
            if needs.needs_positions
                && let Ok(funds) = self.cached_account_snapshot(max_age).await
            {
                let held = self
                    .positions
                    .held_us_stock_quantity(&funds.positions, &request.symbol)
                    .await
                    .ok();
                known.closable_quantity =
                    held.map(|held| self.closable_quantity(id, request, held));
                if needs.needs_daily_pnl && !known.only_reduces_position(request) {
                    known.daily_pnl = self.fetch_todays_profit(&funds).await;
                }
            }
            if needs.needs_last_price && self.connection.rate_limit_error().is_none() {
                known.last_price = self
                    .connection
                    .broker
                    .fetch_last_stock_price(&request.symbol)
                    .await
                    .unwrap_or_default();
            }
        };
        // Data that is still missing after the timeout fails the check.
        let _ = timeout(RISK_DATA_TIMEOUT, fetch).await;
        limits.check_order(request, role, &known)
    }

    /// Takes the lock that serializes risk checks, if this order's check depends on the account's
    /// other orders.
    pub(crate) async fn lock_risk_checks_if_needed(
        &self,
        request: &OrderRequest,
    ) -> Option<MutexGuard<'_, ()>> {
        match self
            .risk_limits
            .required_broker_data(request, RiskCheckKind::NewOrReplacedOrder)
            .needs_positions
        {
            true => Some(self.risk_check_lock.lock().await),
            false => None,
        }
    }

    /// Returns the part of a position that is left for an order to close.
    fn closable_quantity(&self, id: &str, request: &OrderRequest, held: Decimal) -> Decimal {
        let book = self.orders.order_book();
        let filled = book
            .find_order(id)
            .map_or(Decimal::ZERO, |order| order.filled_quantity);
        let free = book.closable_quantity(id, request, held, now_ms());
        drop(book);
        let free = free - self.orders.external_open_order_quantity(request);
        // A close-only order gets its cover check at send time, when orders now being canceled have
        // ended.
        match request.is_close_only() {
            true => filled + free.max(held * request.side.sign_of_position_to_close()),
            false => filled + free,
        }
    }

    /// Returns today's profit, excluding deposits and withdrawals.
    async fn fetch_todays_profit(&self, funds: &AccountSnapshot) -> Option<Decimal> {
        let daily_pnl = funds.daily_pnl?;
        let cached = *self.net_deposits.lock();
        let net_deposits = match cached.filter(|(at, _)| at.elapsed() < ACCOUNT_SNAPSHOT_TTL) {
            Some((_, amount)) => amount,
            None => {
                let amount = self
                    .connection
                    .broker
                    .fetch_net_deposits_today()
                    .await
                    .ok()?;
                *self.net_deposits.lock() = Some((Instant::now(), amount));
                amount
            }
        };
        daily_pnl.checked_sub(net_deposits)
    }

    /// Rechecks an order just before it is sent, since prices and buying power may have changed.
    pub(super) async fn recheck_risk_before_send(&self, id: &str) -> Result<(), JournalWriteError> {
        let order = {
            let book = self.orders.order_book();
            let order = book.find_order(id).filter(|order| {
                order.state == OrderState::Queued
                    && !order.is_cancel_requested
                    && !book.is_flatten_order(id)
            });
            order.cloned()
        };
        let Some(order) = order else {
            return Ok(());
        };
        let is_old = now_ms() > order.updated_at + RISK_RECHECK_AFTER_MS;
        let reason = match is_old {
            true => self
                .check_risk_limits(id, &order.request, RiskCheckKind::NewOrReplacedOrder)
                .await
                .err(),
            false => None,
        };
        // A replacement is paid for by the funds that its predecessor released.
        let is_first = order.client_id() == order.id;
        let reason = match reason {
            Some(reason) => reason.to_string(),
            None if is_first && self.lacks_buying_power(&order.request).await => {
                NO_BUYING_POWER_MESSAGE.into()
            }
            None => return Ok(()),
        };
        let refuse = |book: &mut OrderBook| {
            // The order may have been changed during the check.
            let is_same = book.find_order(id).is_some_and(|now| {
                now.state == OrderState::Queued
                    && now.request == order.request
                    && !now.is_cancel_requested
            });
            is_same.then_some(OrderEvent::RefusedByTrader(reason))
        };
        self.orders
            .record_event_durably_if_any(id, refuse)
            .await
            .map(drop)
    }

    /// Returns whether an order exceeds the buying power. A shortfall in cached data is confirmed
    /// with a fresh request.
    async fn lacks_buying_power(&self, request: &OrderRequest) -> bool {
        let exceeds_buying_power = |funds: &AccountSnapshot| {
            let mut stocks = funds
                .positions
                .iter()
                .filter(|it| it.instrument.is_tradable());
            let held = stocks.find(|it| it.symbol == request.symbol);
            // Buying to cover needs no buying power.
            let is_short = held.is_some_and(|it| it.quantity < Decimal::ZERO);
            let price = request
                .order_type
                .limit_price()
                .or(request.order_type.stop_price());
            let price = price.or(held.and_then(|it| it.price));
            // Saturate, because earlier releases stored orders without a maximum price.
            let cost = price.map(|price| price.saturating_mul(request.quantity));
            let cost = cost.and_then(|dollars| funds.usd_to_account_currency(dollars));
            !is_short
                && cost
                    .zip(funds.buying_power)
                    .is_some_and(|(cost, power)| cost > power)
        };
        let known = self.last_snapshot.lock().clone();
        if request.side == Side::Sell
            || !known.is_some_and(|(_, funds)| exceeds_buying_power(&funds))
        {
            return false;
        }
        let funds = self.cached_account_snapshot(Duration::ZERO).await;
        funds.is_ok_and(|funds| exceeds_buying_power(&funds))
    }
}
