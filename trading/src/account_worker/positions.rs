//! Reads the positions at the broker, against which closing orders and stops are checked.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rust_decimal::Decimal;
use tidings_trading_common::timestamp::now_ms;
use tokio::time::timeout;

use super::{
    AccountVerification, OrderError, errors::BrokerConnection, health::RequestKind,
    holdings::HoldingsLog, orders::OrderStore,
};
use crate::{
    book::Holding,
    broker::{self, AccountSnapshot, BrokerError, Position},
    ledger::HoldingsSnapshot,
};

/// Time that a statement waits for current positions.
const POSITION_FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Target by which log filters select errors of the holdings log.
const HOLDINGS_LOG_TARGET: &str = "tidings_trader::account_worker::statement";

/// Fetches an account's balances and positions, and records the positions.
pub(crate) struct PositionTracker {
    connection: Arc<BrokerConnection>,
    orders: Arc<OrderStore>,
    holdings_log: Mutex<HoldingsLog>,
    /// Whether the account's key was deleted, so that no balances can be fetched.
    is_disconnected: bool,
}

impl PositionTracker {
    pub(super) fn new(
        connection: &Arc<BrokerConnection>,
        orders: &Arc<OrderStore>,
        holdings_log: HoldingsLog,
        is_disconnected: bool,
    ) -> Self {
        Self {
            connection: connection.clone(),
            orders: orders.clone(),
            holdings_log: Mutex::new(holdings_log),
            is_disconnected,
        }
    }

    pub(crate) async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        if let Some(reason) = self.connection.rate_limit_error() {
            return Err(reason);
        }
        if self.is_disconnected {
            return Err(BrokerError::RequestNotSent(
                OrderError::AccountDisconnected.to_string(),
            ));
        }
        let account_snapshot = self.connection.broker.fetch_account_snapshot().await;
        self.connection
            .update_health(RequestKind::Balances, &account_snapshot);
        let account_snapshot = account_snapshot?;
        self.record_positions(&account_snapshot.positions);
        Ok(account_snapshot)
    }

    /// Returns the quantities held of `symbols`, without those that could not be read.
    pub(super) async fn fetch_readable_quantities(
        &self,
        symbols: BTreeSet<String>,
    ) -> HashMap<String, Decimal> {
        let mut held = HashMap::new();
        if !symbols.is_empty()
            && let Ok(positions) = self.fetch_positions().await
        {
            // Count any listing: a needless warning costs less than a missing stop.
            for symbol in symbols {
                if self.require_readable_position(&positions, &symbol).is_ok() {
                    let quantity = broker::held_stock_quantity(&positions, &symbol, None);
                    held.insert(symbol, quantity);
                }
            }
        }
        held
    }

    /// Returns the quantity held of the US stock that orders for `symbol` trade, ignoring foreign
    /// listings with the same symbol.
    pub(super) async fn held_us_stock_quantity(
        &self,
        positions: &[Position],
        symbol: &str,
    ) -> Result<Decimal, BrokerError> {
        self.require_readable_position(positions, symbol)?;
        if !positions.iter().any(|it| it.symbol == symbol) {
            return Ok(Decimal::ZERO);
        }
        match self.connection.broker.fetch_instrument_id(symbol).await {
            Ok(id) => Ok(broker::held_stock_quantity(
                positions,
                symbol,
                id.as_deref(),
            )),
            // No US stock has this symbol.
            Err(BrokerError::Rejected(_)) => Ok(Decimal::ZERO),
            Err(error) => Err(error),
        }
    }

    /// Fails if the broker's last list had an unreadable row that may be that of `symbol`.
    fn require_readable_position(
        &self,
        readable: &[Position],
        symbol: &str,
    ) -> Result<(), BrokerError> {
        let is_absent = readable.iter().all(|it| it.symbol != symbol);
        let row = self
            .connection
            .unreadable_positions()
            .find(|row| row.label.as_ref().map_or(is_absent, |it| it == symbol));
        row.map_or(Ok(()), |row| {
            Err(BrokerError::OutcomeUnknown(row.to_string()))
        })
    }

    pub(super) async fn fetch_positions(&self) -> Result<Vec<Position>, BrokerError> {
        let positions = self.connection.broker.fetch_positions().await?;
        self.record_positions(&positions);
        Ok(positions)
    }

    pub(super) async fn fetch_held_quantity(&self, symbol: &str) -> Result<Decimal, BrokerError> {
        self.held_us_stock_quantity(&self.fetch_positions().await?, symbol)
            .await
    }

    /// Records the positions that the broker has just reported.
    pub(super) fn record_positions(&self, positions: &[Position]) {
        // Until the account is confirmed, the positions may be another account's.
        if self.connection.verification_status() != AccountVerification::Confirmed
            || self.orders.is_closed()
        {
            return;
        }
        let stocks = positions.iter().filter(|it| it.instrument.is_tradable());
        let stocks = stocks.map(|it| (it.symbol.clone(), Some(it.quantity)));
        let unknown = self
            .connection
            .unreadable_positions()
            .filter_map(|row| Some((row.label?, None)));
        self.orders
            .order_book()
            .on_positions_reported(stocks.chain(unknown).collect(), now_ms());
        let holdings = positions.iter().filter_map(|it| {
            let holding = Holding {
                quantity: it.quantity,
                average_price: it.average_price.filter(|_| it.instrument.is_tradable())?,
            };
            Some((it.symbol.clone(), holding))
        });
        self.orders
            .order_book()
            .detect_splits(holdings.collect(), now_ms());
        // In the log, a position that cannot be read would look as if it were gone.
        if self.connection.unreadable_positions().next().is_some() {
            return;
        }
        let recorded = self
            .holdings_log
            .lock()
            .record_positions(positions, now_ms());
        if let Err(error) = recorded {
            tracing::error!(target: HOLDINGS_LOG_TARGET, account = %self.connection.account_name, "failed to store positions: {error}");
        }
    }

    /// Fetches the current positions, which may reveal a split. Failures are ignored.
    pub(crate) async fn refresh_positions(&self) {
        if self.connection.verification_status() == AccountVerification::Confirmed
            && self.connection.rate_limit_error().is_none()
        {
            let _ = timeout(POSITION_FETCH_TIMEOUT, self.fetch_positions()).await;
        }
    }

    /// Returns all recorded positions, oldest first. Blocks on disk reads.
    pub(super) fn read_holdings_history(&self) -> io::Result<Vec<HoldingsSnapshot>> {
        let read_holdings = self.holdings_log.lock().make_history_reader();
        read_holdings()
    }
}
