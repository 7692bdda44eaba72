//! Runs one trial order at a broker, and cleans up after it.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rust_decimal::Decimal;
use tidings_trading_common::{
    order_types::{BracketExits, OrderType, Side, limit_order_with_price, stop_order_with_price},
    timestamp::now_ms,
};
use uuid::Uuid;

use super::stop_signal::StopSignal;
use crate::{
    broker::{Broker, BrokerError},
    order::{BrokerOrderStatus, Order, OrderReport, OrderRequest, ReplaceRequest},
};

/// Time that the broker may take for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Error that ends a trial. Orders and shares may be left until the cleanup.
#[derive(Debug, thiserror::Error)]
pub(super) enum TrialError {
    #[error("stopped")]
    Stopped,
    #[error("no reference price, because the market order failed")]
    NoReferencePrice,
    #[error("expected 2 exits, found {0}")]
    WrongExitCount(usize),
    #[error("failed to move the stop: {0}")]
    StopNotMoved(BrokerError),
    #[error("after {seconds} s: {0}", seconds = STEP_TIMEOUT.as_secs())]
    TimedOut(String),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

pub(super) struct TrialOrderRunner<'a> {
    broker: &'a dyn Broker,
    symbol: &'a str,
    stop_signal: &'a StopSignal,
    /// Orders that may have reached the broker, for cleanup after a failure.
    sent_orders: Mutex<Vec<Order>>,
    /// Whether cleanup is running. A stop signal does not interrupt it.
    is_cleaning_up: AtomicBool,
}

impl<'a> TrialOrderRunner<'a> {
    pub(super) fn new(
        broker: &'a dyn Broker,
        symbol: &'a str,
        stop_signal: &'a StopSignal,
    ) -> Self {
        Self {
            broker,
            symbol,
            stop_signal,
            sent_orders: Mutex::default(),
            is_cleaning_up: AtomicBool::new(false),
        }
    }

    /// Fails if a stop was requested. Requests in flight are still awaited.
    fn ensure_not_stopped(&self) -> Result<(), TrialError> {
        match self.stop_signal.is_stop_requested() && !self.is_cleaning_up.load(Relaxed) {
            true => Err(TrialError::Stopped),
            false => Ok(()),
        }
    }

    /// Runs the trial for one order type. The market order sets `price` for the other types.
    pub(super) async fn run(
        &self,
        order_type: &str,
        price: &mut Option<Decimal>,
    ) -> Result<String, TrialError> {
        if order_type == "market" {
            let bought = self.fill_market_order(Side::Buy).await?;
            *price = Some(bought);
            let sold = self.fill_market_order(Side::Sell).await?;
            return Ok(format!("bought at {bought}, sold at {sold}"));
        }
        let price = price.ok_or(TrialError::NoReferencePrice)?;
        if order_type == "pair" {
            return self.run_oco_trial(price).await;
        }
        // Use prices far from the market, so that the order rests.
        let (half, more) = (
            (price / Decimal::TWO).round_dp(2),
            (price * Decimal::new(15, 1)).round_dp(2),
        );
        let kind = match order_type {
            "stop" => stop_order_with_price(more),
            "stop_limit" => OrderType::StopLimit {
                stop_price: more,
                limit_price: more,
            },
            _ => limit_order_with_price(half),
        };
        let bracket_exits = (order_type == "bracket").then(|| BracketExits {
            take_profit: limit_order_with_price(price),
            stop_loss: stop_order_with_price((half / Decimal::TWO).round_dp(2)),
        });
        let request = self.build_one_share_request(Side::Buy, kind);
        let order = self
            .send_order(OrderRequest {
                bracket_exits,
                ..request
            })
            .await?;
        let report = self
            .poll_order_until(&order, |report| report.status == BrokerOrderStatus::Open)
            .await?;
        if bracket_exits.is_some() && report.exit_legs.len() != 2 {
            return Err(TrialError::WrongExitCount(report.exit_legs.len()));
        }
        self.broker.wait_for_rate_limit().await;
        self.broker.cancel_order(&report.id).await?;
        let report = self
            .poll_order_until(&order, |report| {
                report.status == BrokerOrderStatus::Canceled
            })
            .await?;
        Ok(format!(
            "rested at the broker, and was canceled ({})",
            report.raw_status
        ))
    }

    /// Buys a share, places a distant OCO order for it, moves the stop, then cancels and sells.
    async fn run_oco_trial(&self, price: Decimal) -> Result<String, TrialError> {
        self.fill_market_order(Side::Buy).await?;
        let at = |part: Decimal| (price * part).round_dp(2);
        let (low, high) = (at(Decimal::new(3, 1)), at(Decimal::new(5, 1)));
        let request = OrderRequest {
            oco_stop: Some(stop_order_with_price(low)),
            ..self.build_one_share_request(
                Side::Sell,
                limit_order_with_price(at(Decimal::new(15, 1))),
            )
        };
        let mut order = self.send_order(request).await?;
        let has_stop_leg = |report: &OrderReport| report.is_open() && report.exit_legs.len() == 1;
        let report = self.poll_order_until(&order, has_stop_leg).await?;
        let mut stop = order.build_exit_orders(now_ms()).remove(0);
        stop.last_broker_report = report.exit_legs.first().cloned();
        let order_type = stop_order_with_price(high);
        stop.pending_replacement = Some(ReplaceRequest {
            order_type,
            quantity: Decimal::ONE,
            send_deadline_ms: u64::MAX,
        });
        order.last_broker_report = Some(report);
        self.broker.wait_for_rate_limit().await;
        let changed = self.broker.modify_order(&stop, order_type).await;
        changed.map_err(TrialError::StopNotMoved)?;
        let is_moved = |report: &OrderReport| {
            let now = report.current_terms.as_ref();
            report.is_open() && now.and_then(|now| now.stop_price) == Some(high)
        };
        stop.last_broker_report = Some(self.poll_order_until(&stop, is_moved).await?);
        stop.pending_replacement = None;
        // Moving the stop may have replaced the take-profit too.
        order.last_broker_report = Some(self.poll_order_until(&order, OrderReport::is_open).await?);
        for part in [&order, &stop] {
            let id = part
                .last_broker_report
                .as_ref()
                .map(|report| report.id.clone());
            self.broker.wait_for_rate_limit().await;
            // One leg may have been canceled with the other; the poll below decides.
            let _ = self.broker.cancel_order(&id.unwrap_or_default()).await;
            self.poll_order_until(part, |report| report.status == BrokerOrderStatus::Canceled)
                .await?;
        }
        let sold = self.fill_market_order(Side::Sell).await?;
        Ok(format!(
            "its stop was moved from {low} to {high}; canceled, and sold at {sold}"
        ))
    }

    async fn fill_market_order(&self, side: Side) -> Result<Decimal, TrialError> {
        let order = self
            .send_order(self.build_one_share_request(side, OrderType::Market))
            .await?;
        let report = self
            .poll_order_until(&order, |report| report.status == BrokerOrderStatus::Filled)
            .await?;
        let price = report.filled_cost.checked_div(report.filled_quantity);
        Ok(price.unwrap_or_default().round_dp(4).normalize())
    }

    fn build_one_share_request(&self, side: Side, kind: OrderType) -> OrderRequest {
        OrderRequest::new(self.symbol, side, kind, 1)
    }

    /// Sends an order, and returns it with the broker's report.
    async fn send_order(&self, request: OrderRequest) -> Result<Order, TrialError> {
        let id = format!("validate-{}", Uuid::from_u128(fastrand::u128(..)));
        let mut order = Order::new(&id, request, now_ms());
        order.sent_at = now_ms();
        self.broker.wait_for_rate_limit().await;
        self.ensure_not_stopped()?;
        self.sent_orders.lock().push(order.clone());
        let report = self.broker.send_order(&order).await;
        let is_indeterminate = |error| {
            matches!(
                error,
                &BrokerError::OutcomeUnknown(_) | &BrokerError::AmbiguousOrderMatch(_)
            )
        };
        if report.as_ref().is_err_and(|error| !is_indeterminate(error)) {
            // The order certainly was not placed.
            self.sent_orders.lock().pop();
        }
        let report = report?;
        order.last_broker_report = Some(report);
        if let Some(last) = self.sent_orders.lock().last_mut() {
            last.last_broker_report
                .clone_from(&order.last_broker_report);
        }
        Ok(order)
    }

    /// Cancels open orders and sells any remaining shares. Returns a summary.
    pub(super) async fn clean_up(&self) -> String {
        self.is_cleaning_up.store(true, Relaxed);
        let sent = self.sent_orders.lock().clone();
        let (mut held, mut leftovers) = (Decimal::ZERO, Vec::new());
        for order in &sent {
            let is_over = |report: &OrderReport| !report.is_open();
            // An order whose response was lost may appear late.
            let Ok(report) = self.poll_order_until(order, |_| true).await else {
                leftovers.push(format!("order {} may be open at the broker", order.id));
                continue;
            };
            if report.is_open() {
                self.broker.wait_for_rate_limit().await;
                // The poll below shows the result.
                let _ = self.broker.cancel_order(&report.id).await;
                for leg in report.exit_legs.iter().filter(|leg| leg.is_open()) {
                    self.broker.wait_for_rate_limit().await;
                    let _ = self.broker.cancel_order(&leg.id).await;
                }
            }
            let ended = self.poll_order_until(order, is_over).await;
            let Ok(ended) = ended else {
                leftovers.push(format!("order {} is open at the broker", order.id));
                continue;
            };
            held += match order.request.side {
                Side::Buy => ended.filled_quantity,
                Side::Sell => -ended.filled_quantity,
            };
        }
        if held > Decimal::ZERO
            && let Err(reason) = self.fill_market_order(Side::Sell).await
        {
            leftovers.push(format!("{held} {} are held: {reason}", self.symbol));
        }
        match (&leftovers[..], held > Decimal::ZERO) {
            ([], true) => "the bought shares were sold again".into(),
            ([], false) => "nothing is left".into(),
            (leftovers, _) => format!("LEFT: {}", leftovers.join("; ")),
        }
    }

    async fn poll_order_until(
        &self,
        order: &Order,
        condition: impl Fn(&OrderReport) -> bool,
    ) -> Result<OrderReport, TrialError> {
        let started_at = Instant::now();
        loop {
            self.broker.wait_for_rate_limit().await;
            self.ensure_not_stopped()?;
            let report = self.broker.poll_order(order, &HashSet::new()).await;
            let last = match report {
                Ok(Some(report)) if condition(&report) => return Ok(report),
                Ok(Some(report)) => report.raw_status,
                Ok(None) => "the broker does not have the order".into(),
                Err(error) => error.to_string(),
            };
            if started_at.elapsed() > STEP_TIMEOUT {
                return Err(TrialError::TimedOut(last));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
