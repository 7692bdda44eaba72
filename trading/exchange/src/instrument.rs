//! PURE: derives the kind of instrument from a symbol.

use rust_decimal::Decimal;
use tidings_trading_common::instrument::{SHARES_PER_US_OPTION_CONTRACT, parse_option_right};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InstrumentKind {
    /// A US stock, such as `AAPL`.
    UsStock,
    /// A foreign listing, such as `T:TSE`. Priced in Canadian dollars, at par with the US dollar.
    ForeignStock,
    /// An option with an OCC symbol, such as `AAPL300118C00250000`.
    Option,
    /// A crypto pair, such as `BTC/USD`.
    Crypto,
}

impl InstrumentKind {
    pub(super) fn from_symbol(symbol: &str) -> Self {
        match () {
            () if symbol.contains(':') => Self::ForeignStock,
            () if symbol.contains('/') => Self::Crypto,
            () if parse_option_right(symbol).is_some() => Self::Option,
            () => Self::UsStock,
        }
    }

    pub(super) fn currency(self) -> &'static str {
        match self {
            Self::ForeignStock => "CAD",
            _ => "USD",
        }
    }
}

/// Returns the contract multiplier: the number of units per contract.
pub(super) fn contract_multiplier(symbol: &str) -> Decimal {
    match InstrumentKind::from_symbol(symbol) {
        InstrumentKind::Option => SHARES_PER_US_OPTION_CONTRACT.into(),
        _ => Decimal::ONE,
    }
}

/// Returns the base ticker, which a foreign listing or an option may share with a US stock.
pub(super) fn base_ticker(symbol: &str) -> &str {
    match InstrumentKind::from_symbol(symbol) {
        InstrumentKind::UsStock => symbol,
        _ => (symbol.split(|c: char| !c.is_ascii_alphabetic()).next()).unwrap_or(symbol),
    }
}
