//! PURE: whether an order or a fill at the broker is one of the book's, or external.

use std::collections::{HashMap, HashSet};

use super::Book;
use crate::{
    fill::Fill,
    instrument::Instrument,
    order::{Listed, Order, State},
    order_types::Side,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Own,
    External,
    /// An own order may be at the broker under an id that is not known yet.
    Undecided,
}

impl Book {
    /// The origins of listed orders, by the broker's ids.
    pub(crate) fn origins<'a>(&self, listed: &'a [Listed]) -> HashMap<&'a str, Origin> {
        let is_own = |order: &&Listed| self.is_own(&order.view.id, Some(&order.name));
        let own = listed.iter().filter(is_own);
        let mut own: HashSet<&str> = own.map(|order| &*order.view.id).collect();
        // An order that has replaced an own one in the broker's app is own too, and the reverse.
        loop {
            let is_own = |id: &str| own.contains(id) || self.is_own(id, None);
            let pairs = listed.iter();
            let pairs = pairs.filter_map(|it| Some([&*it.view.id, it.replaces.as_deref()?]));
            let linked = pairs.filter(|[new, old]| is_own(new) != is_own(old));
            let linked: Vec<&str> = linked.flatten().collect();
            if linked.is_empty() {
                break;
            }
            own.extend(linked);
        }
        let unidentified = self.unidentified_symbols();
        let may_be_own = |order: &Listed| {
            let may_have_replaced =
                order
                    .known_side()
                    .zip(order.view.filled_at)
                    .is_some_and(|(side, at)| {
                        self.may_be_replaced(&order.symbol, &order.instrument, side, at)
                    });
            may_have_replaced || is_among(&unidentified, &order.symbol, &order.instrument)
        };
        let origin = |order: &Listed| match own.contains(&*order.view.id) {
            true => Origin::Own,
            false if may_be_own(order) => Origin::Undecided,
            false => Origin::External,
        };
        let origins = listed.iter().map(|order| (&*order.view.id, origin(order)));
        origins.collect()
    }

    /// The origins of fills. `listed` has those of the orders in the broker's recent lists.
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
            let may_be_own = is_among(&unidentified, &fill.symbol, &fill.instrument)
                || self.may_be_replaced(&fill.symbol, &fill.instrument, fill.side, fill.at);
            match may_be_own {
                true => Origin::Undecided,
                false => Origin::External,
            }
        };
        fills.iter().map(origin).collect()
    }

    /// Whether an order that filled at this time may be the replacement of an own one, which has not
    /// been polled since.
    fn may_be_replaced(&self, symbol: &str, instrument: &Instrument, side: Side, at: u64) -> bool {
        let may_be_replaced = |order: &Order| {
            let is_alike = order.wish.symbol == symbol && order.wish.side == side;
            is_alike && order.state == State::Working && !order.is_known_since(at)
        };
        instrument.is_tradable() && self.unfinished().any(may_be_replaced)
    }

    fn is_own(&self, broker_id: &str, client_id: Option<&str>) -> bool {
        // A replacement has its order's id, a slash and a number.
        let id = client_id.and_then(|name| name.split('/').next());
        self.broker_ids.contains_key(broker_id) || id.is_some_and(|id| self.order(id).is_some())
    }

    /// The symbols of own orders and exits that the broker may have under unknown ids.
    fn unidentified_symbols(&self) -> HashSet<&str> {
        let is_unidentified = |order: &&Order| {
            let is_pair = order.wish.or_stop.is_some();
            let has_exits = order.has_exits() && (is_pair || !order.filled.is_zero());
            let lacks_exits = order.seen.as_ref().is_none_or(|seen| seen.legs.is_empty());
            matches!(order.state, State::Unknown | State::AskPerson) || has_exits && lacks_exits
        };
        let orders = self.open().filter(is_unidentified);
        orders.map(|order| &*order.wish.symbol).collect()
    }
}

fn is_among(symbols: &HashSet<&str>, symbol: &str, instrument: &Instrument) -> bool {
    instrument.is_tradable() && symbols.contains(symbol)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::{
        book::Record,
        order::{Event, View, Wish},
        order_types::Kind,
    };

    #[test]
    fn a_fill_is_external_only_once_no_own_order_can_explain_it() {
        let mut book = Book::new(NonZeroU32::MIN);
        let apply = |book: &mut Book, event| {
            let (account, order) = ("ann".into(), "own".into());
            book.apply(&Record {
                at: 1,
                account,
                order,
                event,
            });
        };
        let view = |id: &str| View {
            id: id.into(),
            ..View::default()
        };
        let origin = |book: &Book, order: &str, symbol: &str| {
            let fill = Fill {
                order: order.into(),
                symbol: symbol.into(),
                side: Side::Buy,
                at: 100,
                ..Fill::default()
            };
            book.fill_origins(&[fill], &HashMap::new())[0]
        };
        let wish = Wish::new("AAPL", Side::Buy, Kind::Market, 1);
        apply(&mut book, Event::Wanted(wish));
        apply(&mut book, Event::Sending);
        assert_eq!(origin(&book, "1", "AAPL"), Origin::Undecided);
        assert_eq!(origin(&book, "1", "MSFT"), Origin::External);
        apply(&mut book, Event::Seen(view("1")));
        assert_eq!(origin(&book, "2", "AAPL"), Origin::Undecided);
        // Schwab does not say which order a listed one has replaced.
        let listed = [Listed {
            symbol: "AAPL".into(),
            side: "BUY".into(),
            view: View {
                filled_at: Some(100),
                ..view("2")
            },
            ..Listed::default()
        }];
        assert_eq!(book.origins(&listed)["2"], Origin::Undecided);
        // The user has replaced it in the broker's app.
        let replaced = book.looked("own", Some(view("2")), 101).unwrap();
        apply(&mut book, replaced);
        let origins = ["1", "2", "3"].map(|order| origin(&book, order, "AAPL"));
        assert_eq!(origins, [Origin::Own, Origin::Own, Origin::External]);
    }
}
