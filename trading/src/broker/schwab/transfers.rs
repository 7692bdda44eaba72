//! Deposits and withdrawals at Schwab.

use rust_decimal::Decimal;
use time::Time;

use super::{Schwab, moment};
use crate::{
    broker::{Failure, perhaps},
    hours::in_new_york,
    timestamp,
};

/// The types of transactions that move cash into or out of an account, from `TransactionType` in the Trader API.
const TYPES: &str = "ACH_RECEIPT,ACH_DISBURSEMENT,CASH_RECEIPT,CASH_DISBURSEMENT,ELECTRONIC_FUND,WIRE_IN,WIRE_OUT,JOURNAL";

impl Schwab {
    pub(super) async fn net_deposits(&self) -> Result<Decimal, Failure> {
        self.link.limit.ready().await;
        let account = self.account().await?;
        let now_ms = self.link.clock.now();
        let midnight = in_new_york(timestamp::at(now_ms)).replace_time(Time::MIDNIGHT);
        let (from, to) = (moment(timestamp::ms(midnight)), moment(now_ms + 1_000));
        let path = format!("{account}/transactions?startDate={from}&endDate={to}&types={TYPES}");
        let found = self.link.json(&path).await?;
        let net_amount = found.as_array().and_then(|rows| {
            let valid = rows.iter().filter(|row| row["status"] != "INVALID");
            valid.map(|row| perhaps(&row["netAmount"])).sum()
        });
        net_amount.ok_or_else(|| Failure::Unclear("the response is no list of transfers".into()))
    }
}
