//! Checks closing orders and stops against the positions at the broker.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{AccountWorker, lock, now_ms};
use crate::{
    book::OrderBook,
    broker::{self, BrokerError, Position},
    journal::JournalWriteError,
    order::{Order, OrderRequest},
};

impl AccountWorker {
    /// Checks that the position covers a close-only order, and refuses the order if not. Returns
    /// the broker error if the check could not be made.
    pub(super) async fn check_position_covers_order(
        &self,
        order: &Order,
    ) -> Result<Option<BrokerError>, JournalWriteError> {
        let held = match self.fetch_held_quantity(&order.request.symbol).await {
            Ok(held) => held,
            Err(error) => {
                self.order_book().on_position_check_failed(
                    &order.id,
                    error.user_message(),
                    now_ms(),
                );
                return Ok(Some(error));
            }
        };
        self.record_broker_success();
        let external = self.external_open_order_quantity(&order.request);
        let check = |book: &mut OrderBook| {
            book.check_position_covers_order(&order.id, held, external, now_ms())
        };
        let is_refused = self.record_event_durably_if_any(&order.id, check).await?;
        if !is_refused && !external.is_zero() {
            // The external order may have ended since it was listed.
            self.reconcile_signal.notify_one();
        }
        Ok(None)
    }

    /// Checks whether the account still holds the shares of a stop order that has ended, and if so
    /// notifies the user.
    pub(super) async fn check_unprotected_position(
        &self,
        order: &Order,
        quantity: Decimal,
    ) -> Result<(), JournalWriteError> {
        // Count any listing: a needless warning costs less than a missing one.
        let positions = self.fetch_positions().await.ok();
        let positions = positions.filter(|positions| {
            self.require_readable_position(positions, &order.request.symbol)
                .is_ok()
        });
        let held = positions
            .map(|positions| broker::held_stock_quantity(&positions, &order.request.symbol, None));
        let (id, symbol) = (&order.id, &order.request.symbol);
        let check =
            |book: &mut OrderBook| book.on_ended_stop_position_check(id, quantity, held, now_ms());
        if self.record_event_durably_if_any(id, check).await?
            && held.is_none_or(|held| !held.is_zero())
        {
            tracing::error!(account = %self.account_name, "{quantity} {symbol} are unprotected: their stop {id} has ended");
        }
        Ok(())
    }

    /// Returns the open quantity of external orders with the same stock and side.
    pub(super) fn external_open_order_quantity(&self, request: &OrderRequest) -> Decimal {
        let external = lock(&self.external_orders);
        let same = external.iter().filter(|listed| {
            let is_same_stock = listed.symbol == request.symbol && listed.instrument.is_tradable();
            is_same_stock && listed.parsed_side() == Some(request.side)
        });
        let mut groups: HashMap<&str, Decimal> = HashMap::new();
        for listed in same {
            let group = listed.oco_group_id.as_ref().unwrap_or(&listed.report.id);
            let largest = groups.entry(group).or_default();
            *largest = (listed.quantity - listed.report.filled_quantity).max(*largest);
        }
        groups.into_values().sum()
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
        match self.broker.fetch_instrument_id(symbol).await {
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
            .unreadable_positions()
            .find(|row| row.label.as_ref().map_or(is_absent, |it| it == symbol));
        row.map_or(Ok(()), |row| {
            Err(BrokerError::OutcomeUnknown(row.to_string()))
        })
    }

    pub(super) async fn fetch_positions(&self) -> Result<Vec<Position>, BrokerError> {
        let positions = self.broker.fetch_positions().await?;
        self.record_positions(&positions);
        Ok(positions)
    }

    async fn fetch_held_quantity(&self, symbol: &str) -> Result<Decimal, BrokerError> {
        self.held_us_stock_quantity(&self.fetch_positions().await?, symbol)
            .await
    }
}
