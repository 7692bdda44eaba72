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
    pub(super) async fn check_cover(
        &self,
        order: &Order,
    ) -> Result<Option<BrokerError>, JournalWriteError> {
        let held = match self.fetch_held_quantity(&order.request.symbol).await {
            Ok(held) => held,
            Err(error) => return Ok(Some(error)),
        };
        self.record_success();
        let external = self.external_open_quantity(&order.request);
        let check = |book: &mut OrderBook| book.check_cover(&order.id, held, external, now_ms());
        let is_refused = self.record_if(&order.id, check).await?;
        if !is_refused && !external.is_zero() {
            // The external order may have ended since it was listed.
            self.reconcile_needed.notify_one();
        }
        Ok(None)
    }

    /// Checks whether the position of a lost stop is still held, and if so notifies the user.
    pub(super) async fn check_unprotected(
        &self,
        order: &Order,
        quantity: Decimal,
    ) -> Result<(), JournalWriteError> {
        // Count any listing: a needless warning costs less than a missing one.
        let positions = self.positions().await.ok();
        let held = positions
            .map(|positions| broker::held_quantity(&positions, &order.request.symbol, None));
        let (id, symbol) = (&order.id, &order.request.symbol);
        let check = |book: &mut OrderBook| book.on_unprotected_check(id, quantity, held, now_ms());
        if self.record_if(id, check).await? && held.is_none_or(|held| !held.is_zero()) {
            self.log(&format!(
                "{quantity} {symbol} are unprotected: their stop {id} has ended"
            ));
        }
        Ok(())
    }

    /// Returns the open quantity of external orders with the same stock and side.
    pub(super) fn external_open_quantity(&self, request: &OrderRequest) -> Decimal {
        let external = lock(&self.external_orders);
        let same = external.iter().filter(|listed| {
            let is_same_stock = listed.symbol == request.symbol && listed.instrument.is_tradable();
            is_same_stock && listed.known_side() == Some(request.side)
        });
        let mut groups: HashMap<&str, Decimal> = HashMap::new();
        for listed in same {
            let group = listed.group.as_ref().unwrap_or(&listed.report.id);
            let largest = groups.entry(group).or_default();
            *largest = (listed.quantity - listed.report.filled).max(*largest);
        }
        groups.into_values().sum()
    }

    /// Returns the quantity held of the listing that orders for `symbol` go to.
    pub(super) async fn held_quantity(
        &self,
        positions: &[Position],
        symbol: &str,
    ) -> Result<Decimal, BrokerError> {
        if !positions.iter().any(|it| it.symbol == symbol) {
            return Ok(Decimal::ZERO);
        }
        match self.broker.instrument_id(symbol).await {
            Ok(id) => Ok(broker::held_quantity(positions, symbol, id.as_deref())),
            // No US stock has this symbol.
            Err(BrokerError::Rejected(_)) => Ok(Decimal::ZERO),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn positions(&self) -> Result<Vec<Position>, BrokerError> {
        let positions = self.broker.positions().await?;
        self.record_positions(&positions);
        Ok(positions)
    }

    async fn fetch_held_quantity(&self, symbol: &str) -> Result<Decimal, BrokerError> {
        self.held_quantity(&self.positions().await?, symbol).await
    }
}
