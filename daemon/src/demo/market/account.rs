//! A simulated user's account: opening positions and the day's orders.

use super::price::{INSTRUMENTS, Instrument, PriceSource, hash, is_share, mix, unit_interval};
use super::{DAY_MS, day_start};

/// Each user places one order per period.
const ORDER_PERIOD_MS: u64 = 7_000;

/// Orders fall within this first part of their period, which keeps consecutive ones apart.
const ORDER_SPREAD_MS: u64 = 5_000;

const INSTRUMENTS_PER_USER: usize = 6;

/// Cash and the value of each position at the start of the day, in whole currency units.
const OPENING_CASH: i64 = 60_000;
const OPENING_POSITION_VALUE: i64 = 15_000;

/// One in this many orders is rejected, for one of the [`REJECTION_REASONS`].
const REJECT_ONE_IN: u64 = 7;
const REJECTION_REASONS: [&str; 3] = [
    "The price moved beyond the limit",
    "The venue did not answer in time",
    "The instrument is halted",
];

/// Side of an order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Side {
    Buy,
    Sell,
}

impl Side {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
        }
    }
}

/// Result of an order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Executed { price: i64 },
    Failed { reason: &'static str },
}

/// An order and its result.
#[derive(Debug)]
pub(super) struct Trade {
    /// Unique per user and stable across restarts.
    pub(super) number: u64,
    pub(super) at_ms: u64,
    pub(super) instrument: &'static Instrument,
    pub(super) side: Side,
    pub(super) quantity: i64,
    pub(super) outcome: Outcome,
}

/// One user's simulated account.
#[derive(Debug)]
pub(super) struct Account {
    /// Seed that makes this user's orders differ from those of others.
    user_seed: u64,
    /// Instruments that the user trades, chosen once.
    instruments: Vec<&'static Instrument>,
    /// Today's books. `None` before the first [`Account::advance`].
    books: Option<Books>,
}

#[derive(Debug)]
struct Books {
    opened_ms: u64,
    /// Time up to which orders have been applied.
    until_ms: u64,
    cash: i64,
    /// Position sizes, indexed like the account's instruments.
    quantities: Vec<i64>,
}

impl Account {
    pub(super) fn new(seed: u64, user: &str) -> Self {
        let user_seed = hash(seed, user);
        let mut instruments: Vec<_> = INSTRUMENTS.iter().filter(|i| is_share(i.symbol)).collect();
        instruments.sort_by_key(|instrument| hash(user_seed, instrument.symbol));
        instruments.truncate(INSTRUMENTS_PER_USER);
        instruments.sort_by_key(|instrument| instrument.symbol);
        Self {
            user_seed,
            instruments,
            books: None,
        }
    }

    /// Places every order that is due, and returns them in order.
    pub(super) fn advance(&mut self, prices: &PriceSource, now_ms: u64) -> Vec<Trade> {
        let opened_ms = day_start(now_ms);
        let books = match self.books.take() {
            Some(books) if books.opened_ms == opened_ms => books,
            _ => self.opening_books(prices, opened_ms),
        };
        let after = books.until_ms;
        let books = self.books.insert(Books {
            until_ms: now_ms,
            ..books
        });

        let due = (after / ORDER_PERIOD_MS)..=(now_ms / ORDER_PERIOD_MS);
        due.map(|number| (number, order_time(self.user_seed, number)))
            .filter(|&(_, at_ms)| at_ms > after && at_ms <= now_ms)
            .map(|(number, at_ms)| {
                let random = mix(self.user_seed ^ mix(number));
                books.place_order(prices, &self.instruments, number, at_ms, random)
            })
            .collect()
    }

    /// Discards the books. The next [`Account::advance`] rebuilds them for its day.
    pub(super) fn reset(&mut self) {
        self.books = None;
    }

    /// Returns a per-user offset within `period`.
    pub(super) fn stagger(&self, period: u64) -> u64 {
        self.user_seed % period
    }

    pub(super) fn cash(&self) -> i64 {
        self.books.as_ref().map_or(0, |books| books.cash)
    }

    /// Returns the non-empty positions.
    pub(super) fn positions(&self) -> impl Iterator<Item = (&'static Instrument, i64)> {
        let quantities = self.books.iter().flat_map(|books| &books.quantities);
        self.instruments
            .iter()
            .copied()
            .zip(quantities.copied())
            .filter(|&(_, held)| held > 0)
    }

    /// Returns the value of cash and positions at the prices of `at_ms`.
    pub(super) fn total(&self, prices: &PriceSource, at_ms: u64) -> i64 {
        let held = self
            .positions()
            .map(|(instrument, held)| prices.price(instrument, at_ms) * held);
        self.cash() + held.sum::<i64>()
    }

    /// Returns the account's value at the start of the day.
    pub(super) fn opening_total(&self, prices: &PriceSource, opened_ms: u64) -> i64 {
        let books = self.opening_books(prices, opened_ms);
        books.total_value(prices, &self.instruments, opened_ms)
    }

    fn opening_books(&self, prices: &PriceSource, opened_ms: u64) -> Books {
        let worth = OPENING_POSITION_VALUE * super::price::PRICE_SCALE;
        let held = |i: &&Instrument| (worth / prices.price(i, opened_ms)).max(1);
        Books {
            opened_ms,
            until_ms: opened_ms,
            cash: OPENING_CASH * super::price::PRICE_SCALE,
            quantities: self.instruments.iter().map(held).collect(),
        }
    }
}

impl Books {
    fn place_order(
        &mut self,
        prices: &PriceSource,
        instruments: &[&'static Instrument],
        number: u64,
        at_ms: u64,
        random: u64,
    ) -> Trade {
        let chosen = (mix(random ^ 1) % instruments.len() as u64) as usize;
        let instrument = instruments[chosen];
        let price = prices.price(instrument, at_ms);
        let side = self.choose_side(prices, instruments, at_ms, random);
        let quantity = quantity(price, mix(random ^ 3));

        let outcome = match self.rejection_reason(side, chosen, price * quantity, quantity, random)
        {
            Some(reason) => Outcome::Failed { reason },
            None => self.fill(side, chosen, quantity, price),
        };
        Trade {
            number,
            at_ms,
            instrument,
            side,
            quantity,
            outcome,
        }
    }

    /// Buys with a probability equal to the share of cash, so that positions drift back to half of
    /// the account.
    fn choose_side(
        &self,
        prices: &PriceSource,
        instruments: &[&Instrument],
        at_ms: u64,
        random: u64,
    ) -> Side {
        let cash_share = self.cash as f64 / self.total_value(prices, instruments, at_ms) as f64;
        if unit_interval(mix(random ^ 2)) < cash_share {
            Side::Buy
        } else {
            Side::Sell
        }
    }

    fn total_value(&self, prices: &PriceSource, instruments: &[&Instrument], at_ms: u64) -> i64 {
        let held = instruments.iter().zip(&self.quantities);
        self.cash
            + held
                .map(|(i, held)| prices.price(i, at_ms) * held)
                .sum::<i64>()
    }

    fn rejection_reason(
        &self,
        side: Side,
        chosen: usize,
        cost: i64,
        quantity: i64,
        random: u64,
    ) -> Option<&'static str> {
        match side {
            Side::Buy if cost > self.cash => Some("Not enough cash"),
            Side::Sell if quantity > self.quantities[chosen] => Some("Not enough held to sell"),
            _ if mix(random ^ 4).is_multiple_of(REJECT_ONE_IN) => {
                Some(REJECTION_REASONS[(mix(random ^ 5) % REJECTION_REASONS.len() as u64) as usize])
            }
            _ => None,
        }
    }

    fn fill(&mut self, side: Side, chosen: usize, quantity: i64, price: i64) -> Outcome {
        let signed = match side {
            Side::Buy => quantity,
            Side::Sell => -quantity,
        };
        self.quantities[chosen] += signed;
        self.cash -= price * signed;
        Outcome::Executed { price }
    }
}

fn order_time(user_seed: u64, number: u64) -> u64 {
    number * ORDER_PERIOD_MS + mix(user_seed ^ mix(!number)) % ORDER_SPREAD_MS
}

/// Returns a number of shares worth 500 to 4,000 currency units, and at least one.
fn quantity(price: i64, random: u64) -> i64 {
    let worth = (500 + (random % 3_500) as i64) * super::price::PRICE_SCALE;
    (worth / price).max(1)
}

const _: () = assert!(ORDER_SPREAD_MS < ORDER_PERIOD_MS && ORDER_PERIOD_MS < DAY_MS);
