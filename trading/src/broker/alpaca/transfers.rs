//! Deposits and withdrawals at Alpaca (docs.alpaca.markets/docs/account-activities).

use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;
use time::Date;

use super::AlpacaBroker;
use crate::{
    broker::{BrokerError, parse_decimal},
    hours::to_new_york_time,
    timestamp,
};

/// Request path for the newest cash deposits, withdrawals, journal entries and account transfers.
const TRANSFERS_PATH: &str =
    "/v2/account/activities?activity_types=CSD,CSW,JNLC,ACATC&direction=desc&page_size=100";

impl AlpacaBroker {
    pub(super) async fn fetch_net_deposits(&self, now_ms: u64) -> Result<Decimal, BrokerError> {
        self.rate_limiter.wait_for_permit().await;
        let activities = self.send_request(Method::GET, TRANSFERS_PATH, None).await?;
        let unreadable = || {
            BrokerError::OutcomeUnknown(
                "invalid broker response: expected a list of transfers".into(),
            )
        };
        sum_transfers_on_day(
            &activities,
            to_new_york_time(timestamp::from_unix_ms(now_ms)).date(),
        )
        .ok_or_else(unreadable)
    }
}

fn sum_transfers_on_day(activities: &Value, day: Date) -> Option<Decimal> {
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
        assert_eq!(
            sum_transfers_on_day(&rows, day),
            Some(Decimal::new(47_995, 1))
        );
        assert_eq!(
            sum_transfers_on_day(&json!([row("2026-03-03", "", "executed")]), day),
            None
        );
        assert_eq!(sum_transfers_on_day(&Value::Null, day), None);
    }
}
