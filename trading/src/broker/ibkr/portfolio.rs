//! PURE: parsing of IBKR's balances and positions.

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;

use super::fields::{ContractFields, error_message, first_text, one_or_many, parse_fields, text};
use crate::broker::{
    AccountSnapshot, Position, RowKind, UnreadableRow,
    response::{ParseError, decimal, lenient, price, required},
    unreadable::UnreadableRows,
};

/// A position from the uncached or the paginated (`paged_`) endpoint.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PositionRow {
    #[serde(deserialize_with = "text")]
    description: Option<String>,
    #[serde(rename = "contractDesc", deserialize_with = "text")]
    paged_description: Option<String>,
    #[serde(deserialize_with = "decimal")]
    position: Option<Decimal>,
    #[serde(rename = "marketPrice", deserialize_with = "decimal")]
    price: Option<Decimal>,
    #[serde(rename = "mktPrice", deserialize_with = "decimal")]
    paged_price: Option<Decimal>,
    #[serde(rename = "marketValue", deserialize_with = "decimal")]
    value: Option<Decimal>,
    #[serde(rename = "mktValue", deserialize_with = "decimal")]
    paged_value: Option<Decimal>,
    #[serde(rename = "unrealizedPnl", deserialize_with = "decimal")]
    unrealized_pnl: Option<Decimal>,
    #[serde(rename = "avgPrice", deserialize_with = "decimal")]
    average_price: Option<Decimal>,
    #[serde(flatten)]
    contract: ContractFields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Ledger {
    /// Totals in the base currency.
    #[serde(rename = "BASE", deserialize_with = "lenient")]
    base: LedgerRow,
    #[serde(rename = "USD", deserialize_with = "lenient")]
    usd: LedgerRow,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LedgerRow {
    #[serde(rename = "cashbalance", deserialize_with = "decimal")]
    cash: Option<Decimal>,
    #[serde(rename = "netliquidationvalue", deserialize_with = "decimal")]
    total_value: Option<Decimal>,
    #[serde(rename = "exchangerate", deserialize_with = "price")]
    exchange_rate: Option<Decimal>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SegmentPnl {
    #[serde(rename = "dpl", deserialize_with = "decimal")]
    daily: Option<Decimal>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PortfolioAccount {
    #[serde(rename = "accountId", deserialize_with = "text")]
    number: Option<String>,
    #[serde(deserialize_with = "text")]
    currency: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PortfolioSummary {
    #[serde(rename = "buyingpower", deserialize_with = "lenient")]
    buying_power: SummaryValue,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SummaryValue {
    #[serde(deserialize_with = "decimal")]
    amount: Option<Decimal>,
    /// Whether `amount` is only a placeholder.
    #[serde(rename = "isNull", deserialize_with = "lenient")]
    is_null: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AccountSummary {
    #[serde(deserialize_with = "text")]
    status: Option<String>,
}

impl PositionRow {
    fn symbol(&self) -> Option<String> {
        let name = first_text(&[&self.description, &self.paged_description])?;
        Some(match self.contract.is_stock() {
            true => name.replace(' ', "."),
            false => name.to_owned(),
        })
    }

    fn to_position(&self) -> Result<Position, ParseError> {
        Ok(Position {
            symbol: required(self.symbol(), "description")?,
            quantity: required(self.position, "position")?,
            price: self.price.or(self.paged_price),
            market_value: self.value.or(self.paged_value),
            average_price: self.average_price,
            unrealized_pnl: self.unrealized_pnl,
            instrument: self.contract.to_instrument(),
        })
    }
}

/// Parses all positions of an account, and reports the unreadable ones by their symbols.
pub(super) fn parse_positions(rows: &[Value], reports: &UnreadableRows) -> Vec<Position> {
    let (mut positions, mut unreadable) = (vec![], vec![]);
    for row in rows.iter().map(parse_fields::<PositionRow>) {
        match row.to_position() {
            Ok(position) => positions.push(position),
            // A closed position holds nothing, whatever its symbol.
            Err(_) if row.position == Some(Decimal::ZERO) => {}
            Err(error) => {
                unreadable.push(UnreadableRow::new(RowKind::Position, row.symbol(), &error))
            }
        }
    }
    reports.record(RowKind::Position, unreadable);
    positions
}

/// Sums today's profit or loss over the account's segments. Returns `None` if none is reported.
pub(super) fn parse_daily_pnl(number: &str, profits: &Value) -> Option<Decimal> {
    let parts = profits.as_object()?.iter();
    let matching = parts.filter(|(part, _)| part.split('.').next() == Some(number));
    matching
        .filter_map(|(_, profit)| parse_fields::<SegmentPnl>(profit).daily)
        .reduce(|sum, profit| sum + profit)
}

/// Parses the account's balances. A missing balance is an error rather than 0.
pub(super) fn parse_ledger_balances(ledger: &Value) -> Result<AccountSnapshot, ParseError> {
    let Ledger { base, usd } = parse_fields(ledger);
    Ok(AccountSnapshot {
        currency: infer_base_currency(ledger),
        usd_exchange_rate: usd.exchange_rate,
        cash: Some(required(base.cash, "cashbalance")?),
        total_value: Some(required(base.total_value, "netliquidationvalue")?),
        ..AccountSnapshot::default()
    })
}

/// Infers the base currency from the ledger: it is the only one with an exchange rate of 1.
fn infer_base_currency(ledger: &Value) -> Option<String> {
    let all = ledger.as_object()?.iter();
    let own = all.filter(|(name, sums)| {
        *name != "BASE" && parse_fields::<LedgerRow>(sums).exchange_rate == Some(Decimal::ONE)
    });
    let own: Vec<&String> = own.map(|(name, _)| name).collect();
    match own[..] {
        [own] => Some(own.clone()),
        _ => None,
    }
}

/// Finds an account's base currency in the list of portfolio accounts.
pub(super) fn parse_account_currency(accounts: &Value, number: &str) -> Option<String> {
    let mut accounts = one_or_many(accounts)
        .iter()
        .map(parse_fields::<PortfolioAccount>);
    accounts
        .find(|account| account.number.as_deref() == Some(number))?
        .currency
}

pub(super) fn parse_buying_power(summary: &Value) -> Option<Decimal> {
    let PortfolioSummary { buying_power } = parse_fields(summary);
    buying_power.amount.filter(|_| !buying_power.is_null)
}

/// Parses the status message that the summary has while an account cannot trade (Web API, OpenAPI
/// 2.28).
pub(super) fn parse_trading_restriction(summary: &Value) -> Result<Option<String>, ParseError> {
    if !summary.is_object() || error_message(summary).is_some() {
        return Err(ParseError::Field("the account summary"));
    }
    let AccountSummary { status } = parse_fields(summary);
    Ok(status.filter(|status| !status.trim().is_empty()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_position(row: &Value) -> Result<Position, ParseError> {
        parse_fields::<PositionRow>(row).to_position()
    }

    #[test]
    fn daily_pnl_sums_segments_of_one_account() {
        let profits = json!({
            "U1.Core": {"dpl": -1.5, "upl": 300.0},
            "U1.Other": {"dpl": 4.0},
            "U12.Core": {"dpl": 100.0},
        });
        assert_eq!(parse_daily_pnl("U1", &profits), Some(Decimal::new(25, 1)));
        assert_eq!(parse_daily_pnl("U2", &profits), None);
    }

    #[test]
    fn missing_numbers_are_not_read_as_zero() {
        let ledger = json!({"BASE": {"cashbalance": 1.0, "netliquidationvalue": 2.5}});
        assert_eq!(
            parse_ledger_balances(&ledger).unwrap().total_value.unwrap(),
            Decimal::new(25, 1)
        );
        assert!(parse_ledger_balances(&json!({})).is_err());
        // Recorded on a paper account, from the paginated and the uncached endpoint.
        for recorded in [
            json!({"contractDesc": "BRK B", "position": 3.0, "mktPrice": 584.68, "mktValue": 1754.04,
                   "unrealizedPnl": 1.1, "currency": "USD"}),
            json!({"description": "BRK B", "position": 3.0, "marketPrice": 584.68, "marketValue": 1754.04,
                   "unrealizedPnl": 1.1, "currency": "USD"}),
        ] {
            let row = parse_position(&recorded).unwrap();
            assert_eq!((row.quantity, &*row.symbol), (3.into(), "BRK.B"));
            assert_eq!(row.market_value.unwrap(), Decimal::new(175_404, 2));
            assert!(row.price.is_some());
        }
        // Price fields are sometimes missing.
        let unpriced = json!({"contractDesc": "QQQ", "position": 3.0});
        assert!(parse_position(&unpriced).unwrap().price.is_none());
        assert!(parse_position(&json!({"contractDesc": "QQQ"})).is_err());
    }

    #[test]
    fn base_currency_has_exchange_rate_of_one() {
        let ledger = |own: f64| json!({"BASE": {"exchangerate": 1}, "ILS": {"exchangerate": own}, "USD": {"exchangerate": 3.7}});
        assert_eq!(infer_base_currency(&ledger(1.0)).as_deref(), Some("ILS"));
        assert_eq!(infer_base_currency(&ledger(0.9)), None);
    }
}
