//! Deposits and withdrawals at Alpaca (docs.alpaca.markets/docs/account-activities).

use rust_decimal::Decimal;
use serde_json::Value;
use tidings_trading_common::hours::to_new_york_time;
use time::{Date, Duration, OffsetDateTime};

use super::{AlpacaBroker, account::AccountRow, activities::ActivityRow};
use crate::broker::{
    BrokerError, RowKind,
    response::{Rows, required},
};

/// Request path for the newest cash deposits, withdrawals, journal entries and account transfers.
const TRANSFERS_PATH: &str =
    "/v2/account/activities?activity_types=CSD,CSW,JNLC,ACATC&direction=desc&page_size=100";

impl AlpacaBroker {
    pub(super) async fn fetch_net_deposits(&self) -> Result<Decimal, BrokerError> {
        let known = self.last_account.lock().clone();
        let account = match known {
            Some(account) => account,
            None => self.fetch_account().await?,
        };
        let rows = self.fetch_list(TRANSFERS_PATH).await?;
        net_deposits(
            &account,
            &rows,
            OffsetDateTime::now_utc(),
            &mut self.unlisted_funding.lock(),
        )
    }
}

/// Returns the net transfers that `equity` includes and `last_equity` does not.
///
/// Before an account's first close, `last_equity` is either its funding or 0, and the funding may or
/// may not be listed. If it is in neither place, the first equity seen that day stands in for it.
fn net_deposits(
    account: &AccountRow,
    rows: &[Value],
    now: OffsetDateTime,
    unlisted_funding: &mut Option<(Date, Decimal)>,
) -> Result<Decimal, BrokerError> {
    let today = to_new_york_time(now).date();
    let equity = required(account.equity, "equity")?;
    let last_equity = required(account.last_equity, "last_equity")?;
    let is_new = is_new_account(account, now);
    let counts_all_days = is_new && last_equity.is_zero();
    let is_after_close = |day: Date| {
        let close = account.balance_asof.as_ref().filter(|it| !it.is_empty());
        day == today || day < today && close.is_some_and(|close| *close < day.to_string())
    };
    let mut has_other_days = false;
    let amounts = Rows::parse(RowKind::Transaction, "/id", rows, |row: ActivityRow| {
        if row.status == "canceled" {
            return Ok(None);
        }
        let counts = counts_all_days || is_after_close(row.booking_day()?.date());
        has_other_days |= !counts;
        counts
            .then(|| required(row.net_amount, "net_amount"))
            .transpose()
    });
    let amounts = amounts.require_all()?;
    let total: Decimal = amounts.iter().sum();
    if last_equity.is_zero() {
        unlisted_funding.take_if(|(day, _)| *day != today);
        if amounts.is_empty() && !equity.is_zero() {
            unlisted_funding.get_or_insert((today, equity));
        }
    }
    let unlisted = unlisted_funding.filter(|_| last_equity.is_zero());
    let funding = unlisted.map_or(last_equity, |(_, amount)| amount);
    // A further deposit of the same size would show in the equity.
    let is_counted_twice = (is_new && !has_other_days || unlisted.is_some())
        && amounts.contains(&funding)
        && equity < total + funding / Decimal::TWO;
    let paid_in = if is_counted_twice {
        total
    } else {
        total + funding
    };
    Ok(paid_in - last_equity)
}

/// Returns whether an account was opened within a day, or after the last close.
fn is_new_account(account: &AccountRow, now: OffsetDateTime) -> bool {
    account.created_at.is_some_and(|at| {
        let opened = to_new_york_time(at).date().to_string();
        now - at < Duration::DAY
            || account
                .balance_asof
                .as_ref()
                .is_some_and(|close| *close < opened)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use tidings_trading_common::timestamp::parse_rfc3339;

    use super::*;

    const TODAY: &str = "2026-03-02";
    const SATURDAY: &str = "2026-02-28";
    const LONG_AGO: &str = "2025-01-06";

    fn transfer(date: &str, amount: &str) -> Value {
        json!({"date": date, "net_amount": amount, "status": "executed"})
    }

    fn profit(
        opened: &str,
        (last_equity, equity): (i32, i32),
        rows: &[Value],
        unlisted: &mut Option<(Date, Decimal)>,
    ) -> Option<Decimal> {
        let account = json!({
            "created_at": format!("{opened}T14:00:00Z"), "balance_asof": "2026-02-27",
            "last_equity": last_equity, "equity": equity,
        });
        let now = parse_rfc3339("2026-03-02T18:00:00Z").unwrap();
        let deposits = net_deposits(&from_value(account).unwrap(), rows, now, unlisted);
        Some(Decimal::from(equity - last_equity) - deposits.ok()?)
    }

    #[test]
    fn net_amount_counts_only_transfers_since_the_last_close() {
        let profit = |rows: &[Value]| profit(LONG_AGO, (5000, 5000), rows, &mut None);
        let rows = [
            transfer(TODAY, "5000"),
            transfer(TODAY, "-200.5"),
            json!({"date": TODAY, "net_amount": "70", "status": "canceled"}),
            transfer(SATURDAY, "1000"),
            transfer("2026-02-27", "9000"),
        ];
        assert_eq!(profit(&rows), Some(Decimal::new(-57_995, 1)));
        assert_eq!(profit(&[transfer(TODAY, "")]), None);
        assert_eq!(profit(&[transfer("", "1")]), None);
    }

    #[test]
    fn funding_of_new_account_is_neither_profit_nor_loss() {
        for (opened, listed) in [
            (TODAY, Some(TODAY)),
            (TODAY, None),
            (SATURDAY, Some(SATURDAY)),
            (SATURDAY, Some(TODAY)),
        ] {
            for (last_equity, deposit) in [(0, 500), (0, 8000), (8000, 500), (8000, 8000)] {
                let mut unlisted = None;
                let mut check = |equity, rows: &[Value], expected: i32| {
                    let found = profit(opened, (last_equity, equity), rows, &mut unlisted);
                    assert_eq!(found, Some(expected.into()), "{last_equity} {rows:?}");
                };
                let mut rows = Vec::from_iter(listed.map(|date| transfer(date, "8000")));
                check(8000, &rows, 0);
                check(7700, &rows, -300);
                rows.insert(0, transfer(TODAY, &deposit.to_string()));
                check(7700 + deposit, &rows, -300);
            }
        }
    }
}
