//! The demo's instruments and their price model.
//!
//! A price is a base value times the exponential of several layers of seeded noise, of which the
//! slow ones have the largest amplitude. The result resembles a random walk, is never negative and
//! needs no history.

/// Fixed-point scale of amounts: four decimals, as in currency pair quotes.
pub(super) const PRICE_SCALE: i64 = 10_000;

/// A quoted instrument.
#[derive(Debug)]
pub(super) struct Instrument {
    /// Ticker, which must be a valid watchlist symbol.
    pub(super) symbol: &'static str,
    /// Price around which the noise fluctuates.
    base_price: f64,
    /// Relative size of price swings; 1 is a typical stock.
    volatility: f64,
    /// Decimal places of the price.
    price_decimals: u32,
    /// Units traded per day.
    daily_volume: f64,
}

/// Returns whether `symbol` is a stock. Only stocks are traded.
pub(in crate::demo) fn is_stock(symbol: &str) -> bool {
    symbol.chars().all(|c| c.is_ascii_uppercase() || c == '.')
}

/// Noise layers as (period in milliseconds, weight), slowest first.
const NOISE_PERIODS_AND_WEIGHTS: [(u64, f64); 6] = [
    (5 * 24 * 3_600_000, 0.060),
    (8 * 3_600_000, 0.020),
    (3_600_000, 0.008),
    (10 * 60_000, 0.004),
    (90_000, 0.002),
    (15_000, 0.001),
];

/// Weight of the white noise that is added at every step.
const WHITE_NOISE_WEIGHT: f64 = 0.000_4;

/// Deterministic source of prices and volumes.
#[derive(Debug)]
pub(super) struct PriceSource {
    seed: u64,
}

impl PriceSource {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed }
    }

    /// Returns the index of the latest price change. Each instrument changes once or twice a
    /// second.
    pub(super) fn latest_price_change_index(&self, instrument: &Instrument, at_ms: u64) -> u64 {
        at_ms / self.price_change_interval_ms(instrument)
    }

    /// Returns the price at `at_ms`, scaled by [`PRICE_SCALE`] and rounded to the instrument's
    /// decimals.
    pub(super) fn price_at(&self, instrument: &Instrument, at_ms: u64) -> i64 {
        let name = self.instrument_seed(instrument);
        let step = self.latest_price_change_index(instrument, at_ms);
        let at_ms = step * self.price_change_interval_ms(instrument);
        let slow: f64 = NOISE_PERIODS_AND_WEIGHTS
            .iter()
            .map(|&(period, share)| share * smooth_noise(name, period, at_ms))
            .sum();
        let swing = slow
            + WHITE_NOISE_WEIGHT * hash_to_signed_unit_interval(mix_bits(name ^ mix_bits(step)));
        let price = instrument.base_price * (instrument.volatility * swing).exp();

        let scale = f64::from(10_u32.pow(instrument.price_decimals));
        let tick_size = PRICE_SCALE / 10_i64.pow(instrument.price_decimals);
        (((price * scale).round() as i64) * tick_size).max(tick_size)
    }

    /// Returns the volume since midnight UTC, which never decreases within a day.
    pub(super) fn volume_since_midnight(&self, instrument: &Instrument, at_ms: u64) -> u64 {
        let step_interval_ms = self.price_change_interval_ms(instrument);
        let into_day = (at_ms % super::DAY_MS) / step_interval_ms * step_interval_ms;
        let share = into_day as f64 / super::DAY_MS as f64;
        // Busier at both ends of the day. The slope always stays positive.
        let bent = share + 0.08 * (share * std::f64::consts::TAU * 2.0).sin() / 2.0;
        (instrument.daily_volume * bent) as u64
    }

    /// Returns the time between two price changes.
    fn price_change_interval_ms(&self, instrument: &Instrument) -> u64 {
        500 + self.instrument_seed(instrument) % 500
    }

    fn instrument_seed(&self, instrument: &Instrument) -> u64 {
        seeded_hash(self.seed, instrument.symbol)
    }
}

/// Returns smooth value noise in -1..1, with a new random knot every `period`.
fn smooth_noise(name: u64, period: u64, at_ms: u64) -> f64 {
    let knot = at_ms / period;
    let value = |knot: u64| {
        hash_to_signed_unit_interval(mix_bits(name ^ mix_bits(period ^ mix_bits(knot))))
    };
    let share = (at_ms % period) as f64 / period as f64;
    let eased = share * share * (3.0 - 2.0 * share);
    value(knot) * (1.0 - eased) + value(knot + 1) * eased
}

/// Returns a seeded, non-cryptographic hash of `name`.
pub(super) fn seeded_hash(seed: u64, name: &str) -> u64 {
    name.bytes().fold(mix_bits(seed), |state, byte| {
        mix_bits(state ^ u64::from(byte))
    })
}

/// Mixes the bits of `value`, so that every input bit affects every output bit.
pub(super) fn mix_bits(mut value: u64) -> u64 {
    tidings_cluster::hash::splitmix64(&mut value)
}

/// Maps a hash to 0..1.
pub(super) fn hash_to_unit_interval(hash: u64) -> f64 {
    (hash >> 11) as f64 / (1_u64 << 53) as f64
}

fn hash_to_signed_unit_interval(hash: u64) -> f64 {
    hash_to_unit_interval(hash) * 2.0 - 1.0
}

const fn new_instrument(
    symbol: &'static str,
    base_price: f64,
    volatility: f64,
    daily_volume: f64,
) -> Instrument {
    Instrument {
        symbol,
        base_price,
        volatility,
        price_decimals: 2,
        daily_volume,
    }
}

const fn new_currency_pair(symbol: &'static str, base: f64, daily_volume: f64) -> Instrument {
    Instrument {
        price_decimals: 4,
        ..new_instrument(symbol, base, 0.25, daily_volume)
    }
}

/// All quoted instruments. The symbols are real, but the prices are invented.
pub(super) const INSTRUMENTS: [Instrument; 24] = [
    new_instrument("AAPL", 228.0, 1.0, 52e6),
    new_instrument("MSFT", 430.0, 0.9, 21e6),
    new_instrument("NVDA", 138.0, 1.8, 240e6),
    new_instrument("GOOGL", 176.0, 1.1, 26e6),
    new_instrument("AMZN", 202.0, 1.2, 41e6),
    new_instrument("META", 560.0, 1.3, 14e6),
    new_instrument("TSLA", 312.0, 2.2, 95e6),
    new_instrument("NFLX", 790.0, 1.4, 4e6),
    new_instrument("AMD", 142.0, 1.7, 38e6),
    new_instrument("INTC", 24.0, 1.6, 60e6),
    new_instrument("JPM", 236.0, 0.8, 9e6),
    new_instrument("V", 308.0, 0.7, 6e6),
    new_instrument("KO", 63.5, 0.5, 14e6),
    new_instrument("DIS", 101.0, 1.0, 11e6),
    new_instrument("BRK-B", 462.0, 0.6, 4e6),
    new_instrument("ASML.AS", 655.0, 1.3, 1e6),
    new_instrument("^GSPC", 5_900.0, 0.5, 3.9e9),
    new_instrument("^IXIC", 18_900.0, 0.5, 6.8e9),
    new_instrument("^DJI", 43_700.0, 0.5, 0.4e9),
    new_instrument("BTC-USD", 91_000.0, 2.4, 41e3),
    new_instrument("ETH-USD", 3_150.0, 2.6, 620e3),
    new_currency_pair("EURUSD=X", 1.0560, 1.2e9),
    new_currency_pair("GBPUSD=X", 1.2650, 0.6e9),
    new_instrument("GC=F", 2_610.0, 0.6, 190e3),
];
