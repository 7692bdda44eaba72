//! Alpaca's fees. Stock trades have no commission; regulatory fees are totalled per day and booked
//! after the close (docs.alpaca.markets/docs/regulatory-fees).

use rust_decimal::Decimal;
use tidings_trading_common::timestamp;

use super::{AlpacaBroker, activities::ActivityRow};
use crate::{
    broker::{
        BrokerError, RowKind,
        response::{ParseError, Rows, required},
    },
    fees::{BrokerCharge, ChargeKind},
};

impl AlpacaBroker {
    /// Fetches the fees booked since the given time.
    pub(super) async fn fetch_charges(&self, since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        let (mut all, mut page) = (vec![], None);
        loop {
            let (rows, next) = self
                .fetch_activities("FEE,CFEE", since, page.as_deref())
                .await?;
            let charges = Rows::parse(RowKind::Transaction, "/id", &rows, |row| {
                parse_charge(row).map(Some)
            });
            all.extend(charges.report_to(&self.unreadable_rows));
            if next.is_none() {
                return Ok(all);
            }
            page = next;
        }
    }
}

fn parse_charge(row: ActivityRow) -> Result<BrokerCharge, ParseError> {
    let noon = row.booking_day()?;
    let paid = -required(row.net_amount, "net_amount")?;
    let is_in_kind =
        row.activity_type.as_deref() == Some("CFEE") || row.qty.is_some_and(|it| !it.is_zero());
    let fee = match &*row.status {
        "canceled" => Decimal::ZERO,
        // Crypto fees are charged in the coin.
        _ if paid.is_zero() && is_in_kind => {
            -required(row.qty, "qty")? * required(row.price, "price")?
        }
        _ => paid,
    };
    // Older rows name the fee type only in the description: "TAF fee for proceed of 56 shares (3
    // trades) on …".
    let described = row
        .description
        .split_once(" fee ")
        .map(|(kind, _)| kind.to_owned());
    let kind = row.activity_sub_type.or(described).or(row.activity_type);
    Ok(BrokerCharge {
        id: required(row.id, "id")?,
        charged_at: timestamp::to_unix_ms(noon),
        fee: Some(fee.normalize()),
        kind: ChargeKind::AccountLevel {
            fee_type: required(kind, "activity_type")?,
            symbol: row.symbol,
        },
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn parse_fee_date_type_and_amount(row: Value) -> (String, String, String) {
        let charge = parse_charge(from_value(row).unwrap()).unwrap();
        let ChargeKind::AccountLevel { fee_type, .. } = charge.kind else {
            panic!("expected an account-level charge");
        };
        let day = crate::ledger::new_york_date(charge.charged_at).to_string();
        (day, fee_type, charge.fee.unwrap().to_string())
    }

    /// The first two rows are recordings, from a paper account in November 2026 and from June 2021.
    #[test]
    fn fee_is_dated_by_trading_day_not_booking_time() {
        let paper = json!({
            "id": "20261124000000000::b4b04a3c", "activity_type": "FEE", "activity_sub_type": "REG",
            "date": "2026-11-24", "created_at": "2026-11-25T01:15:47.59161Z", "net_amount": "-0.05",
            "description": "REG fee for proceed of $2133.54 on 2026-11-24 by PA", "status": "executed",
        });
        let old = json!({
            "id": "1::2", "activity_type": "FEE", "date": "2021-06-15", "net_amount": "-0.01",
            "description": "TAF fee for proceed of 56 shares (3 trades) on 2021-06-15 by 9", "status": "executed",
        });
        let coin = json!({
            "id": "3::4", "activity_type": "CFEE", "date": "2026-11-09T00:00:00Z", "symbol": "BTCUSD",
            "qty": "-0.00001", "price": "50000", "net_amount": "0", "status": "executed",
        });
        let mut canceled = paper.clone();
        canceled["status"] = json!("canceled");
        for (row, day, kind, fee) in [
            (paper, "2026-11-24", "REG", "0.05"),
            (old, "2021-06-15", "TAF", "0.01"),
            (coin, "2026-11-09", "CFEE", "0.5"),
            (canceled, "2026-11-24", "REG", "0"),
        ] {
            assert_eq!(
                parse_fee_date_type_and_amount(row),
                (day.into(), kind.into(), fee.into())
            );
        }
        assert_eq!(
            parse_charge(from_value(json!({"id": "5", "date": "2026-11-24"})).unwrap()),
            Err(ParseError::Field("net_amount"))
        );
    }
}
