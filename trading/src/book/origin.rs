//! PURE: classifies the broker's orders and fills as our own or external.

use std::collections::{HashMap, HashSet};

use tidings_trading_common::{instrument::Instrument, order_types::Side};

use super::OrderBook;
use crate::{
    fill::Fill,
    order::{ListedOrder, Order, OrderState},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderOrigin {
    PlacedByTrader,
    External,
    /// Not known yet: it could be one of the trader's own orders whose broker id has not been
    /// learned.
    Undecided,
}

impl OrderBook {
    /// Classifies each listed order as own, external or undecided, keyed by broker id.
    pub(crate) fn classify_order_origins<'a>(
        &self,
        listed: &'a [ListedOrder],
    ) -> HashMap<&'a str, OrderOrigin> {
        let is_own =
            |order: &&ListedOrder| self.is_own_order(&order.report.id, Some(&order.client_id));
        let own = listed.iter().filter(is_own);
        let mut own: HashSet<&str> = own.map(|order| &*order.report.id).collect();
        // Ownership propagates along replacements made in the broker's app, in both directions.
        loop {
            let is_own = |id: &str| own.contains(id) || self.is_own_order(id, None);
            let pairs = listed.iter();
            let pairs =
                pairs.filter_map(|it| Some([&*it.report.id, it.replaced_order_id.as_deref()?]));
            let linked = pairs.filter(|[new, old]| is_own(new) != is_own(old));
            let linked: Vec<&str> = linked.flatten().collect();
            if linked.is_empty() {
                break;
            }
            own.extend(linked);
        }
        let unidentified = self.symbols_with_unknown_broker_ids();
        let may_be_own = |order: &ListedOrder| {
            let may_have_replaced =
                order
                    .parsed_side()
                    .zip(order.report.filled_at)
                    .is_some_and(|(side, at)| {
                        self.may_have_replaced_own_order(&order.symbol, &order.instrument, side, at)
                    });
            may_have_replaced
                || contains_tradable_symbol(&unidentified, &order.symbol, &order.instrument)
        };
        let origin = |order: &ListedOrder| match own.contains(&*order.report.id) {
            true => OrderOrigin::PlacedByTrader,
            false if may_be_own(order) => OrderOrigin::Undecided,
            false => OrderOrigin::External,
        };
        let origins = listed
            .iter()
            .map(|order| (&*order.report.id, origin(order)));
        origins.collect()
    }

    /// Classifies each fill as own, external or undecided. `listed` holds the classification of
    /// recently listed orders.
    pub(crate) fn classify_fill_origins(
        &self,
        fills: &[Fill],
        listed: &HashMap<&str, OrderOrigin>,
    ) -> Vec<OrderOrigin> {
        let unidentified = self.symbols_with_unknown_broker_ids();
        let origin = |fill: &Fill| {
            if self.is_own_order(&fill.broker_order_id, fill.client_id.as_deref()) {
                return OrderOrigin::PlacedByTrader;
            }
            if let Some(origin) = listed.get(&*fill.broker_order_id) {
                return *origin;
            }
            let may_be_own =
                contains_tradable_symbol(&unidentified, &fill.symbol, &fill.instrument)
                    || self.may_have_replaced_own_order(
                        &fill.symbol,
                        &fill.instrument,
                        fill.side,
                        fill.executed_at,
                    );
            match may_be_own {
                true => OrderOrigin::Undecided,
                false => OrderOrigin::External,
            }
        };
        fills.iter().map(origin).collect()
    }

    /// Returns whether a broker order that filled at `at` may have replaced one of the trader's
    /// working orders that has not been polled since.
    fn may_have_replaced_own_order(
        &self,
        symbol: &str,
        instrument: &Instrument,
        side: Side,
        at: u64,
    ) -> bool {
        let may_be_replaced = |order: &Order| {
            let is_alike = order.request.symbol == symbol && order.request.side == side;
            is_alike && order.state == OrderState::Working && !order.is_confirmed_since(at)
        };
        instrument.is_tradable() && self.unfinished_orders().any(may_be_replaced)
    }

    pub(crate) fn is_own_order(&self, broker_id: &str, client_id: Option<&str>) -> bool {
        // A replacement's client id is the order id, a slash and a number.
        let is_known = |name: &str| {
            let order = self.find_order(name.split('/').next()?)?;
            // After a restore, the broker may have orders that the journal shows as never sent.
            let is_current =
                name.strip_suffix(".loss").unwrap_or(name) == order.client_id() || name == order.id;
            Some(!order.state.is_final() || is_current && !order.has_ended_unsent())
        };
        self.order_ids_by_broker_id.contains_key(broker_id)
            || client_id.and_then(is_known) == Some(true)
    }

    /// Returns the symbols of our orders and exits whose broker ids are not known yet.
    fn symbols_with_unknown_broker_ids(&self) -> HashSet<&str> {
        let is_unidentified = |order: &&Order| {
            let is_oco = order.request.oco_stop.is_some();
            let has_exits = order.has_exit_legs() && (is_oco || !order.filled_quantity.is_zero());
            let lacks_exits = order
                .last_broker_report
                .as_ref()
                .is_none_or(|report| report.exit_legs.is_empty());
            matches!(
                order.state,
                OrderState::SentUnconfirmed | OrderState::NeedsReview
            ) || order.needs_lookup()
                || has_exits && lacks_exits
        };
        let orders = self.active_orders().filter(is_unidentified);
        orders.map(|order| &*order.request.symbol).collect()
    }
}

fn contains_tradable_symbol(
    symbols: &HashSet<&str>,
    symbol: &str,
    instrument: &Instrument,
) -> bool {
    instrument.is_tradable() && symbols.contains(symbol)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tidings_trading_common::order_types::OrderType;

    use super::*;
    use crate::{
        book::JournalRecord,
        order::{OrderEvent, OrderReport, OrderRequest},
    };

    #[test]
    fn fill_is_external_only_if_no_own_order_matches() {
        let mut book = OrderBook::new(NonZeroU32::MIN);
        let apply = |book: &mut OrderBook, event| {
            let (account_name, order_id) = ("ann".into(), "own".into());
            book.apply_journal_record(&JournalRecord {
                recorded_at: 1,
                account_name,
                order_id,
                event,
            });
        };
        let report = |id: &str| OrderReport {
            id: id.into(),
            ..OrderReport::default()
        };
        let origin = |book: &OrderBook, order: &str, symbol: &str| {
            let fill = Fill {
                broker_order_id: order.into(),
                symbol: symbol.into(),
                side: Side::Buy,
                executed_at: 100,
                ..Fill::default()
            };
            book.classify_fill_origins(&[fill], &HashMap::new())[0]
        };
        let request = OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 1);
        apply(&mut book, OrderEvent::Submitted(request));
        apply(&mut book, OrderEvent::AboutToSend);
        assert_eq!(origin(&book, "1", "AAPL"), OrderOrigin::Undecided);
        assert_eq!(origin(&book, "1", "MSFT"), OrderOrigin::External);
        apply(&mut book, OrderEvent::ReportedByBroker(report("1")));
        assert_eq!(origin(&book, "2", "AAPL"), OrderOrigin::Undecided);
        // Schwab does not report which order a listed order replaced.
        let listed = [ListedOrder {
            symbol: "AAPL".into(),
            side: "BUY".into(),
            report: OrderReport {
                filled_at: Some(100),
                ..report("2")
            },
            ..ListedOrder::default()
        }];
        assert_eq!(
            book.classify_order_origins(&listed)["2"],
            OrderOrigin::Undecided
        );
        // The user replaced the order in the broker's app.
        let replaced = book.on_poll_result("own", Some(report("2")), 101).unwrap();
        apply(&mut book, replaced);
        let origins = ["1", "2", "3"].map(|order| origin(&book, order, "AAPL"));
        assert_eq!(
            origins,
            [
                OrderOrigin::PlacedByTrader,
                OrderOrigin::PlacedByTrader,
                OrderOrigin::External
            ]
        );
    }
}
