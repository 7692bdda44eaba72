//! PURE: the ledger: all trades, and what each has brought.

use std::collections::{BTreeMap, HashMap, VecDeque};

use rust_decimal::Decimal;
use time::Date;

use crate::{
    book::{Book, Record},
    fees::Fee,
    hours::in_new_york,
    instrument::Instrument,
    order::{Event, NewsKind, Traded},
    order_types::Side,
    times,
};

mod show;

pub(crate) use show::{csv, show_all};

/// Shares that were traded at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trade {
    /// When it was heard of, in ms since 1970.
    pub(crate) at: u64,
    pub(crate) id: String,
    pub(crate) order: String,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    /// Of the order, in all, with these.
    pub(crate) filled: Decimal,
    /// Whether it was made in the broker's own app, or by the broker.
    pub(crate) elsewhere: bool,
    pub(crate) fee: Fee,
}

/// What the journal of an account tells of its trades.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) trades: Vec<Trade>,
    /// Our orders, by the broker's names for them.
    pub(crate) orders: HashMap<String, String>,
}

/// A trade, and what has come of it.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) trade: Trade,
    /// What it has won by closing what was opened before; none, if that was opened nobody knows when.
    pub(crate) won: Option<Decimal>,
    /// The same less the fees of what was opened and closed; none, if one of them is not known.
    pub(crate) net: Option<Decimal>,
}

/// All trades that the journal of an account tells of.
pub(crate) fn trades(records: &[Record]) -> Ledger {
    let mut book = Book::new(std::num::NonZeroU32::MIN);
    let mut trades: Vec<Trade> = Vec::new();
    let is_told = |record: &&Record| matches!(record.event, Event::Told(_));
    for record in records.iter().filter(|record| !is_told(record)) {
        book.apply(record);
        while let Some(news) = book.news().cloned() {
            if let Some(order) = book.order(&news.order) {
                let trade = |traded: Traded| Trade {
                    at: news.at,
                    id: news.id.clone(),
                    order: news.order.clone(),
                    symbol: order.wish.symbol.clone(),
                    instrument: Instrument::default(),
                    side: order.wish.side,
                    quantity: traded.quantity,
                    cost: traded.cost,
                    filled: traded.filled,
                    elsewhere: false,
                    fee: Fee::Unknown,
                };
                match news.what {
                    NewsKind::Filled(traded) => trades.push(trade(traded)),
                    NewsKind::Corrected(traded) => correct(&mut trades, trade(traded)),
                    NewsKind::Failed(_) | NewsKind::Unprotected(_) => {}
                }
            }
            book.apply(&Record {
                event: Event::Told(news.id),
                ..record.clone()
            });
        }
    }
    // An entry also has the names of its exits, which are orders of their own.
    let (exits, entries): (Vec<_>, Vec<_>) = book.orders().partition(|order| order.is_leg);
    let orders = entries.into_iter().chain(exits).flat_map(|order| {
        let theirs = order.broker_ids();
        theirs.map(|theirs| (theirs.to_owned(), order.id.clone()))
    });
    let orders = orders.collect();
    Ledger { trades, orders }
}

/// What the broker has taken back was never traded.
fn correct(trades: &mut Vec<Trade>, by: Trade) {
    let last = trades.iter_mut().rfind(|trade| trade.order == by.order);
    match last {
        Some(last) => {
            last.quantity += by.quantity;
            last.cost += by.cost;
            last.filled = by.filled;
        }
        None => trades.push(by),
    }
    trades.retain(|trade| !trade.quantity.is_zero());
}

/// Shares that are held, or were sold short.
struct Lot {
    /// Below 0, if they were sold short.
    shares: Decimal,
    /// The price of one, and the fee that was paid for it.
    price: Decimal,
    fee: Option<Decimal>,
}

/// Says of each trade what it has won. What was bought first is sold first.
pub(crate) fn entries(mut trades: Vec<Trade>) -> Vec<Entry> {
    trades.sort_by_key(|trade| trade.at);
    let mut open: BTreeMap<String, VecDeque<Lot>> = BTreeMap::new();
    let entries = trades.into_iter().map(|trade| {
        // Multipliers, exercises and exchange rates are not followed.
        if !trade.instrument.is_tradable() {
            let (won, net) = (None, None);
            return Entry { trade, won, net };
        }
        let lots = open.entry(trade.symbol.clone()).or_default();
        let each = |sum: Decimal| sum.checked_div(trade.quantity).unwrap_or_default();
        let (price, fee) = (each(trade.cost), trade.fee.own().map(each));
        let mut left = match trade.side {
            Side::Buy => trade.quantity,
            Side::Sell => -trade.quantity,
        };
        let (mut won, mut has_closed) = (Decimal::ZERO, false);
        let mut fees = Some(Decimal::ZERO);
        while let Some(lot) = lots.front_mut()
            && !left.is_zero()
            && lot.shares.is_sign_negative() != left.is_sign_negative()
        {
            let count = lot.shares.abs().min(left.abs());
            let closed = if lot.shares.is_sign_negative() {
                -count
            } else {
                count
            };
            won += closed * (price - lot.price);
            let both = fee.zip(lot.fee).map(|(fee, before)| fee + before);
            fees = fees.zip(both).map(|(sum, both)| sum + count * both);
            lot.shares -= closed;
            left += closed;
            has_closed = true;
            if lot.shares.is_zero() {
                lots.pop_front();
            }
        }
        if !left.is_zero() {
            lots.push_back(Lot {
                shares: left,
                price,
                fee,
            });
        }
        let rounded = |sum: Decimal| sum.round_dp(6).normalize();
        Entry {
            trade,
            won: has_closed.then(|| rounded(won)),
            net: fees.filter(|_| has_closed).map(|fees| rounded(won - fees)),
        }
    });
    entries.collect()
}

/// The day of a trade or of a charge at the exchange: by it years are told apart.
pub(crate) fn day(at: u64) -> Date {
    in_new_york(times::at(at)).date()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn trade(at: u64, side: Side, quantity: i64, price: i64) -> Trade {
        Trade {
            instrument: Instrument::default(),
            at,
            id: format!("{at}:{quantity}"),
            order: at.to_string(),
            symbol: "AAPL".into(),
            side,
            quantity: quantity.into(),
            cost: (quantity * price).into(),
            filled: quantity.into(),
            elsewhere: false,
            fee: Fee::Unknown,
        }
    }

    #[test]
    fn what_was_bought_first_is_sold_first() {
        let (buy, sell) = (Side::Buy, Side::Sell);
        let all = vec![
            trade(3, sell, 12, 130),
            trade(1, buy, 10, 100),
            trade(2, buy, 5, 120),
            // Three close what is left, two are sold short.
            trade(4, sell, 5, 110),
            trade(5, buy, 2, 100),
        ];
        let won: Vec<Option<Decimal>> = entries(all).into_iter().map(|it| it.won).collect();
        let won: Vec<Option<i64>> = won
            .iter()
            .map(|won| won.map(|won| won.try_into().unwrap()))
            .collect();
        assert_eq!(won, [None, None, Some(320), Some(-30), Some(20)]);
    }

    #[test]
    fn fees_of_what_was_opened_count_when_it_is_closed() {
        let (buy, sell) = (Side::Buy, Side::Sell);
        let mut all = vec![
            trade(1, buy, 10, 100),
            trade(2, buy, 10, 100),
            trade(3, sell, 15, 101),
            trade(4, sell, 2, 101),
            trade(5, sell, 6, 101),
        ];
        for (trade, fee) in all.iter_mut().zip([10, 20, 15, 4, 6]) {
            trade.fee = Fee::Told(fee.into());
        }
        let net = |all: &[Trade]| {
            let all = entries(all.to_vec()).into_iter();
            let net = all.map(|entry| entry.net.map(|net| i64::try_from(net).unwrap()));
            net.collect::<Vec<_>>()
        };
        // Of the last six, three are sold short: their fee counts when they are bought back.
        let known = [None, None, Some(15 - 35), Some(2 - 8), Some(3 - 9)];
        assert_eq!(net(&all), known);
        all[1].fee = Fee::Unknown;
        assert_eq!(net(&all), [None; 5]);
        // What is charged for the day is counted there.
        all[1].fee = Fee::InDay;
        assert_eq!(net(&all)[2], Some(15 - 25));
    }

    #[test]
    fn the_journal_tells_each_trade_and_takes_corrections_in() {
        let records = include_bytes!("journal/released-1");
        let lines = records.split(|byte| *byte == b'\n').skip(1);
        let lines = lines.filter_map(|line| line.split_at_checked(9));
        let records =
            lines.flat_map(|(_, json)| serde_json::from_slice::<Vec<Record>>(json).unwrap());
        let records: Vec<Record> = records.collect();
        let sum = |order: &str| {
            let its = trades(&records).trades.into_iter();
            let its = its.filter(|it| it.order == order);
            its.map(|it| it.quantity).sum::<Decimal>()
        };
        for (order, shares) in [("market", 3), ("lost", 1), ("dear", 0)] {
            assert_eq!(sum(order), shares.into(), "{order}");
        }

        let mut all = vec![trade(1, Side::Buy, 10, 100)];
        let back = Trade {
            quantity: (-4).into(),
            cost: (-400).into(),
            ..all[0].clone()
        };
        correct(&mut all, back);
        assert_eq!((all[0].quantity, all[0].cost), (6.into(), 600.into()));
    }
}
