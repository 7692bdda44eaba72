//! Stops that a flattening has canceled. They are placed again for what it does not close.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::{Flattening, VALID};
use crate::{
    account_worker::{Desk, OrderRefusal, now_ms},
    book::Book,
    broker::Position,
    journal::Lost,
    order::{Listed, Order, State, Wish},
    order_types::{Kind, Side, TimeInForce, stop_at},
};

/// How long the broker's response to a restored stop is awaited, in ms.
const RESPONSE_TIMEOUT_MS: u64 = 20_000;

/// A stop, as it was before it was canceled.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct SavedStop {
    /// The order's id here or, if it was made elsewhere, at the broker.
    pub(super) id: String,
    pub(super) symbol: String,
    side: Side,
    /// None if the broker does not say its price.
    kind: Option<Kind>,
    time_in_force: TimeInForce,
    quantity: Decimal,
}

/// The outcome of restoring the stops of a position that stays open.
pub(super) enum Restored {
    /// No stop had to be restored.
    Nothing,
    Pending,
    Working,
    Failed,
}

impl SavedStop {
    pub(super) fn of_own(order: &Order, book: &Book) -> Option<Self> {
        let wish = &order.wish;
        // The stop of a bracket protects only what its entry has bought.
        let entry = order.id.strip_suffix(".loss").and_then(|id| book.order(id));
        let bought = entry
            .filter(|it| it.wish.exits.is_some())
            .map(|it| it.filled);
        (wish.kind.is_stop() && wish.exits.is_none()).then(|| Self {
            id: order.id.clone(),
            symbol: wish.symbol.clone(),
            side: wish.side,
            kind: Some(wish.kind),
            time_in_force: wish.holds,
            quantity: bought.map_or(order.left(), |bought| bought.min(order.left())),
        })
    }

    /// A trailing stop is saved as a plain one at its current price.
    pub(super) fn of_external(order: &Listed) -> Option<Self> {
        let has_word = |words: &[&str]| words.iter().any(|word| order.kind.contains(word));
        if !has_word(&["stop", "stp", "trail"]) {
            return None;
        }
        let kind = match (order.stop, order.limit, has_word(&["limit", "lmt"])) {
            (Some(stop), Some(limit), true) => Some(Kind::StopLimit { stop, limit }),
            (Some(stop), ..) => Some(stop_at(stop)),
            // Interactive Brokers takes the price of a plain stop in the field of a limit.
            (None, Some(stop), false) if !has_word(&["trail"]) => Some(stop_at(stop)),
            (None, ..) => None,
        };
        Some(Self {
            id: order.view.id.clone(),
            symbol: order.symbol.clone(),
            side: order.known_side()?,
            kind,
            time_in_force: match &*order.holds {
                // Interactive Brokers lists an order for the day as `CLOSE`.
                "day" | "close" => TimeInForce::Day,
                _ => TimeInForce::UntilCanceled,
            },
            quantity: order.quantity - order.view.filled,
        })
    }
}

impl Flattening {
    /// The saved stops that have not been placed again.
    pub(super) fn unrestored_stops(&self, book: &Book) -> Vec<SavedStop> {
        let stops = self.stops.iter().enumerate();
        let stops = stops.filter(|(at, stop)| book.order(&self.restored_id(*at, stop)).is_none());
        stops.map(|(_, stop)| stop.clone()).collect()
    }

    fn restored_id(&self, index: usize, stop: &SavedStop) -> String {
        format!("{}stop-{}-{}", self.prefix, stop.symbol, index + 1)
    }

    /// Whether an order is one of those that close its positions.
    pub(super) fn is_closing_order(&self, id: &str) -> bool {
        let name = id.strip_prefix(&self.prefix);
        name.is_some_and(|name| !name.starts_with("stop-"))
    }
}

impl Desk {
    /// Places the saved stops of a position again, for no more than is held and has no other stop. May be repeated.
    /// `external` are the open orders from elsewhere.
    pub(super) async fn restore_stops(
        &self,
        flattening: &Flattening,
        position: &Position,
        external: &[Listed],
    ) -> Result<Restored, Lost> {
        let side = position.closing_side();
        let is_its = |stop: &SavedStop| stop.symbol == position.symbol && stop.side == side;
        let orders = self.orders_in(&position.symbol);
        // The broker's positions may lack that fill.
        if (orders.iter())
            .any(|it| flattening.is_closing_order(&it.id) && it.state == State::Filled)
        {
            return Ok(Restored::Nothing);
        }
        let open: Vec<SavedStop> = {
            let book = self.book();
            let own = orders
                .iter()
                .filter(|it| !it.state.is_final() && !it.id.starts_with(&flattening.prefix));
            let external = external.iter().filter(|it| it.instrument.is_tradable());
            let own = own.filter_map(|it| SavedStop::of_own(it, &book));
            own.chain(external.filter_map(SavedStop::of_external))
                .filter(is_its)
                .collect()
        };
        let protected: Decimal = open.iter().map(|stop| stop.quantity).sum();
        let (mut unprotected, mut states) = (position.quantity.abs() - protected, Vec::new());
        let stops = flattening.stops.iter().enumerate();
        let stops =
            stops.filter(|(_, stop)| is_its(stop) && !open.iter().any(|it| it.id == stop.id));
        for (index, stop) in stops {
            // It may have been triggered before its cancel arrived.
            let left = orders.iter().find(|it| it.id == stop.id).map(Order::left);
            let quantity = left
                .unwrap_or(stop.quantity)
                .min(stop.quantity)
                .min(unprotected);
            if quantity <= Decimal::ZERO {
                continue;
            }
            unprotected -= quantity;
            let Some(kind) = stop.kind else {
                states.push(State::Refused);
                continue;
            };
            let id = flattening.restored_id(index, stop);
            let wish = Wish {
                holds: stop.time_in_force,
                close_only: Some(true),
                valid_until: now_ms() + VALID,
                ..Wish::new(&stop.symbol, side, kind, quantity)
            };
            // A repeat for another quantity is refused, and the first order stands.
            if let Err(OrderRefusal::Lost(lost)) = self.place(&id, wish).await {
                return Err(lost);
            }
            states.push(self.book().order(&id).map_or(State::Refused, |order| {
                let is_overdue = now_ms() > order.created + RESPONSE_TIMEOUT_MS;
                match order.state {
                    State::Queued | State::Unknown if is_overdue => State::Refused,
                    state => state,
                }
            }));
        }
        let is_pending = |state: &State| matches!(state, State::Queued | State::Unknown);
        Ok(match &states[..] {
            [] => Restored::Nothing,
            states if states.iter().any(is_pending) => Restored::Pending,
            states if states.iter().all(|it| *it == State::Working) => Restored::Working,
            _ => Restored::Failed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_external_stop_is_saved_with_its_prices() {
        let stop_limit = Kind::StopLimit {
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
            let order = Listed {
                side: "sell".into(),
                kind: kind.into(),
                stop: stop.map(Decimal::from),
                limit: limit.map(Decimal::from),
                ..Listed::default()
            };
            assert_eq!(SavedStop::of_external(&order).map(|it| it.kind), saved);
        }
    }
}
