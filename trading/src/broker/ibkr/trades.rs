//! PURE: IBKR's list of trades, and what it shows about an order.

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::order_types::Side;

use super::{
    fields::{ContractFields, blank_rows, expect_list, integer, text},
    orders::{build_unfilled_report, could_belong_to, known_broker_order_id},
};
use crate::{
    broker::{
        RowKind,
        response::{ParseError, Rows, decimal, id, required},
        unreadable::UnreadableRows,
    },
    fill::{Fill, UnreadableFill},
    order::{BrokerOrderStatus, Order, OrderReport},
};

/// The account's executions of the last seven days.
pub(super) struct TradeList {
    /// All rows, including the unreadable ones. A correction follows the row that it corrects.
    pub(super) rows: Vec<TradeRow>,
    /// The readable rows, in the broker's order.
    pub(super) fills: Vec<Fill>,
    pub(super) unreadable: Vec<UnreadableFill>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TradeRow {
    #[serde(deserialize_with = "text")]
    account: Option<String>,
    #[serde(deserialize_with = "id")]
    pub(super) execution_id: Option<String>,
    #[serde(deserialize_with = "id")]
    pub(super) order_id: Option<String>,
    /// The order's client id.
    #[serde(deserialize_with = "id")]
    pub(super) order_ref: Option<String>,
    #[serde(rename = "trade_time_r", deserialize_with = "integer")]
    pub(super) executed_at: Option<u64>,
    #[serde(deserialize_with = "text")]
    symbol: Option<String>,
    #[serde(deserialize_with = "text")]
    contract_description_2: Option<String>,
    #[serde(deserialize_with = "text")]
    side: Option<String>,
    #[serde(deserialize_with = "decimal")]
    pub(super) size: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    price: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    pub(super) commission: Option<Decimal>,
    #[serde(flatten)]
    contract: ContractFields,
}

impl TradeList {
    pub(super) fn parse(
        response: &Value,
        account: &str,
        reports: &UnreadableRows,
    ) -> Result<Self, ParseError> {
        let all = expect_list(response, "the list of trades")?;
        let mut rows = blank_rows(all);
        let fills = Rows::parse(
            RowKind::Transaction,
            "/execution_id",
            all,
            |row: TradeRow| {
                // A login may have several accounts.
                if row.account.as_ref().is_some_and(|named| named != account) {
                    return Ok(None);
                }
                let fill = row.to_fill();
                rows.push(row);
                fill.map(Some)
            },
        );
        rows.sort_by(|one, other| one.execution_id.cmp(&other.execution_id));
        let mut unreadable = fills.unreadable_fills();
        for id in unreadable.iter_mut().filter_map(|it| it.id.as_mut()) {
            id.truncate(base_execution_id(id).len());
        }
        Ok(Self {
            rows,
            unreadable,
            fills: fills.report_to(reports),
        })
    }

    /// Builds the report of an order that is no longer listed. Returns `None` if the trades show no
    /// new fills, and fails if an unreadable row could belong to the order.
    pub(super) fn build_order_report(
        &self,
        order: &Order,
    ) -> Result<Option<OrderReport>, ParseError> {
        let client_id = (!order.is_exit_leg).then(|| order.client_id());
        let mut report = self.sum_fills(order, known_broker_order_id(order), client_id)?;
        let known_quantity = match &order.last_broker_report {
            Some(last) => {
                report.exit_legs = last.exit_legs.clone();
                last.filled_quantity
            }
            None => Decimal::ZERO,
        };
        if !report.is_open() || report.filled_quantity > known_quantity {
            return Ok(Some(report));
        }
        if order.request.oco_stop.is_some() && report.exit_legs.is_empty() {
            // A filled stop is the only trace of a pair that ended on an earlier day.
            let stop = self.sum_fills(order, None, Some(order.oco_stop_client_id()))?;
            if !stop.is_open() {
                report.status = BrokerOrderStatus::Canceled;
                report.exit_legs.push(stop);
                return Ok(Some(report));
            }
        }
        for row in &self.rows {
            if could_belong_to(
                order,
                row.order_id.as_ref(),
                row.order_ref.as_deref(),
                row.symbol.as_deref(),
            ) {
                row.quantity_and_price()?;
            }
        }
        Ok(None)
    }

    /// Sums the executions that have either id. A partial fill stays open: the remainder counts as
    /// gone only after being missing repeatedly.
    fn sum_fills(
        &self,
        order: &Order,
        broker_id: Option<&String>,
        client_id: Option<String>,
    ) -> Result<OrderReport, ParseError> {
        let rows = self.rows.iter().rev().filter(|row| {
            broker_id.is_some() && row.order_id.as_ref() == broker_id
                || client_id.is_some() && row.order_ref == client_id
        });
        let id = broker_id.or_else(|| rows.clone().find_map(|row| row.order_id.as_ref()));
        let id = id.or(client_id.as_ref()).cloned().unwrap_or_default();
        let mut report =
            build_unfilled_report(id, BrokerOrderStatus::Open, "traded on an earlier day");
        let mut counted = HashSet::new();
        for row in rows {
            let execution = row.execution_id.as_deref().map(base_execution_id);
            let is_corrected = execution.is_some_and(|id| !counted.insert(id));
            if is_corrected {
                continue;
            }
            let (quantity, price) = row.quantity_and_price()?;
            report.filled_quantity += quantity;
            report.filled_cost =
                required(report.filled_cost.checked_add(quantity * price), "price")?;
            report.filled_at = report.filled_at.max(row.executed_at);
        }
        if report.filled_quantity >= order.quantity() {
            report.status = BrokerOrderStatus::Filled;
        }
        Ok(report)
    }
}

impl TradeRow {
    fn quantity_and_price(&self) -> Result<(Decimal, Decimal), ParseError> {
        Ok((
            required(self.size, "size")?.abs(),
            required(self.price, "price")?,
        ))
    }

    fn to_fill(&self) -> Result<Fill, ParseError> {
        let symbol = required(self.symbol.as_ref(), "symbol")?;
        let (quantity, price) = self.quantity_and_price()?;
        Ok(Fill {
            id: base_execution_id(required(self.execution_id.as_ref(), "execution_id")?).to_owned(),
            broker_order_id: self.order_id.clone().unwrap_or_default(),
            client_id: self.order_ref.clone(),
            executed_at: required(self.executed_at, "trade_time_r")?,
            symbol: match &self.contract_description_2 {
                _ if self.contract.is_stock() => symbol.replace(' ', "."),
                // An option's `symbol` is that of its underlying.
                Some(contract) => format!("{symbol} {contract}"),
                None => format!("{symbol} {}", self.contract.security_type()),
            },
            instrument: self.contract.to_instrument(),
            side: required(
                self.side.as_deref().and_then(Side::parse_any_broker_format),
                "side",
            )?,
            quantity,
            price,
        })
    }
}

/// Returns an execution id without its correction suffix. A correction changes "only the digits
/// after the final period" (TWS API, `Execution.ExecId`).
pub(super) fn base_execution_id(id: &str) -> &str {
    match id.rsplit_once('.') {
        Some((base_execution_id, _)) if base_execution_id.matches('.').count() == 2 => {
            base_execution_id
        }
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The row is the example of `/iserver/account/trades` in the Web API's OpenAPI document.
    #[test]
    fn option_fill_is_distinct_from_its_underlying() {
        let mut row = json!({
            "execution_id": "0000e0d5.6576fd38.01.01", "symbol": "AAPL", "side": "S", "size": 5.0, "price": "192.26",
            "trade_time_r": 1_702_317_649_000_u64, "order_ref": "Order123", "contract_description_1": "AAPL",
            "sec_type": "STK", "conid": 265_598, "order_id": 17_437_897_932_u64,
        });
        let stock = TradeRow::deserialize(&row).unwrap().to_fill().unwrap();
        assert_eq!((&*stock.symbol, stock.side), ("AAPL", Side::Sell));
        assert_eq!(
            (&*stock.broker_order_id, stock.executed_at),
            ("17437897932", 1_702_317_649_000)
        );
        row["sec_type"] = json!("OPT");
        let option = TradeRow::deserialize(&row).unwrap().to_fill().unwrap();
        assert_eq!(option.symbol, "AAPL OPT");
        assert!(stock.instrument.is_tradable() && !option.instrument.is_tradable());
    }
}
