//! A simulated user's account: opening positions and the day's orders.

use super::price::{
    INSTRUMENTS, Instrument, PriceSource, hash_to_unit_interval, is_stock, mix_bits, seeded_hash,
};
use super::{DAY_MS, day_start_ms};

/// Length of the period in which each simulated user places one order.
const ORDER_INTERVAL_MS: u64 = 7_000;

/// Maximum random delay of an order from the start of its period. Shorter than the period, which
/// keeps consecutive orders apart.
const ORDER_JITTER_MS: u64 = 5_000;

const INSTRUMENTS_PER_USER: usize = 6;

/// Cash of each account at the start of the day, in whole currency units.
const OPENING_CASH: i64 = 60_000;
const OPENING_POSITION_VALUE: i64 = 15_000;

/// One in this many orders is rejected, for one of the [`REJECTION_REASONS`].
const REJECT_ONE_IN_N_ORDERS: u64 = 7;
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
pub(super) enum TradeOutcome {
    Executed { price: i64 },
    Failed { reason: &'static str },
}

/// An order and its result.
#[derive(Debug)]
pub(super) struct Trade {
    /// Order number, unique per user and stable across restarts.
    pub(super) order_number: u64,
    pub(super) placed_at_ms: u64,
    pub(super) instrument: &'static Instrument,
    pub(super) side: Side,
    pub(super) quantity: i64,
    pub(super) outcome: TradeOutcome,
}

/// One user's simulated account.
#[derive(Debug)]
pub(super) struct Account {
    /// Seed that makes this user's orders differ from those of others.
    user_seed: u64,
    /// Instruments that the user trades, chosen once.
    instruments: Vec<&'static Instrument>,
    /// Today's cash and positions. `None` until orders are first placed.
    daily_ledger: Option<DailyLedger>,
}

#[derive(Debug)]
struct DailyLedger {
    day_start_ms: u64,
    /// Time up to which orders have been applied.
    orders_applied_until_ms: u64,
    cash: i64,
    /// Position sizes, indexed like the account's instruments.
    position_quantities: Vec<i64>,
}

impl Account {
    pub(super) fn new(seed: u64, user: &str) -> Self {
        let user_seed = seeded_hash(seed, user);
        let mut instruments: Vec<_> = INSTRUMENTS.iter().filter(|i| is_stock(i.symbol)).collect();
        instruments.sort_by_key(|instrument| seeded_hash(user_seed, instrument.symbol));
        instruments.truncate(INSTRUMENTS_PER_USER);
        instruments.sort_by_key(|instrument| instrument.symbol);
        Self {
            user_seed,
            instruments,
            daily_ledger: None,
        }
    }

    /// Places every order that is due, and returns them in order.
    pub(super) fn place_due_orders(&mut self, prices: &PriceSource, now_ms: u64) -> Vec<Trade> {
        let opened_ms = day_start_ms(now_ms);
        let books = match self.daily_ledger.take() {
            Some(books) if books.day_start_ms == opened_ms => books,
            _ => self.build_start_of_day_ledger(prices, opened_ms),
        };
        let after = books.orders_applied_until_ms;
        let books = self.daily_ledger.insert(DailyLedger {
            orders_applied_until_ms: now_ms,
            ..books
        });

        let due = (after / ORDER_INTERVAL_MS)..=(now_ms / ORDER_INTERVAL_MS);
        due.map(|number| (number, order_time_ms(self.user_seed, number)))
            .filter(|&(_, at_ms)| at_ms > after && at_ms <= now_ms)
            .map(|(number, at_ms)| {
                let random = mix_bits(self.user_seed ^ mix_bits(number));
                books.place_order(prices, &self.instruments, number, at_ms, random)
            })
            .collect()
    }

    /// Discards today's cash and positions. They are rebuilt the next time due orders are placed.
    pub(super) fn reset(&mut self) {
        self.daily_ledger = None;
    }

    /// Returns a per-user offset within `period`.
    pub(super) fn per_user_time_offset(&self, period: u64) -> u64 {
        self.user_seed % period
    }

    pub(super) fn cash(&self) -> i64 {
        self.daily_ledger.as_ref().map_or(0, |books| books.cash)
    }

    /// Returns the non-empty positions.
    pub(super) fn positions(&self) -> impl Iterator<Item = (&'static Instrument, i64)> {
        let quantities = self
            .daily_ledger
            .iter()
            .flat_map(|books| &books.position_quantities);
        self.instruments
            .iter()
            .copied()
            .zip(quantities.copied())
            .filter(|&(_, held)| held > 0)
    }

    /// Returns the value of cash and positions at the prices of `at_ms`.
    pub(super) fn total_value(&self, prices: &PriceSource, at_ms: u64) -> i64 {
        let held = self
            .positions()
            .map(|(instrument, held)| prices.price_at(instrument, at_ms) * held);
        self.cash() + held.sum::<i64>()
    }

    /// Returns the account's value at the start of the day.
    pub(super) fn value_at_day_start(&self, prices: &PriceSource, opened_ms: u64) -> i64 {
        let books = self.build_start_of_day_ledger(prices, opened_ms);
        books.total_value(prices, &self.instruments, opened_ms)
    }

    fn build_start_of_day_ledger(&self, prices: &PriceSource, day_start_ms: u64) -> DailyLedger {
        let worth = OPENING_POSITION_VALUE * super::price::PRICE_SCALE;
        let held = |i: &&Instrument| (worth / prices.price_at(i, day_start_ms)).max(1);
        DailyLedger {
            day_start_ms,
            orders_applied_until_ms: day_start_ms,
            cash: OPENING_CASH * super::price::PRICE_SCALE,
            position_quantities: self.instruments.iter().map(held).collect(),
        }
    }
}

impl DailyLedger {
    fn place_order(
        &mut self,
        prices: &PriceSource,
        instruments: &[&'static Instrument],
        order_number: u64,
        placed_at_ms: u64,
        random: u64,
    ) -> Trade {
        let chosen = (mix_bits(random ^ 1) % instruments.len() as u64) as usize;
        let instrument = instruments[chosen];
        let price = prices.price_at(instrument, placed_at_ms);
        let side = self.choose_side(prices, instruments, placed_at_ms, random);
        let quantity = random_quantity(price, mix_bits(random ^ 3));

        let outcome = match self.rejection_reason(side, chosen, price * quantity, quantity, random)
        {
            Some(reason) => TradeOutcome::Failed { reason },
            None => self.fill_order(side, chosen, quantity, price),
        };
        Trade {
            order_number,
            placed_at_ms,
            instrument,
            side,
            quantity,
            outcome,
        }
    }

    /// Picks the side of an order: buy with a probability equal to the account's share of cash, so
    /// that positions drift back to half of its value.
    fn choose_side(
        &self,
        prices: &PriceSource,
        instruments: &[&Instrument],
        at_ms: u64,
        random: u64,
    ) -> Side {
        let cash_share = self.cash as f64 / self.total_value(prices, instruments, at_ms) as f64;
        if hash_to_unit_interval(mix_bits(random ^ 2)) < cash_share {
            Side::Buy
        } else {
            Side::Sell
        }
    }

    fn total_value(&self, prices: &PriceSource, instruments: &[&Instrument], at_ms: u64) -> i64 {
        let held = instruments.iter().zip(&self.position_quantities);
        self.cash
            + held
                .map(|(i, held)| prices.price_at(i, at_ms) * held)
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
            Side::Sell if quantity > self.position_quantities[chosen] => {
                Some("Not enough held to sell")
            }
            _ if mix_bits(random ^ 4).is_multiple_of(REJECT_ONE_IN_N_ORDERS) => Some(
                REJECTION_REASONS[(mix_bits(random ^ 5) % REJECTION_REASONS.len() as u64) as usize],
            ),
            _ => None,
        }
    }

    fn fill_order(&mut self, side: Side, chosen: usize, quantity: i64, price: i64) -> TradeOutcome {
        let signed = match side {
            Side::Buy => quantity,
            Side::Sell => -quantity,
        };
        self.position_quantities[chosen] += signed;
        self.cash -= price * signed;
        TradeOutcome::Executed { price }
    }
}

fn order_time_ms(user_seed: u64, number: u64) -> u64 {
    number * ORDER_INTERVAL_MS + mix_bits(user_seed ^ mix_bits(!number)) % ORDER_JITTER_MS
}

/// Returns a number of shares worth 500 to 4,000 currency units, and at least one.
fn random_quantity(price: i64, random: u64) -> i64 {
    let worth = (500 + (random % 3_500) as i64) * super::price::PRICE_SCALE;
    (worth / price).max(1)
}

const _: () = assert!(ORDER_JITTER_MS < ORDER_INTERVAL_MS && ORDER_INTERVAL_MS < DAY_MS);
