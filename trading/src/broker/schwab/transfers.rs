//! Deposits and withdrawals at Schwab.

use rust_decimal::Decimal;
use time::Time;

use super::{SchwabBroker, format_query_time};
use crate::{
    broker::{BrokerError, parse_decimal},
    hours::to_new_york_time,
    timestamp,
};

/// Transaction types that move cash into or out of an account, from `TransactionType` in the Trader
/// API.
const TRANSFER_TYPES: &str = "ACH_RECEIPT,ACH_DISBURSEMENT,CASH_RECEIPT,CASH_DISBURSEMENT,ELECTRONIC_FUND,WIRE_IN,WIRE_OUT,JOURNAL";

impl SchwabBroker {
    pub(super) async fn fetch_net_deposits(&self) -> Result<Decimal, BrokerError> {
        self.client.rate_limiter.wait_for_permit().await;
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
        let found = self.client.get_json(&path).await?;
        let net_amount = found.as_array().and_then(|rows| {
            let valid = rows.iter().filter(|row| row["status"] != "INVALID");
            valid.map(|row| parse_decimal(&row["netAmount"])).sum()
        });
        net_amount.ok_or_else(|| {
            BrokerError::OutcomeUnknown(
                "invalid broker response: expected a list of transfers".into(),
            )
        })
    }
}
