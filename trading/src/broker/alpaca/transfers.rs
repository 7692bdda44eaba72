//! Deposits and withdrawals at Alpaca (docs.alpaca.markets/docs/account-activities).

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;
use time::Date;

use super::Alpaca;
use crate::{
    broker::{BrokerError, parse_decimal},
    hours::to_new_york,
    timestamp,
};

/// Request path for the newest cash deposits, withdrawals, journal entries and account transfers.
const TRANSFERS_PATH: &str =
    "/v2/account/activities?activity_types=CSD,CSW,JNLC,ACATC&direction=desc&page_size=100";

impl Alpaca {
    pub(super) async fn net_deposits(&self, now_ms: u64) -> Result<Decimal, BrokerError> {
        self.rate_limiter.ready().await;
        let activities = self.request(Method::GET, TRANSFERS_PATH, None).await?;
        let unreadable = || {
            BrokerError::Indeterminate(
                "invalid broker response: expected a list of transfers".into(),
            )
        };
        net_amount(&activities, to_new_york(timestamp::from_ms(now_ms)).date())
            .ok_or_else(unreadable)
    }
}

fn net_amount(activities: &Value, day: Date) -> Option<Decimal> {
    let day = day.to_string();
    let booked = activities.as_array()?.iter().filter(|row| {
        let date = row["date"].as_str().unwrap_or_default();
        date.starts_with(&day) && row["status"] != "canceled"
    });
    booked.map(|row| parse_decimal(&row["net_amount"])).sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use time::Month;

    use super::*;

    #[test]
    fn net_amount_counts_only_transfers_of_the_day() {
        let row =
            |date, amount, status| json!({"date": date, "net_amount": amount, "status": status});
        let day = Date::from_calendar_date(2026, Month::March, 3).unwrap();
        let rows = json!([
            row("2026-03-03", "5000", "executed"),
            row("2026-03-03", "-200.5", "executed"),
            row("2026-03-03", "70", "canceled"),
            row("2026-03-02", "9000", "executed"),
        ]);
        assert_eq!(net_amount(&rows, day), Some(Decimal::new(47_995, 1)));
        assert_eq!(
            net_amount(&json!([row("2026-03-03", "", "executed")]), day),
            None
        );
        assert_eq!(net_amount(&Value::Null, day), None);
    }
}
