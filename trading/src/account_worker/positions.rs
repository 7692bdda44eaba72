//! Positions at the broker, compared with orders that are to close them.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{Desk, lock, now_ms};
use crate::{
    book::Book,
    broker::{self, Failure, Position},
    journal::Lost,
    order::{Order, Wish},
};

impl Desk {
    /// Finds out whether an order that may only close something does only that. Gives why that is not known.
    pub(super) async fn compare(&self, order: &Order) -> Result<Option<Failure>, Lost> {
        let held = match self.held_now(&order.wish.symbol).await {
            Ok(held) => held,
            Err(failure) => return Ok(Some(failure)),
        };
        self.went_well();
        let elsewhere = self.open_elsewhere(&order.wish);
        let covers = |book: &mut Book| book.covers(&order.id, held, elsewhere, now_ms());
        let is_refused = self.follows(&order.id, covers).await?;
        if !is_refused && !elsewhere.is_zero() {
            // It may have ended since it was listed.
            self.is_strange.notify_one();
        }
        Ok(None)
    }

    /// Finds out whether there is a position that has lost its stop, and has that told.
    pub(super) async fn doubt(&self, order: &Order, quantity: Decimal) -> Result<(), Lost> {
        // Any listing counts: a needless warning costs less than a missing one.
        let positions = self.positions().await.ok();
        let held = positions.map(|positions| broker::held(&positions, &order.wish.symbol, None));
        let (id, symbol) = (&order.id, &order.wish.symbol);
        let is_bare = |book: &mut Book| book.is_bare(id, quantity, held, now_ms());
        if self.follows(id, is_bare).await? && held.is_none_or(|held| !held.is_zero()) {
            self.says(&format!(
                "{quantity} {symbol} are held, and their stop {id} has ended"
            ));
        }
        Ok(())
    }

    /// The quantity that the open orders from elsewhere trade in an order's stock and direction.
    pub(super) fn open_elsewhere(&self, wish: &Wish) -> Decimal {
        let elsewhere = lock(&self.elsewhere);
        let same = elsewhere.iter().filter(|listed| {
            let is_same_stock = listed.symbol == wish.symbol && listed.instrument.is_tradable();
            is_same_stock && listed.known_side() == Some(wish.side)
        });
        let mut groups: HashMap<&str, Decimal> = HashMap::new();
        for listed in same {
            let group = listed.group.as_ref().unwrap_or(&listed.view.id);
            let largest = groups.entry(group).or_default();
            *largest = (listed.quantity - listed.view.filled).max(*largest);
        }
        groups.into_values().sum()
    }

    /// The quantity that is held of the stock that orders for a symbol go to.
    pub(super) async fn held(
        &self,
        positions: &[Position],
        symbol: &str,
    ) -> Result<Decimal, Failure> {
        if !positions.iter().any(|it| it.symbol == symbol) {
            return Ok(Decimal::ZERO);
        }
        match self.broker.instrument_id(symbol).await {
            Ok(id) => Ok(broker::held(positions, symbol, id.as_deref())),
            // No US stock has this symbol.
            Err(Failure::Rejected(_)) => Ok(Decimal::ZERO),
            Err(failure) => Err(failure),
        }
    }

    pub(super) async fn positions(&self) -> Result<Vec<Position>, Failure> {
        let positions = self.broker.positions().await?;
        self.record_positions(&positions);
        Ok(positions)
    }

    async fn held_now(&self, symbol: &str) -> Result<Decimal, Failure> {
        self.held(&self.positions().await?, symbol).await
    }
}
