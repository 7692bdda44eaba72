//! Saves the stops that a flatten job cancels, and restores them for positions that stay open.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::{FlattenJob, ORDER_VALIDITY_MS};
use crate::{
    account_worker::{AccountWorker, OrderError, now_ms},
    book::OrderBook,
    broker::Position,
    journal::JournalWriteError,
    order::{ListedOrder, Order, OrderRequest, OrderState},
    order_types::{OrderType, Side, TimeInForce, stop_at},
};

/// Time to wait for the broker to accept a restored stop.
const RESPONSE_TIMEOUT_MS: u64 = 20_000;

/// Terms of a stop before it was canceled.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct SavedStop {
    /// Our order id, or the broker's id for an external order.
    pub(super) id: String,
    pub(super) symbol: String,
    side: Side,
    /// `None` if the broker does not report the stop price.
    kind: Option<OrderType>,
    time_in_force: TimeInForce,
    quantity: Decimal,
}

/// Result of restoring the stops of a position that stays open.
pub(super) enum RestoreOutcome {
    /// No stop had to be restored.
    NotNeeded,
    Pending,
    Working,
    Failed,
}

impl SavedStop {
    pub(super) fn from_own_order(order: &Order, book: &OrderBook) -> Option<Self> {
        let request = &order.request;
        // A bracket's stop protects only what its entry has filled.
        let entry = order.id.strip_suffix(".loss").and_then(|id| book.order(id));
        let bought = entry
            .filter(|it| it.request.exits.is_some())
            .map(|it| it.filled);
        (request.kind.is_stop() && request.exits.is_none()).then(|| Self {
            id: order.id.clone(),
            symbol: request.symbol.clone(),
            side: request.side,
            kind: Some(request.kind),
            time_in_force: request.time_in_force,
            quantity: bought.map_or(order.remaining_quantity(), |bought| {
                bought.min(order.remaining_quantity())
            }),
        })
    }

    /// Saves an external stop. A trailing stop becomes a plain stop at its current price.
    pub(super) fn from_external_order(order: &ListedOrder) -> Option<Self> {
        let has_word = |words: &[&str]| words.iter().any(|word| order.kind.contains(word));
        if !has_word(&["stop", "stp", "trail"]) {
            return None;
        }
        let kind = match (order.stop, order.limit, has_word(&["limit", "lmt"])) {
            (Some(stop), Some(limit), true) => Some(OrderType::StopLimit { stop, limit }),
            (Some(stop), ..) => Some(stop_at(stop)),
            // Interactive Brokers puts a plain stop's price in the limit price field.
            (None, Some(stop), false) if !has_word(&["trail"]) => Some(stop_at(stop)),
            (None, ..) => None,
        };
        Some(Self {
            id: order.report.id.clone(),
            symbol: order.symbol.clone(),
            side: order.known_side()?,
            kind,
            time_in_force: match &*order.time_in_force {
                // Interactive Brokers lists a day order as `CLOSE`.
                "day" | "close" => TimeInForce::Day,
                _ => TimeInForce::GoodTillCanceled,
            },
            quantity: order.quantity - order.report.filled,
        })
    }
}

impl FlattenJob {
    /// Returns the saved stops that have not been restored.
    pub(super) fn unrestored_stops(&self, book: &OrderBook) -> Vec<SavedStop> {
        let stops = self.stops.iter().enumerate();
        let stops = stops.filter(|(at, stop)| book.order(&self.restored_id(*at, stop)).is_none());
        stops.map(|(_, stop)| stop.clone()).collect()
    }

    fn restored_id(&self, index: usize, stop: &SavedStop) -> String {
        format!("{}stop-{}-{}", self.order_id_prefix, stop.symbol, index + 1)
    }

    /// Returns whether an order is one of this job's closing orders.
    pub(super) fn is_closing_order(&self, id: &str) -> bool {
        let name = id.strip_prefix(&self.order_id_prefix);
        name.is_some_and(|name| !name.starts_with("stop-"))
    }
}

impl AccountWorker {
    /// Restores a position's saved stops, up to the quantity held without another stop. Idempotent.
    /// `external` holds the open external orders.
    pub(super) async fn restore_stops(
        &self,
        job: &FlattenJob,
        position: &Position,
        external: &[ListedOrder],
    ) -> Result<RestoreOutcome, JournalWriteError> {
        let side = position.closing_side();
        let is_for_position =
            |stop: &SavedStop| stop.symbol == position.symbol && stop.side == side;
        let orders = self.orders_for_symbol(&position.symbol);
        // The broker's positions may not include the closing fill yet.
        if (orders.iter()).any(|it| job.is_closing_order(&it.id) && it.state == OrderState::Filled)
        {
            return Ok(RestoreOutcome::NotNeeded);
        }
        let open: Vec<SavedStop> = {
            let book = self.book();
            let own = orders
                .iter()
                .filter(|it| !it.state.is_final() && !it.id.starts_with(&job.order_id_prefix));
            let external = external.iter().filter(|it| it.instrument.is_tradable());
            let own = own.filter_map(|it| SavedStop::from_own_order(it, &book));
            own.chain(external.filter_map(SavedStop::from_external_order))
                .filter(is_for_position)
                .collect()
        };
        let protected: Decimal = open.iter().map(|stop| stop.quantity).sum();
        let (mut unprotected, mut states) = (position.quantity.abs() - protected, Vec::new());
        let stops = job.stops.iter().enumerate();
        let stops = stops
            .filter(|(_, stop)| is_for_position(stop) && !open.iter().any(|it| it.id == stop.id));
        for (index, stop) in stops {
            // The stop may have triggered before the cancel arrived.
            let left = orders
                .iter()
                .find(|it| it.id == stop.id)
                .map(Order::remaining_quantity);
            let quantity = left
                .unwrap_or(stop.quantity)
                .min(stop.quantity)
                .min(unprotected);
            if quantity <= Decimal::ZERO {
                continue;
            }
            unprotected -= quantity;
            let Some(kind) = stop.kind else {
                states.push(OrderState::Refused);
                continue;
            };
            let id = job.restored_id(index, stop);
            let request = OrderRequest {
                time_in_force: stop.time_in_force,
                close_only: Some(true),
                valid_until: now_ms() + ORDER_VALIDITY_MS,
                ..OrderRequest::new(&stop.symbol, side, kind, quantity)
            };
            // A retry with another quantity is rejected as a duplicate id, and the first order
            // stands.
            if let Err(OrderError::Journal(error)) = self.place(&id, request).await {
                return Err(error);
            }
            states.push(self.book().order(&id).map_or(OrderState::Refused, |order| {
                let is_overdue = now_ms() > order.created_at + RESPONSE_TIMEOUT_MS;
                match order.state {
                    OrderState::Queued | OrderState::Unknown if is_overdue => OrderState::Refused,
                    state => state,
                }
            }));
        }
        let is_pending =
            |state: &OrderState| matches!(state, OrderState::Queued | OrderState::Unknown);
        Ok(match &states[..] {
            [] => RestoreOutcome::NotNeeded,
            states if states.iter().any(is_pending) => RestoreOutcome::Pending,
            states if states.iter().all(|it| *it == OrderState::Working) => RestoreOutcome::Working,
            _ => RestoreOutcome::Failed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_stop_is_saved_with_its_prices() {
        let stop_limit = OrderType::StopLimit {
            stop: 90.into(),
            limit: 89.into(),
        };
        for (kind, stop, limit, saved) in [
            ("limit", None, Some(110), None),
            ("stop", Some(90), None, Some(Some(stop_at(90)))),
            ("stp", None, Some(90), Some(Some(stop_at(90)))),
            ("stop_limit", Some(90), Some(89), Some(Some(stop_limit))),
            ("trailing_stop", Some(95), None, Some(Some(stop_at(95)))),
            ("trail", None, Some(5), Some(None)),
        ] {
            let order = ListedOrder {
                side: "sell".into(),
                kind: kind.into(),
                stop: stop.map(Decimal::from),
                limit: limit.map(Decimal::from),
                ..ListedOrder::default()
            };
            assert_eq!(
                SavedStop::from_external_order(&order).map(|it| it.kind),
                saved
            );
        }
    }
}
