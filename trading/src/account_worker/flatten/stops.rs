//! Saves the stops that a flatten job cancels, and restores them for positions that stay open.
//!
//! The warning for a canceled external stop is neither stored nor posted to Discord. After a
//! restart, it is sent only if the flatten is still waiting.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tidings_trading_common::{
    order_types::{OrderType, Side, TimeInForce, stop_order_with_price},
    timestamp::now_ms,
};

use super::{FlattenJob, Flattener, ORDER_SEND_TIMEOUT_MS};
use crate::{
    account_worker::OrderError,
    book::{FlattenedStop, OrderBook},
    broker::Position,
    journal::JournalWriteError,
    order::{ListedOrder, Order, OrderRequest, OrderState},
};

/// Time to wait for the broker to accept a restored stop.
const STOP_RESTORE_TIMEOUT_MS: u64 = 20_000;

/// Terms of a stop order that a flatten job cancels, saved so that it can be placed again.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct SavedStopOrder {
    /// Our order id, or the broker's id for an external order.
    #[serde(rename = "id")]
    pub(super) order_id: String,
    pub(super) symbol: String,
    side: Side,
    /// Type and prices of the stop. `None` if the broker does not report the stop price.
    #[serde(rename = "kind")]
    order_type: Option<OrderType>,
    time_in_force: TimeInForce,
    quantity: Decimal,
}

/// Result of restoring the stops of a position that stays open.
pub(super) enum StopRestoreOutcome {
    /// No stop had to be restored.
    NotNeeded,
    /// The position has no stop, and there is none to restore.
    Unprotected,
    Pending,
    Restored,
    Failed,
}

impl SavedStopOrder {
    pub(super) fn from_own_order(order: &Order, book: &OrderBook) -> Option<Self> {
        let request = &order.request;
        // A bracket's stop protects only what its entry has filled.
        let entry = order
            .id
            .strip_suffix(".loss")
            .and_then(|id| book.find_order(id));
        let bought = entry
            .filter(|it| it.request.bracket_exits.is_some())
            .map(|it| it.filled_quantity);
        (request.order_type.is_stop() && request.bracket_exits.is_none()).then(|| Self {
            order_id: order.id.clone(),
            symbol: request.symbol.clone(),
            side: request.side,
            order_type: Some(request.order_type),
            time_in_force: request.time_in_force,
            quantity: bought.map_or(order.remaining_quantity(), |bought| {
                bought.min(order.remaining_quantity())
            }),
        })
    }

    /// Captures the stops among the open external orders that `is_wanted` selects. If
    /// `groups_have_stops`, a group that is listed without one yields a stop with unknown prices.
    pub(super) fn from_external_orders(
        open: &[ListedOrder],
        groups_have_stops: bool,
        is_wanted: &dyn Fn(&ListedOrder) -> bool,
    ) -> Vec<Self> {
        let capture = |order: &ListedOrder| {
            let stop = Self::from_external_order(order);
            let Some(group) = &order.oco_group_id else {
                return stop;
            };
            let mut members = open
                .iter()
                .filter(|it| it.report.id == *group || it.oco_group_id.as_ref() == Some(group));
            let hides_stop = groups_have_stops
                && !order.report.raw_status.contains("cancel")
                && members
                    .clone()
                    .all(|it| Self::from_external_order(it).is_none());
            let mut stop = match hides_stop {
                true => Self::with_order_type(order, None)?,
                false => stop?,
            };
            // An exit protects only what its entry has filled.
            let entry = members.find(|it| {
                it.symbol == order.symbol && it.parsed_side() == Some(stop.side.opposite())
            });
            if let Some(entry) = entry.filter(|_| order.report.id != *group) {
                stop.quantity = stop.quantity.min(entry.report.filled_quantity);
            }
            Some(stop)
        };
        open.iter()
            .filter(|it| is_wanted(it))
            .filter_map(capture)
            .collect()
    }

    /// Returns whether this external stop protects shares, and canceling `order` would end it.
    pub(super) fn ends_with_order(&self, order: &ListedOrder, open: &[ListedOrder]) -> bool {
        let group = |it: &ListedOrder| {
            it.oco_group_id
                .clone()
                .unwrap_or_else(|| it.report.id.clone())
        };
        let stop = open.iter().find(|it| it.report.id == self.order_id);
        !self.quantity.is_zero() && stop.is_some_and(|stop| group(stop) == group(order))
    }

    /// Captures the terms of an external order, if it is a stop. A trailing stop becomes a plain
    /// stop at its current price if the broker reports that, since a new trail could start lower.
    fn from_external_order(order: &ListedOrder) -> Option<Self> {
        let has_word = |words: &[&str]| words.iter().any(|word| order.order_type.contains(word));
        if !has_word(&["stop", "stp", "trail"]) {
            return None;
        }
        let order_type = match (
            order.stop_price,
            order.limit_price,
            has_word(&["limit", "lmt"]),
        ) {
            (Some(stop_price), Some(limit_price), true) => Some(OrderType::StopLimit {
                stop_price,
                limit_price,
            }),
            (Some(stop), ..) => Some(stop_order_with_price(stop)),
            // Interactive Brokers puts a plain stop's price in the limit price field.
            (None, Some(stop), false) if !has_word(&["trail"]) => Some(stop_order_with_price(stop)),
            (None, ..) => order.trail_offset.map(OrderType::TrailingStop),
        };
        Self::with_order_type(order, order_type)
    }

    fn with_order_type(order: &ListedOrder, order_type: Option<OrderType>) -> Option<Self> {
        Some(Self {
            order_id: order.report.id.clone(),
            symbol: order.symbol.clone(),
            side: order.parsed_side()?,
            order_type,
            time_in_force: match &*order.time_in_force {
                // Interactive Brokers lists a day order as `CLOSE`.
                "day" | "close" => TimeInForce::Day,
                _ => TimeInForce::GoodTillCanceled,
            },
            quantity: order.quantity - order.report.filled_quantity,
        })
    }
}

impl FlattenJob {
    /// Returns the saved stops that have not been restored.
    pub(super) fn unrestored_stop_orders(&self, book: &OrderBook) -> Vec<SavedStopOrder> {
        let stops = self.saved_stops.iter().enumerate();
        let stops = stops.filter(|(at, stop)| {
            book.find_order(&self.restored_stop_order_id(*at, stop))
                .is_none()
        });
        stops.map(|(_, stop)| stop.clone()).collect()
    }

    fn restored_stop_order_id(&self, index: usize, stop: &SavedStopOrder) -> String {
        format!("{}stop-{}-{}", self.order_id_prefix, stop.symbol, index + 1)
    }

    /// Returns whether an order is one of this job's closing orders.
    pub(super) fn is_closing_order(&self, id: &str) -> bool {
        let name = id.strip_prefix(&self.order_id_prefix);
        name.is_some_and(|name| !name.starts_with("stop-"))
    }
}

impl Flattener {
    /// Returns the stops that the job cancels, without external ones that are still open.
    pub(in crate::account_worker) fn flattened_stops(&self) -> Vec<FlattenedStop> {
        let Some(job) = self.last_flatten_job().filter(FlattenJob::is_unfinished) else {
            return Vec::new();
        };
        let open = self.orders.external_orders();
        let mut stops = job.unrestored_stop_orders(&self.orders.order_book());
        stops.retain(|stop| open.iter().all(|it| it.report.id != stop.order_id));
        let convert = |stop: SavedStopOrder| FlattenedStop {
            id: stop.order_id,
            symbol: stop.symbol,
            side: stop.side,
            quantity: stop.quantity,
        };
        stops.into_iter().map(convert).collect()
    }

    /// Restores a position's saved stops, up to the quantity held without another stop. Idempotent.
    /// `external` holds the open external orders.
    pub(super) async fn restore_stop_orders(
        &self,
        job: &FlattenJob,
        position: &Position,
        external: &[ListedOrder],
    ) -> Result<StopRestoreOutcome, JournalWriteError> {
        let side = position.closing_side();
        let is_for_position =
            |stop: &SavedStopOrder| stop.symbol == position.symbol && stop.side == side;
        let orders = self.orders_for_symbol(&position.symbol);
        let open: Vec<SavedStopOrder> = {
            let book = self.orders.order_book();
            let own = orders
                .iter()
                .filter(|it| !it.state.is_final() && !it.id.starts_with(&job.order_id_prefix));
            let external = SavedStopOrder::from_external_orders(external, false, &|it| {
                it.instrument.is_tradable()
            });
            let own = own.filter_map(|it| SavedStopOrder::from_own_order(it, &book));
            own.chain(external).filter(is_for_position).collect()
        };
        let protected: Decimal = open.iter().map(|stop| stop.quantity).sum();
        let unchanged = match protected.is_zero() {
            true => StopRestoreOutcome::Unprotected,
            false => StopRestoreOutcome::NotNeeded,
        };
        // The broker's positions may not include the closing fill yet.
        if (orders.iter()).any(|it| job.is_closing_order(&it.id) && it.state == OrderState::Filled)
        {
            return Ok(unchanged);
        }
        let (mut unprotected, mut states) = (position.quantity.abs() - protected, Vec::new());
        let stops = job.saved_stops.iter().enumerate();
        let stops = stops.filter(|(_, stop)| {
            is_for_position(stop) && !open.iter().any(|it| it.order_id == stop.order_id)
        });
        for (index, stop) in stops {
            // The stop may have triggered before the cancel arrived.
            let left = orders
                .iter()
                .find(|it| it.id == stop.order_id)
                .map(Order::remaining_quantity);
            let quantity = left
                .unwrap_or(stop.quantity)
                .min(stop.quantity)
                .min(unprotected);
            if quantity <= Decimal::ZERO {
                continue;
            }
            unprotected -= quantity;
            let Some(kind) = stop.order_type else {
                states.push(OrderState::RefusedByTrader);
                continue;
            };
            let id = job.restored_stop_order_id(index, stop);
            let request = OrderRequest {
                time_in_force: stop.time_in_force,
                close_only: Some(true),
                send_deadline_ms: now_ms() + ORDER_SEND_TIMEOUT_MS,
                ..OrderRequest::new(&stop.symbol, side, kind, quantity)
            };
            // A retry with another quantity is rejected as a duplicate id, and the first order
            // stands.
            if let Err(OrderError::JournalWriteFailed(error)) =
                self.orders.place_order(&id, request).await
            {
                return Err(error);
            }
            states.push(self.orders.order_book().find_order(&id).map_or(
                OrderState::RefusedByTrader,
                |order| {
                    let is_overdue = now_ms() > order.created_at + STOP_RESTORE_TIMEOUT_MS;
                    match order.state {
                        OrderState::Queued | OrderState::SentUnconfirmed if is_overdue => {
                            OrderState::RefusedByTrader
                        }
                        state => state,
                    }
                },
            ));
        }
        let is_pending =
            |state: &OrderState| matches!(state, OrderState::Queued | OrderState::SentUnconfirmed);
        Ok(match &states[..] {
            [] => unchanged,
            states if states.iter().any(is_pending) => StopRestoreOutcome::Pending,
            states if states.iter().all(|it| *it == OrderState::Working) => {
                StopRestoreOutcome::Restored
            }
            _ => StopRestoreOutcome::Failed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_stop_is_saved_with_its_prices() {
        let stop_limit = OrderType::StopLimit {
            stop_price: 90.into(),
            limit_price: 89.into(),
        };
        for (kind, stop, limit, saved) in [
            ("limit", None, Some(110), None),
            (
                "stop",
                Some(90),
                None,
                Some(Some(stop_order_with_price(90))),
            ),
            ("stp", None, Some(90), Some(Some(stop_order_with_price(90)))),
            ("stop_limit", Some(90), Some(89), Some(Some(stop_limit))),
            (
                "trailing_stop",
                Some(95),
                None,
                Some(Some(stop_order_with_price(95))),
            ),
            ("trail", None, Some(5), Some(None)),
        ] {
            let order = ListedOrder {
                side: "sell".into(),
                order_type: kind.into(),
                stop_price: stop.map(Decimal::from),
                limit_price: limit.map(Decimal::from),
                ..ListedOrder::default()
            };
            assert_eq!(
                SavedStopOrder::from_external_order(&order).map(|it| it.order_type),
                saved
            );
        }
    }

    #[test]
    fn external_exit_protects_only_what_its_entry_has_filled() {
        let order = |id: &str, side: &str, kind: &str| {
            let mut order = ListedOrder {
                oco_group_id: Some("entry".into()),
                side: side.into(),
                order_type: kind.into(),
                quantity: 10.into(),
                stop_price: Some(90.into()),
                ..ListedOrder::default()
            };
            order.report.id = id.into();
            order
        };
        let saved = |open: &[ListedOrder], groups_have_stops| -> Vec<_> {
            let stops = SavedStopOrder::from_external_orders(open, groups_have_stops, &|_| true);
            stops
                .iter()
                .map(|it| (it.quantity, it.order_type.is_some()))
                .collect()
        };
        let mut open = [
            order("entry", "buy", "limit"),
            order("loss", "sell", "stop"),
            order("profit", "sell", "limit"),
        ];
        assert_eq!(saved(&open, true), [(0.into(), true)]);
        // At Interactive Brokers, only the exits name the group.
        (open[0].oco_group_id, open[0].report.filled_quantity) = (None, 4.into());
        assert_eq!(saved(&open, false), [(4.into(), true)]);
        assert_eq!(saved(&open[1..], true), [(10.into(), true)]);
        assert_eq!(saved(&open[2..], true), [(10.into(), false)]);
        assert_eq!(saved(&open[2..], false), []);
    }
}
