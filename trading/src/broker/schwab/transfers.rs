//! Deposits and withdrawals at Schwab.

use rust_decimal::Decimal;
use time::Time;

use super::{Schwab, format_query_time};
use crate::{
    broker::{BrokerError, parse_decimal},
    hours::to_new_york,
    timestamp,
};

/// Transaction types that move cash into or out of an account, from `TransactionType` in the Trader
/// API.
const TRANSFER_TYPES: &str = "ACH_RECEIPT,ACH_DISBURSEMENT,CASH_RECEIPT,CASH_DISBURSEMENT,ELECTRONIC_FUND,WIRE_IN,WIRE_OUT,JOURNAL";

impl Schwab {
    pub(super) async fn net_deposits(&self) -> Result<Decimal, BrokerError> {
        self.client.rate_limiter.ready().await;
        let account = self.account_path().await?;
        let now_ms = self.client.clock.now();
        let midnight = to_new_york(timestamp::from_ms(now_ms)).replace_time(Time::MIDNIGHT);
        let (from, to) = (
            format_query_time(timestamp::to_ms(midnight)),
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
            BrokerError::Indeterminate(
                "invalid broker response: expected a list of transfers".into(),
            )
        })
    }
}
