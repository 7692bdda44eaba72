//! PURE: market prices as a random walk, deterministic for a given seed.

use std::collections::BTreeMap;

use fastrand::Rng;
use rust_decimal::{Decimal, prelude::ToPrimitive};

use super::{
    fees::FeeChargeTimes, hours::MarketHours, instrument::contract_multiplier, order::Quote,
};

/// Half of the bid-ask spread.
const HALF_BID_ASK_SPREAD: Decimal = Decimal::from_parts(1, 0, 0, false, 2);

#[derive(Debug, Default)]
pub(super) struct Market {
    seed: u64,
    pub(super) hours: MarketHours,
    pub(super) fee_schedule: FeeChargeTimes,
    prices: BTreeMap<String, SymbolPrice>,
}

#[derive(Debug)]
struct SymbolPrice {
    /// Mid price.
    mid_price_cents: u64,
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
    pub(super) fn current_quote(&mut self, symbol: &str) -> Quote {
        let middle = Decimal::new(self.get_or_init_price(symbol).mid_price_cents as i64, 2);
        Quote {
            bid: middle - HALF_BID_ASK_SPREAD,
            ask: middle + HALF_BID_ASK_SPREAD,
        }
    }

    /// Returns the current market value of a position.
    pub(super) fn position_value(&mut self, symbol: &str, quantity: Decimal) -> Decimal {
        quantity * self.current_quote(symbol).mid_price() * contract_multiplier(symbol)
    }

    /// Pins a price, or lets it move again if `cents` is `None`.
    pub(super) fn pin_price(&mut self, symbol: &str, cents: Option<u64>) {
        let price = self.get_or_init_price(symbol);
        price.mid_price_cents = cents.unwrap_or(price.mid_price_cents).max(2);
        price.is_pinned = cents.is_some();
    }

    /// Divides a price by the ratio of a stock split.
    pub(super) fn apply_stock_split(&mut self, symbol: &str, into: Decimal) {
        let price = self.get_or_init_price(symbol);
        let cents = (Decimal::from(price.mid_price_cents) / into)
            .round()
            .to_u64();
        price.mid_price_cents = cents.unwrap_or(price.mid_price_cents).max(2);
    }

    /// Advances all unpinned prices by one tick.
    pub(super) fn advance_prices(&mut self) {
        for price in self.prices.values_mut().filter(|price| !price.is_pinned) {
            // Move by at most 0.1 %, up or down with equal probability.
            let max_change = (price.mid_price_cents / 1000).max(1);
            let change = price.rng.u64(0..=2 * max_change);
            price.mid_price_cents = (price.mid_price_cents + change)
                .saturating_sub(max_change)
                .max(2);
        }
    }

    fn get_or_init_price(&mut self, symbol: &str) -> &mut SymbolPrice {
        let seed = self.seed;
        self.prices.entry(symbol.to_owned()).or_insert_with(|| {
            let mix = |sum: u64, byte: u8| (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            let mut rng = Rng::with_seed(symbol.bytes().fold(seed, mix));
            SymbolPrice {
                mid_price_cents: rng.u64(2_000..50_000),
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
            let mut quotes = vec![market.current_quote("AAPL")];
            for _ in 0..100 {
                market.advance_prices();
                quotes.push(market.current_quote("AAPL"));
            }
            quotes
        };
        assert_eq!(price_path(1), price_path(1));
        assert_ne!(price_path(1), price_path(2));
        assert!(price_path(1).iter().all(|quote| quote.bid < quote.ask));

        let mut market = Market::new(1);
        market.pin_price("AAPL", Some(15_000));
        market.advance_prices();
        assert_eq!(
            market.current_quote("AAPL").mid_price(),
            Decimal::new(150, 0)
        );
        market.pin_price("AAPL", None);
        (0..50).for_each(|_| market.advance_prices());
        assert_ne!(
            market.current_quote("AAPL").mid_price(),
            Decimal::new(150, 0)
        );
    }
}
