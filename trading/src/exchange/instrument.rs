//! PURE: the kind of instrument that a symbol stands for at the exchange.

use rust_decimal::Decimal;

use crate::instrument::{US_OPTION_MULTIPLIER, option_right};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InstrumentKind {
    /// `AAPL`
    UsStock,
    /// `T:TSE`. It is priced in Canadian dollars, at par.
    ForeignStock,
    /// `AAPL300118C00250000`
    Option,
    /// `BTC/USD`
    Crypto,
}

impl InstrumentKind {
    pub(super) fn of(symbol: &str) -> Self {
        match () {
            () if symbol.contains(':') => Self::ForeignStock,
            () if symbol.contains('/') => Self::Crypto,
            () if option_right(symbol).is_some() => Self::Option,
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

/// The units that the price of one contract is for.
pub(super) fn multiplier(symbol: &str) -> Decimal {
    match InstrumentKind::of(symbol) {
        InstrumentKind::Option => US_OPTION_MULTIPLIER.into(),
        _ => Decimal::ONE,
    }
}

/// The ticker, which a foreign listing and an option share with a US stock.
pub(super) fn ticker(symbol: &str) -> &str {
    match InstrumentKind::of(symbol) {
        InstrumentKind::UsStock => symbol,
        _ => (symbol.split(|c: char| !c.is_ascii_alphabetic()).next()).unwrap_or(symbol),
    }
}
