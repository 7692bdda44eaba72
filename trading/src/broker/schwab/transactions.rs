//! PURE: Schwab's transactions: trades with their fees, and cash transfers.

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::order_types::Side;

use super::parse::{SchwabInstrument, list, time_ms};
use crate::{
    broker::{
        RowKind,
        response::{ParseError, Rows, decimal, id, lenient, required},
    },
    fees::{BrokerCharge, ChargeKind},
    fill::Fill,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Transaction {
    #[serde(deserialize_with = "id")]
    activity_id: Option<String>,
    #[serde(deserialize_with = "id")]
    order_id: Option<String>,
    #[serde(deserialize_with = "time_ms")]
    pub(super) time: Option<u64>,
    #[serde(deserialize_with = "lenient")]
    status: Option<String>,
    #[serde(deserialize_with = "decimal")]
    net_amount: Option<Decimal>,
    #[serde(deserialize_with = "list")]
    transfer_items: Vec<TransferItem>,
}

/// A fee or a traded instrument. `cost` is the signed change to the account's cash.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TransferItem {
    #[serde(deserialize_with = "lenient")]
    instrument: SchwabInstrument,
    #[serde(deserialize_with = "lenient")]
    fee_type: Option<String>,
    #[serde(deserialize_with = "decimal")]
    amount: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    cost: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    price: Option<Decimal>,
}

impl Transaction {
    /// Returns one fill for each traded instrument, or `None` if nothing was traded.
    pub(super) fn to_fills(&self) -> Result<Option<Vec<Fill>>, ParseError> {
        if !self.is_trade() {
            return Ok(None);
        }
        let id = required(self.activity_id.as_deref(), "activityId")?;
        let mut fills = Vec::new();
        for item in self.traded_items()? {
            let amount = required(item.amount, "amount")?;
            fills.push(Fill {
                id: match fills.len() {
                    0 => id.to_owned(),
                    index => format!("{id}-{index}"),
                },
                broker_order_id: self.broker_order_id(id),
                client_id: None,
                executed_at: required(self.time, "time")?,
                symbol: item.instrument.our_symbol()?,
                instrument: item.instrument.to_instrument(),
                side: match amount.is_sign_negative() {
                    true => Side::Sell,
                    false => Side::Buy,
                },
                quantity: amount.abs(),
                price: required(item.price, "price")?,
            });
        }
        Ok(Some(fills))
    }

    /// Returns the fees of a trade, or `None` if nothing was traded.
    pub(super) fn to_charge(&self) -> Result<Option<BrokerCharge>, ParseError> {
        if !self.is_trade() {
            return Ok(None);
        }
        let id = required(self.activity_id.as_deref(), "activityId")?;
        let quantities = self
            .traded_items()?
            .into_iter()
            .map(|item| Some(item.amount?.abs()));
        let is_final = self.status.as_deref() != Some("PENDING");
        Ok(Some(BrokerCharge {
            id: id.to_owned(),
            charged_at: required(self.time, "time")?,
            fee: is_final
                .then(|| required(self.total_fee(), "cost"))
                .transpose()?,
            kind: ChargeKind::PerExecution {
                broker_order_id: Some(self.broker_order_id(id)),
                client_id: None,
                quantity: required(quantities.sum(), "amount")?,
            },
        }))
    }

    /// Returns the change to the account's cash, or `None` if the transaction is void.
    pub(super) fn to_cash_change(&self) -> Result<Option<Decimal>, ParseError> {
        (!self.is_void())
            .then(|| required(self.net_amount, "netAmount"))
            .transpose()
    }

    fn is_void(&self) -> bool {
        self.status.as_deref() == Some("INVALID")
    }

    /// Returns whether this is a trade. Shares that move without an order or a payment are a transfer.
    fn is_trade(&self) -> bool {
        !self.is_void() && (self.order_id.is_some() || self.net_amount != Some(Decimal::ZERO))
    }

    /// Returns the order's id. A reinvested dividend or the sale of a leftover fraction has no order,
    /// and gets an id of its own so that it is not attributed to a similar order.
    fn broker_order_id(&self, activity_id: &str) -> String {
        self.order_id
            .clone()
            .unwrap_or_else(|| format!("activity-{activity_id}"))
    }

    fn traded_items(&self) -> Result<Vec<&TransferItem>, ParseError> {
        let items: Vec<_> = self
            .transfer_items
            .iter()
            .filter(|item| item.is_traded())
            .collect();
        required((!items.is_empty()).then_some(items), "transferItems")
    }

    /// Sums the fees. Some have no `feeType`; those count if the net amount confirms them.
    fn total_fee(&self) -> Option<Decimal> {
        let total_cost: Option<Decimal> = self.transfer_items.iter().map(|item| item.cost).sum();
        let is_confirmed = total_cost.is_some() && total_cost == self.net_amount;
        self.transfer_items
            .iter()
            .filter(|item| item.fee_type.is_some() || is_confirmed && !item.is_traded())
            .map(TransferItem::fee)
            .sum()
    }
}

impl TransferItem {
    fn is_traded(&self) -> bool {
        self.fee_type.is_none() && self.instrument.asset_type.as_deref() != Some("CURRENCY")
    }

    fn fee(&self) -> Option<Decimal> {
        match self.cost {
            Some(cost) if !cost.is_zero() => Some(-cost),
            cost => self.amount.map(|amount| amount.abs()).or(cost),
        }
    }
}

/// Converts each row of a transaction list.
pub(super) fn parse_transactions<T>(
    rows: &[Value],
    convert: impl Fn(&Transaction) -> Result<Option<T>, ParseError>,
) -> Rows<T> {
    Rows::parse(RowKind::Transaction, "/activityId", rows, |row| {
        convert(&row)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidings_trading_common::instrument::AssetClass;

    use super::*;

    fn parse_fill(row: &Value) -> Option<Fill> {
        Transaction::deserialize(row)
            .unwrap()
            .to_fills()
            .unwrap()?
            .pop()
    }

    fn parse_charge(row: &Value) -> Option<BrokerCharge> {
        Transaction::deserialize(row).unwrap().to_charge().unwrap()
    }

    /// The shape is that of z-Wind/schwab_api, `Transactions_real.json`.
    #[test]
    fn reinvested_dividend_is_a_trade_with_its_own_order_id() {
        let mut row = json!({
            "activityId": 7, "time": "2025-02-03T15:00:00+0000", "status": "VALID", "netAmount": -26,
            "transferItems": [{"instrument": {"symbol": "SPY"}, "amount": 0.25, "cost": -26, "price": 104}],
        });
        assert_eq!(parse_fill(&row).unwrap().broker_order_id, "activity-7");
        assert_eq!(parse_charge(&row).unwrap().fee, Some(Decimal::ZERO));
        row["transferItems"][0]["price"].take();
        let fills = Transaction::deserialize(&row).unwrap().to_fills();
        assert_eq!(fills, Err(ParseError::Field("price")));
        row["netAmount"] = json!(0);
        assert_eq!(parse_fill(&row), None);
    }

    /// The shape is that of options on futures in schwab_rb, `transactions_response_body.json`.
    #[test]
    fn fee_without_a_type_counts_if_it_is_in_the_net_amount() {
        let mut row = json!({
            "activityId": 7, "time": "2025-02-03T15:00:00+0000", "netAmount": -503,
            "transferItems": [{"feeType": "COMMISSION", "cost": -2}, {"amount": 1, "cost": -500},
                              {"instrument": {"assetType": "CURRENCY"}, "cost": -1}],
        });
        assert_eq!(parse_charge(&row).unwrap().fee, Some(3.into()));
        row["netAmount"] = json!(-502);
        assert_eq!(parse_charge(&row).unwrap().fee, Some(2.into()));
        row["transferItems"][0]["cost"].take();
        assert!(Transaction::deserialize(&row).unwrap().to_charge().is_err());
    }

    /// The fields are those of `Transaction` in Schwab's OpenAPI document. That fees come first and
    /// that a sale has a negative amount is from recordings (schwab_rb,
    /// `transactions_response_body.json`).
    #[test]
    fn fill_parsing_skips_fee_items_of_transaction() {
        let row = json!({
            "activityId": 100_209_943_191_u64, "time": "2025-07-25T16:02:06+0000", "type": "TRADE", "status": "VALID",
            "orderId": 1_003_807_445_992_u64,
            "transferItems": [
                {"instrument": {"assetType": "CURRENCY"}, "amount": 0.65, "cost": -0.65, "feeType": "COMMISSION"},
                {"instrument": {"assetType": "OPTION", "symbol": "HIMS  250801P00046000", "optionPremiumMultiplier": 100},
                 "amount": -1, "cost": 81, "price": 0.81},
            ],
        });
        let read = parse_fill(&row).unwrap();
        assert_eq!(
            (read.executed_at, read.side),
            (1_753_459_326_000, Side::Sell)
        );
        assert_eq!((read.quantity, read.price), (1.into(), Decimal::new(81, 2)));
        assert_eq!(read.instrument.asset_class, AssetClass::Option);
        assert_eq!(read.instrument.contract_multiplier, Some(100.into()));
    }

    /// Recorded in May 2024, with account numbers and unused fields removed.
    #[test]
    fn transaction_fees_are_summed() {
        let fee = |kind: &str, amount: f64| {
            json!({"instrument": {"assetType": "CURRENCY", "symbol": "CURRENCY_USD"},
                   "amount": amount, "cost": -amount, "feeType": kind})
        };
        let mut sale = json!({
            "activityId": 80_963_406_939_u64, "time": "2024-05-03T18:57:19+0000", "type": "TRADE", "status": "VALID",
            "orderId": 1_000_450_380_337_u64, "netAmount": 649.33,
            "transferItems": [
                fee("COMMISSION", 0.65), fee("SEC_FEE", 0.01), fee("OPT_REG_FEE", 0.01), fee("TAF_FEE", 0.0),
                {"instrument": {"assetType": "OPTION"}, "amount": -1, "cost": 650, "price": 6.5},
            ],
        });
        let read = parse_charge(&sale).unwrap();
        assert_eq!(read.fee, Some("0.67".parse().unwrap()));
        assert_eq!(
            (&*read.id, read.charged_at),
            ("80963406939", 1_714_762_639_000)
        );
        let reason = ChargeKind::PerExecution {
            broker_order_id: Some("1000450380337".into()),
            client_id: None,
            quantity: Decimal::ONE,
        };
        assert_eq!(read.kind, reason);
        sale["status"] = json!("PENDING");
        assert_eq!(parse_charge(&sale).unwrap().fee, None);
        sale["status"] = json!("INVALID");
        assert_eq!(parse_charge(&sale), None);
    }
}
