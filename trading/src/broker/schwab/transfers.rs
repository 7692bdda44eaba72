//! Deposits and withdrawals at Schwab.

use rust_decimal::Decimal;
use serde_json::Value;
use tidings_trading_common::{hours::to_new_york_time, timestamp};
use time::Time;

use super::{
    SchwabBroker, format_query_time,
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
        let midnight =
            to_new_york_time(timestamp::from_unix_ms(now_ms)).replace_time(Time::MIDNIGHT);
        let (from, to) = (
            format_query_time(timestamp::to_unix_ms(midnight)),
            format_query_time(now_ms + 1_000),
        );
        let path =
            format!("{account}/transactions?startDate={from}&endDate={to}&types={TRANSFER_TYPES}");
        let rows: Vec<Value> = self.client.fetch(&path, Permit::Wait).await?;
        let amounts = parse_transactions(&rows, Transaction::to_cash_change).require_all()?;
        Ok(amounts.into_iter().sum())
    }
}
