//! PURE: instrument identity. A symbol alone is ambiguous: at Interactive Brokers an option has its
//! underlying's ticker, and `T` is AT&T in New York but TELUS in Toronto.
//!
//! The trader places orders only for US stocks. Other instruments are displayed but never traded.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

/// Currency of all orders that the trader sends.
pub const USD: &str = "USD";
/// Shares per US equity option contract.
pub const SHARES_PER_US_OPTION_CONTRACT: u32 = 100;

/// Kind of asset.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AssetClass {
    /// Shares and exchange-traded funds.
    #[default]
    Stock,
    /// Options on a stock.
    Option,
    /// Cryptocurrencies.
    Crypto,
    /// Anything else, such as bonds and futures.
    Other,
}

impl AssetClass {
    /// Returns the name used in APIs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stock => "stock",
            Self::Option => "option",
            Self::Crypto => "crypto",
            Self::Other => "other",
        }
    }
}

/// An instrument's identity, apart from its symbol. The default is a US stock.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Instrument {
    /// The broker's instrument id.
    pub id: Option<String>,
    /// Kind of asset.
    #[serde(rename = "class")]
    pub asset_class: AssetClass,
    /// Currency in which the instrument is priced.
    pub currency: Option<String>,
    /// Units of the underlying per contract.
    #[serde(rename = "multiplier")]
    pub contract_multiplier: Option<Decimal>,
    /// Whether this is not the listing that an order for its symbol would trade, such as a foreign
    /// stock with a US stock's symbol.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_other_listing")]
    pub is_different_listing: bool,
}

impl Instrument {
    /// Returns whether the trader can trade this instrument by its symbol, that is, it is the US
    /// stock.
    pub fn is_tradable(&self) -> bool {
        let is_in_dollars = self.currency.as_deref().is_none_or(|it| it == USD);
        self.asset_class == AssetClass::Stock && is_in_dollars && !self.is_different_listing
    }

    /// Returns the reported currency, or USD for a US stock.
    pub fn currency_if_known(&self) -> Option<&str> {
        let implied = self.is_tradable().then_some(USD);
        self.currency.as_deref().or(implied)
    }

    /// Fills in missing fields from another description of the same instrument.
    pub fn fill_missing_fields_from(&mut self, other: &Self) {
        self.id = self.id.take().or_else(|| other.id.clone());
        self.currency = self.currency.take().or_else(|| other.currency.clone());
        self.contract_multiplier = self.contract_multiplier.or(other.contract_multiplier);
        if self.asset_class == AssetClass::Stock {
            self.asset_class = other.asset_class;
        }
    }

    /// Sets `is_different_listing` if this instrument's id differs from `traded_id`, the id of the
    /// instrument that orders for its symbol trade.
    pub fn mark_if_different_listing(&mut self, traded_id: Option<&str>) {
        let ids = self.id.as_deref().zip(traded_id);
        self.is_different_listing |= ids.is_some_and(|(own, traded)| own != traded);
    }

    /// Returns whether an order's instrument may be the same as a position's. Errs towards `true`.
    pub fn may_be_same_instrument(&self, symbol: &str, other: &Self, other_symbol: &str) -> bool {
        // Crypto orders are for a pair and positions are in a coin, so their ids may differ.
        let ids = self.id.as_ref().zip(other.id.as_ref());
        if let Some((own, others)) = ids.filter(|_| self.asset_class != AssetClass::Crypto) {
            return own == others;
        }
        match (self.is_tradable(), other.is_tradable()) {
            (true, true) => symbol == other_symbol,
            (false, false) => {
                self.asset_class == other.asset_class || self.asset_class == AssetClass::Other
            }
            _ => false,
        }
    }
}

/// Right that an option gives its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionRight {
    /// The right to buy.
    Call,
    /// The right to sell.
    Put,
}

/// Returns whether `stock` is the underlying of `option`, by symbol. The OCC root for `BRK.B` is
/// `BRKB`, Interactive Brokers writes `BRK B`, and an adjusted option's root ends in a digit.
pub fn is_option_on_stock(option: &str, stock: &str) -> bool {
    let mut words = option.split(|c: char| !c.is_ascii_alphabetic());
    let root = words.next().unwrap_or_default();
    root == stock.replace('.', "") || stock.split('.').next() == Some(root)
}

/// Parses call or put from an OCC symbol (`AAPL 300118C00250000`) or a description
/// (`AAPL JAN2030 250 C`).
pub fn parse_option_right(option: &str) -> Option<OptionRight> {
    let are_digits = |bytes: &[u8]| bytes.iter().all(u8::is_ascii_digit);
    let mut windows = option.as_bytes().windows(15);
    let occ = windows.find(|it| are_digits(&it[..6]) && are_digits(&it[7..]));
    let last_word = option.split(' ').skip(1).last().map(str::as_bytes);
    match occ.map(|it| &it[6..7]).or(last_word)? {
        b"C" => Some(OptionRight::Call),
        b"P" => Some(OptionRight::Put),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_instrument(id: Option<&str>, asset_class: AssetClass, currency: &str) -> Instrument {
        Instrument {
            id: id.map(str::to_owned),
            asset_class,
            currency: Some(currency.into()),
            ..Instrument::default()
        }
    }

    #[test]
    fn only_the_us_listing_of_a_stock_is_tradable() {
        assert!(!build_instrument(None, AssetClass::Stock, "CAD").is_tradable());
        assert!(!build_instrument(None, AssetClass::Option, USD).is_tradable());
        let mut in_london = build_instrument(Some("1"), AssetClass::Stock, USD);
        in_london.mark_if_different_listing(Some("1"));
        in_london.mark_if_different_listing(None);
        assert!(in_london.is_tradable());
        in_london.mark_if_different_listing(Some("2"));
        assert!(!in_london.is_tradable());
    }

    #[test]
    fn instruments_are_matched_by_id_before_symbol() {
        let telus = build_instrument(Some("1"), AssetClass::Stock, "CAD");
        let att = build_instrument(Some("2"), AssetClass::Stock, USD);
        assert!(
            !att.may_be_same_instrument("T", &telus, "T")
                && telus.may_be_same_instrument("T", &telus, "T")
        );
        let own = Instrument::default();
        assert!(
            own.may_be_same_instrument("T", &att, "T")
                && !own.may_be_same_instrument("T", &telus, "T")
        );
        let coin = |id| build_instrument(Some(id), AssetClass::Crypto, USD);
        assert!(coin("pair").may_be_same_instrument("BTC/USD", &coin("coin"), "BTCUSD"));
    }

    #[test]
    fn parses_option_symbols_of_each_broker() {
        use OptionRight::{Call, Put};
        for (option, stock, right) in [
            ("AAPL300118C00250000", "AAPL", Some(Call)),
            ("AAPL1 300118P00250000", "AAPL", Some(Put)),
            ("BRKB  300118C00500000", "BRK.B", Some(Call)),
            ("BRK B JAN2030 500 P", "BRK.B", Some(Put)),
            ("C JAN2030 60 P [C     300118P00060000 100]", "C", Some(Put)),
            ("C", "C", None),
            ("É", "", None),
        ] {
            assert!(is_option_on_stock(option, stock), "{option}");
            assert_eq!(parse_option_right(option), right, "{option}");
        }
        assert!(!is_option_on_stock("AAPL300118C00250000", "AA"));
    }
}
