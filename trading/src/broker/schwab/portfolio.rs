//! PURE: an account's balances and positions, as Schwab returns them.

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::{
    http::SIMULATED_EXCHANGE_HEADER, instrument::SHARES_PER_US_OPTION_CONTRACT,
};

use super::parse::{SchwabInstrument, parse_or_blank};
use crate::{
    broker::{
        AccountSnapshot, Position, RowKind, UnreadableRow,
        response::{ParseError, decimal, id, lenient, parse_body, required},
        unreadable::UnreadableRows,
    },
    client::ClientResponse,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AccountResponse {
    securities_account: Option<Account>,
    #[serde(deserialize_with = "lenient")]
    aggregated_balance: Balances,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Account {
    #[serde(deserialize_with = "id")]
    account_number: Option<String>,
    #[serde(deserialize_with = "lenient")]
    is_closing_only_restricted: bool,
    #[serde(deserialize_with = "lenient")]
    current_balances: Balances,
    #[serde(deserialize_with = "lenient")]
    initial_balances: Balances,
    /// Omitted if the account holds nothing.
    positions: Option<Vec<Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Balances {
    #[serde(deserialize_with = "decimal")]
    liquidation_value: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    cash_balance: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    buying_power: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    cash_available_for_trading: Option<Decimal>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PositionRow {
    #[serde(deserialize_with = "lenient")]
    instrument: SchwabInstrument,
    #[serde(deserialize_with = "decimal")]
    long_quantity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    short_quantity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    market_value: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    current_day_profit_loss: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    average_price: Option<Decimal>,
}

impl PositionRow {
    fn to_position(&self) -> Result<Position, ParseError> {
        let quantity = match (self.long_quantity, self.short_quantity) {
            (Some(long), Some(short)) => long - short,
            // A position is either long or short, so one side is enough unless it is zero.
            (Some(long), None) if !long.is_zero() => long,
            (None, Some(short)) if !short.is_zero() => -short,
            (None, _) => return Err(ParseError::Field("longQuantity")),
            (_, None) => return Err(ParseError::Field("shortQuantity")),
        };
        Ok(Position {
            symbol: self.instrument.our_symbol()?,
            quantity,
            price: self.quoted_price(quantity),
            market_value: self.market_value,
            average_price: self.average_price,
            unrealized_pnl: self.current_day_profit_loss,
            instrument: self.instrument.to_instrument(),
        })
    }

    /// Derives the price from the market value, if the instrument's multiplier is known.
    fn quoted_price(&self, quantity: Decimal) -> Option<Decimal> {
        let is_on_future = self.instrument.symbol.as_ref()?.starts_with(['/', '.']);
        let usual = match self.instrument.asset_type.as_deref() {
            Some("OPTION") if !is_on_future => Some(SHARES_PER_US_OPTION_CONTRACT.into()),
            Some("OPTION" | "FUTURE" | "FIXED_INCOME") => None,
            _ => Some(Decimal::ONE),
        };
        let multiplier = self
            .instrument
            .to_instrument()
            .contract_multiplier
            .or(usual)?;
        Some(
            self.market_value?
                .checked_div(quantity * multiplier)?
                .round_dp(6),
        )
    }
}

pub(super) fn parse_account(
    response: &ClientResponse,
    reports: &UnreadableRows,
) -> Result<AccountSnapshot, ParseError> {
    let found: AccountResponse = parse_body(&response.body)?;
    let account = required(found.securities_account, "securitiesAccount")?;
    let balances = account.current_balances;
    // Summing the positions' profits would miss those closed today.
    let values = balances
        .liquidation_value
        .zip(account.initial_balances.liquidation_value);
    let is_simulated = response.headers.contains_key(SIMULATED_EXCHANGE_HEADER);
    Ok(AccountSnapshot {
        account_number: required(account.account_number, "accountNumber")?,
        // Schwab has no paper accounts.
        is_live: !is_simulated,
        is_simulated,
        cash: balances.cash_balance,
        // Cash accounts report `cashAvailableForTrading` instead.
        buying_power: balances
            .buying_power
            .or(balances.cash_available_for_trading),
        total_value: found
            .aggregated_balance
            .liquidation_value
            .or(balances.liquidation_value),
        daily_pnl: values.map(|(now, at_start)| now - at_start),
        positions: parse_positions(account.positions.unwrap_or_default(), reports),
        ..AccountSnapshot::default()
    })
}

/// Returns the readable positions, and reports the others under our form of their symbols.
fn parse_positions(rows: Vec<Value>, reports: &UnreadableRows) -> Vec<Position> {
    let (mut positions, mut unreadable) = (Vec::new(), Vec::new());
    for row in rows.into_iter().map(parse_or_blank::<PositionRow>) {
        match row.to_position() {
            Ok(position) => positions.push(position),
            Err(error) => {
                let symbol = row.instrument.our_symbol().ok();
                unreadable.push(UnreadableRow::new(RowKind::Position, symbol, &error));
            }
        }
    }
    reports.record(RowKind::Position, unreadable);
    positions
}

/// Returns the account's trading restriction, if any.
pub(super) fn parse_trading_restriction(body: &[u8]) -> Result<Option<String>, ParseError> {
    let found: AccountResponse = parse_body(body)?;
    let account = required(found.securities_account, "securitiesAccount")?;
    Ok(account
        .is_closing_only_restricted
        .then(|| "only orders that close a position are accepted".into()))
}
