//! The account's own limits, applied to an order with what the broker says of the account and of
//! prices.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use rust_decimal::Decimal;
use tokio::{sync::MutexGuard, time::timeout};

use super::{AccountWorker, lock, now_ms};
use crate::{
    book::OrderBook,
    broker::{AccountSnapshot, BrokerError},
    journal::JournalWriteError,
    limits::{CheckKind, RiskInputs},
    order::{OrderEvent, OrderRequest, OrderState},
    order_types::Side,
};

/// What the broker has said of the account counts for so long.
const SNAPSHOT_TTL: Duration = Duration::from_secs(5);
/// Whoever places an order waits no longer for what the limits need.
const RISK_DATA_TIMEOUT: Duration = Duration::from_secs(15);
/// In the words that brokers have for it.
const INSUFFICIENT_BUYING_POWER: &str = "insufficient buying power";
/// An order that has waited longer is looked at again before it is sent, in ms.
const RECHECK_AFTER_MS: u64 = 10_000;

/// What the broker said last of the account.
#[derive(Debug, Default)]
pub(super) struct AccountCache {
    funds: Mutex<Option<(Instant, AccountSnapshot)>>,
    net_deposits: Mutex<Option<(Instant, Decimal)>>,
}

impl AccountWorker {
    /// The account, as it was a moment ago.
    pub(crate) async fn cached_snapshot(
        &self,
        max_age: Duration,
    ) -> Result<AccountSnapshot, BrokerError> {
        let known = lock(&self.account_cache.funds).clone();
        if let Some((at, funds)) = known
            && at.elapsed() < max_age
        {
            return Ok(funds);
        }
        let requested_at = Instant::now();
        let funds = self.account_snapshot().await?;
        *lock(&self.account_cache.funds) = Some((requested_at, funds.clone()));
        Ok(funds)
    }

    /// Refuses an order that the limits of its account forbid, or of which the broker does not say enough.
    pub(crate) async fn check_limits(
        &self,
        id: &str,
        request: &OrderRequest,
        role: CheckKind,
    ) -> Result<(), String> {
        let limits = &self.account.limits;
        let needs = limits.required_data(request, role);
        let mut known = RiskInputs::default();
        let fetch = async {
            if needs.account
                && let Ok(funds) = self.cached_snapshot(SNAPSHOT_TTL).await
            {
                let held = self
                    .held_quantity(&funds.positions, &request.symbol)
                    .await
                    .ok();
                known.closable = held.map(|held| self.closable_quantity(id, request, held));
                if needs.day_change && !known.only_reduces_position(request) {
                    known.day_change = self.day_profit(&funds).await;
                }
            }
            if needs.price && self.rate_limit_error().is_none() {
                known.price = self
                    .broker
                    .last_price(&request.symbol)
                    .await
                    .unwrap_or_default();
            }
        };
        // What is not known by then refuses the order.
        let _ = timeout(RISK_DATA_TIMEOUT, fetch).await;
        limits.check(request, role, &known)
    }

    /// Waits for the turn of an order whose check depends on the other orders.
    pub(crate) async fn lock_admission(
        &self,
        request: &OrderRequest,
    ) -> Option<MutexGuard<'_, ()>> {
        match self
            .account
            .limits
            .required_data(request, CheckKind::Order)
            .account
        {
            true => Some(self.admission.lock().await),
            false => None,
        }
    }

    /// The part of a position that is left for an order to close.
    fn closable_quantity(&self, id: &str, request: &OrderRequest, held: Decimal) -> Decimal {
        let book = self.book();
        let filled = book.order(id).map_or(Decimal::ZERO, |order| order.filled);
        let free = book.closable_quantity(id, request, held, now_ms());
        drop(book);
        let free = free - self.external_open_quantity(request);
        // One that may only close is compared with the other orders when it is sent. By then those that are being
        // canceled have ended.
        match request.only_closes() {
            true => filled + free.max(held * request.side.closed_position_sign()),
            false => filled + free,
        }
    }

    /// Today's profit without deposits and withdrawals.
    async fn day_profit(&self, funds: &AccountSnapshot) -> Option<Decimal> {
        if funds.lacks_day_change {
            return None;
        }
        let cached = *lock(&self.account_cache.net_deposits);
        let net_deposits = match cached.filter(|(at, _)| at.elapsed() < SNAPSHOT_TTL) {
            Some((_, amount)) => amount,
            None => {
                let amount = self.broker.net_deposits_today().await.ok()?;
                *lock(&self.account_cache.net_deposits) = Some((Instant::now(), amount));
                amount
            }
        };
        funds.day_change.checked_sub(net_deposits)
    }

    /// Looks at an order that is about to be sent: prices may have moved, and money may be missing.
    pub(super) async fn pre_send_check(&self, id: &str) -> Result<(), JournalWriteError> {
        let order = {
            let book = self.book();
            let order = book.order(id).filter(|order| {
                order.state == OrderState::Queued
                    && !order.cancel_requested
                    && !book.is_flatten_order(id)
            });
            order.cloned()
        };
        let Some(order) = order else {
            return Ok(());
        };
        let is_old = now_ms() > order.updated_at + RECHECK_AFTER_MS;
        let reason = match is_old {
            true => self
                .check_limits(id, &order.request, CheckKind::Order)
                .await
                .err(),
            false => None,
        };
        // What takes the place of another order is paid with what that one has set free.
        let is_first = order.client_id() == order.id;
        let reason = match reason {
            Some(reason) => reason,
            None if is_first && self.lacks_buying_power(&order.request).await => {
                INSUFFICIENT_BUYING_POWER.into()
            }
            None => return Ok(()),
        };
        let refuse = |book: &mut OrderBook| {
            // Somebody may have changed it meanwhile.
            let is_same = book.order(id).is_some_and(|now| {
                now.state == OrderState::Queued
                    && now.request == order.request
                    && !now.cancel_requested
            });
            is_same.then_some(OrderEvent::Refused(reason))
        };
        self.record_if(id, refuse).await.map(drop)
    }

    /// Whether the broker says that an order costs more than there is. Of the last answer alone that is not believed.
    async fn lacks_buying_power(&self, request: &OrderRequest) -> bool {
        let exceeds_buying_power = |funds: &AccountSnapshot| {
            let mut stocks = funds
                .positions
                .iter()
                .filter(|it| it.instrument.is_tradable());
            let held = stocks.find(|it| it.symbol == request.symbol);
            // What closes a position sets money free.
            let is_short = held.is_some_and(|it| it.quantity < Decimal::ZERO);
            let price = request.kind.limit().or(request.kind.stop());
            let price = price.or(held.map(|it| it.price));
            // Earlier releases stored orders at any price.
            let cost = price.map(|price| price.saturating_mul(request.quantity));
            let cost = cost.and_then(|dollars| funds.convert_dollars(dollars));
            !is_short
                && cost
                    .zip(funds.buying_power)
                    .is_some_and(|(cost, power)| cost > power)
        };
        let known = lock(&self.account_cache.funds).clone();
        if request.side == Side::Sell
            || !known.is_some_and(|(_, funds)| exceeds_buying_power(&funds))
        {
            return false;
        }
        let funds = self.cached_snapshot(Duration::ZERO).await;
        funds.is_ok_and(|funds| exceeds_buying_power(&funds))
    }
}
