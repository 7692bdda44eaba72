//! Deposits and withdrawals at Schwab.

use rust_decimal::Decimal;
use serde_json::Value;
use tidings_trading_common::{
    hours::{from_new_york_time, to_new_york_time},
    timestamp,
};
use time::{Date, Time};

use super::{
    SchwabBroker,
    calendar::day_after_last_close,
    format_query_time,
    transactions::{Transaction, parse_transactions},
};
use crate::broker::{BrokerError, rate_limit::Permit};

/// Transaction types that move cash into or out of an account, from `TransactionType` in the Trader
/// API.
const TRANSFER_TYPES: &str = "ACH_RECEIPT,ACH_DISBURSEMENT,CASH_RECEIPT,CASH_DISBURSEMENT,ELECTRONIC_FUND,WIRE_IN,WIRE_OUT,JOURNAL";

impl SchwabBroker {
    pub(super) async fn fetch_net_deposits(&self) -> Result<Decimal, BrokerError> {
        let account = self.resolve_account_path().await?;
        let now_ms = self.client.broker_clock.now_ms();
        let today = to_new_york_time(timestamp::from_unix_ms(now_ms)).date();
        let (from, to) = (
            format_query_time(midnight_ms(day_after_last_close(today))),
            format_query_time(now_ms + 1_000),
        );
        let path =
            format!("{account}/transactions?startDate={from}&endDate={to}&types={TRANSFER_TYPES}");
        let rows: Vec<Value> = self.client.fetch(&path, Permit::Wait).await?;
        net_deposits(&rows, today)
    }
}

/// Sums the transfers since the last trading day. Schwab does not say whether its initial balance
/// includes those before today, so of these only deposits count: a loss is then never understated.
fn net_deposits(rows: &[Value], today: Date) -> Result<Decimal, BrokerError> {
    let amounts = parse_transactions(rows, |row: &Transaction| {
        let is_today = row.time.is_none_or(|at| at >= midnight_ms(today));
        Ok(row
            .to_cash_change()?
            .filter(|it| is_today || it.is_sign_positive()))
    });
    Ok(amounts.require_all()?.into_iter().sum())
}

fn midnight_ms(day: Date) -> u64 {
    timestamp::to_unix_ms(from_new_york_time(day, Time::MIDNIGHT))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn weekend_transfers_never_hide_a_loss() {
        let rows = [(1, 5000), (1, -700), (2, 30), (2, -1)].map(|(day, amount)| {
            json!({"time": format!("2026-03-0{day}T15:00:00+0000"), "netAmount": amount})
        });
        let monday = Date::from_calendar_date(2026, time::Month::March, 2).unwrap();
        assert_eq!(net_deposits(&rows, monday), Ok(5029.into()));
    }
}
