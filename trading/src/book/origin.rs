//! PURE: classifies the broker's orders and fills as our own or external.

use std::collections::{HashMap, HashSet};

use super::OrderBook;
use crate::{
    fill::Fill,
    instrument::Instrument,
    order::{ListedOrder, Order, OrderState},
    order_types::Side,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Own,
    External,
    /// One of our orders may be at the broker under an id that is not known yet.
    Undecided,
}

impl OrderBook {
    /// Returns the origin of each listed order, keyed by broker id.
    pub(crate) fn origins<'a>(&self, listed: &'a [ListedOrder]) -> HashMap<&'a str, Origin> {
        let is_own = |order: &&ListedOrder| self.is_own(&order.report.id, Some(&order.client_id));
        let own = listed.iter().filter(is_own);
        let mut own: HashSet<&str> = own.map(|order| &*order.report.id).collect();
        // Ownership propagates along replacements made in the broker's app, in both directions.
        loop {
            let is_own = |id: &str| own.contains(id) || self.is_own(id, None);
            let pairs = listed.iter();
            let pairs = pairs.filter_map(|it| Some([&*it.report.id, it.replaces.as_deref()?]));
            let linked = pairs.filter(|[new, old]| is_own(new) != is_own(old));
            let linked: Vec<&str> = linked.flatten().collect();
            if linked.is_empty() {
                break;
            }
            own.extend(linked);
        }
        let unidentified = self.unidentified_symbols();
        let may_be_own = |order: &ListedOrder| {
            let may_have_replaced =
                order
                    .known_side()
                    .zip(order.report.filled_at)
                    .is_some_and(|(side, at)| {
                        self.may_be_replaced(&order.symbol, &order.instrument, side, at)
                    });
            may_have_replaced || contains_stock(&unidentified, &order.symbol, &order.instrument)
        };
        let origin = |order: &ListedOrder| match own.contains(&*order.report.id) {
            true => Origin::Own,
            false if may_be_own(order) => Origin::Undecided,
            false => Origin::External,
        };
        let origins = listed
            .iter()
            .map(|order| (&*order.report.id, origin(order)));
        origins.collect()
    }

    /// Returns the origin of each fill. `listed` holds the origins of recently listed orders.
    pub(crate) fn fill_origins(
        &self,
        fills: &[Fill],
        listed: &HashMap<&str, Origin>,
    ) -> Vec<Origin> {
        let unidentified = self.unidentified_symbols();
        let origin = |fill: &Fill| {
            if self.is_own(&fill.order, fill.client_id.as_deref()) {
                return Origin::Own;
            }
            if let Some(origin) = listed.get(&*fill.order) {
                return *origin;
            }
            let may_be_own = contains_stock(&unidentified, &fill.symbol, &fill.instrument)
                || self.may_be_replaced(&fill.symbol, &fill.instrument, fill.side, fill.at);
            match may_be_own {
                true => Origin::Undecided,
                false => Origin::External,
            }
        };
        fills.iter().map(origin).collect()
    }

    /// Returns whether an order that filled at `at` may be the replacement of one of ours that has
    /// not been polled since.
    fn may_be_replaced(&self, symbol: &str, instrument: &Instrument, side: Side, at: u64) -> bool {
        let may_be_replaced = |order: &Order| {
            let is_alike = order.request.symbol == symbol && order.request.side == side;
            is_alike && order.state == OrderState::Working && !order.is_confirmed_since(at)
        };
        instrument.is_tradable() && self.unfinished().any(may_be_replaced)
    }

    fn is_own(&self, broker_id: &str, client_id: Option<&str>) -> bool {
        // A replacement's client id is the order id, a slash and a number.
        let id = client_id.and_then(|name| name.split('/').next());
        self.broker_ids.contains_key(broker_id) || id.is_some_and(|id| self.order(id).is_some())
    }

    /// Returns the symbols of our orders and exits whose broker ids are not known yet.
    fn unidentified_symbols(&self) -> HashSet<&str> {
        let is_unidentified = |order: &&Order| {
            let is_oco = order.request.oco_stop.is_some();
            let has_exits = order.has_exits() && (is_oco || !order.filled.is_zero());
            let lacks_exits = order
                .last_report
                .as_ref()
                .is_none_or(|report| report.legs.is_empty());
            matches!(order.state, OrderState::Unknown | OrderState::NeedsReview)
                || has_exits && lacks_exits
        };
        let orders = self.open().filter(is_unidentified);
        orders.map(|order| &*order.request.symbol).collect()
    }
}

fn contains_stock(symbols: &HashSet<&str>, symbol: &str, instrument: &Instrument) -> bool {
    instrument.is_tradable() && symbols.contains(symbol)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::{
        book::JournalRecord,
        order::{OrderEvent, OrderReport, OrderRequest},
        order_types::OrderType,
    };

    #[test]
    fn fill_is_external_only_if_no_own_order_matches() {
        let mut book = OrderBook::new(NonZeroU32::MIN);
        let apply = |book: &mut OrderBook, event| {
            let (account, order) = ("ann".into(), "own".into());
            book.apply(&JournalRecord {
                at: 1,
                account,
                order,
                event,
            });
        };
        let report = |id: &str| OrderReport {
            id: id.into(),
            ..OrderReport::default()
        };
        let origin = |book: &OrderBook, order: &str, symbol: &str| {
            let fill = Fill {
                order: order.into(),
                symbol: symbol.into(),
                side: Side::Buy,
                at: 100,
                ..Fill::default()
            };
            book.fill_origins(&[fill], &HashMap::new())[0]
        };
        let request = OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 1);
        apply(&mut book, OrderEvent::Submitted(request));
        apply(&mut book, OrderEvent::Sending);
        assert_eq!(origin(&book, "1", "AAPL"), Origin::Undecided);
        assert_eq!(origin(&book, "1", "MSFT"), Origin::External);
        apply(&mut book, OrderEvent::Reported(report("1")));
        assert_eq!(origin(&book, "2", "AAPL"), Origin::Undecided);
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
        assert_eq!(book.origins(&listed)["2"], Origin::Undecided);
        // The user replaced the order in the broker's app.
        let replaced = book.on_poll_result("own", Some(report("2")), 101).unwrap();
        apply(&mut book, replaced);
        let origins = ["1", "2", "3"].map(|order| origin(&book, order, "AAPL"));
        assert_eq!(origins, [Origin::Own, Origin::Own, Origin::External]);
    }
}
