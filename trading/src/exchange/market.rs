//! PURE: market prices as a random walk, deterministic for a given seed.

use std::collections::BTreeMap;

use fastrand::Rng;
use rust_decimal::{Decimal, prelude::ToPrimitive};

use super::{fees::FeeSchedule, hours::MarketHours, instrument::multiplier, order::Quote};

/// Half of the bid-ask spread.
const HALF_SPREAD: Decimal = Decimal::from_parts(1, 0, 0, false, 2);

#[derive(Debug, Default)]
pub(super) struct Market {
    seed: u64,
    pub(super) hours: MarketHours,
    pub(super) fee_schedule: FeeSchedule,
    prices: BTreeMap<String, SymbolPrice>,
}

#[derive(Debug)]
struct SymbolPrice {
    /// Mid price.
    cents: u64,
    /// Whether the price was set through the control API, which stops it from moving.
    is_pinned: bool,
    rng: Rng,
}

impl Market {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Returns the current bid and ask of a symbol.
    pub(super) fn quote(&mut self, symbol: &str) -> Quote {
        let middle = Decimal::new(self.price(symbol).cents as i64, 2);
        Quote {
            bid: middle - HALF_SPREAD,
            ask: middle + HALF_SPREAD,
        }
    }

    /// Returns the current market value of a position.
    pub(super) fn value(&mut self, symbol: &str, quantity: Decimal) -> Decimal {
        quantity * self.quote(symbol).mid() * multiplier(symbol)
    }

    /// Pins a price, or lets it move again if `cents` is `None`.
    pub(super) fn pin_price(&mut self, symbol: &str, cents: Option<u64>) {
        let price = self.price(symbol);
        price.cents = cents.unwrap_or(price.cents).max(2);
        price.is_pinned = cents.is_some();
    }

    /// Divides a price by the ratio of a stock split.
    pub(super) fn split(&mut self, symbol: &str, into: Decimal) {
        let price = self.price(symbol);
        let cents = (Decimal::from(price.cents) / into).round().to_u64();
        price.cents = cents.unwrap_or(price.cents).max(2);
    }

    /// Advances all unpinned prices by one tick.
    pub(super) fn step(&mut self) {
        for price in self.prices.values_mut().filter(|price| !price.is_pinned) {
            // Move by at most 0.1 %, up or down with equal probability.
            let max_change = (price.cents / 1000).max(1);
            let change = price.rng.u64(0..=2 * max_change);
            price.cents = (price.cents + change).saturating_sub(max_change).max(2);
        }
    }

    fn price(&mut self, symbol: &str) -> &mut SymbolPrice {
        let seed = self.seed;
        self.prices.entry(symbol.to_owned()).or_insert_with(|| {
            let mix = |sum: u64, byte: u8| (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            let mut rng = Rng::with_seed(symbol.bytes().fold(seed, mix));
            SymbolPrice {
                cents: rng.u64(2_000..50_000),
                is_pinned: false,
                rng,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prices_are_deterministic_per_seed_unless_pinned() {
        let price_path = |seed: u64| {
            let mut market = Market::new(seed);
            let mut quotes = vec![market.quote("AAPL")];
            for _ in 0..100 {
                market.step();
                quotes.push(market.quote("AAPL"));
            }
            quotes
        };
        assert_eq!(price_path(1), price_path(1));
        assert_ne!(price_path(1), price_path(2));
        assert!(price_path(1).iter().all(|quote| quote.bid < quote.ask));

        let mut market = Market::new(1);
        market.pin_price("AAPL", Some(15_000));
        market.step();
        assert_eq!(market.quote("AAPL").mid(), Decimal::new(150, 0));
        market.pin_price("AAPL", None);
        (0..50).for_each(|_| market.step());
        assert_ne!(market.quote("AAPL").mid(), Decimal::new(150, 0));
    }
}
