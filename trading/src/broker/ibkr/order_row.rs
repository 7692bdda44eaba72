//! PURE: one order, from its status response or its row in the order list.

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::order_types::{OrderType, TrailingStopOffset};

use super::{
    fields::{ContractFields, first_text, integer, parse_fields, text},
    orders::DEFAULT_REJECTION_REASON,
};
use crate::{
    broker::response::{ParseError, decimal, id, price, required},
    order::{BrokerOrderStatus, CurrentOrderTerms, ListedOrder, Order, OrderReport},
};

/// An order's fields. Their names differ between the status response and the list (`listed_`), and
/// between recordings and the documentation. Serde's aliases would refuse a row that has two of them.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct OrderRow {
    #[serde(deserialize_with = "text")]
    account: Option<String>,
    #[serde(deserialize_with = "text")]
    acct: Option<String>,
    #[serde(deserialize_with = "id")]
    order_id: Option<String>,
    #[serde(rename = "orderId", deserialize_with = "id")]
    listed_id: Option<String>,
    /// The client id.
    #[serde(deserialize_with = "id")]
    pub(super) order_ref: Option<String>,
    #[serde(rename = "parentId", deserialize_with = "id")]
    parent_id: Option<String>,
    #[serde(deserialize_with = "text")]
    order_status: Option<String>,
    #[serde(rename = "status", deserialize_with = "text")]
    listed_status: Option<String>,
    #[serde(deserialize_with = "text")]
    order_cancellation_by_system_reason: Option<String>,
    #[serde(deserialize_with = "decimal")]
    total_size: Option<Decimal>,
    #[serde(rename = "totalSize", deserialize_with = "decimal")]
    listed_size: Option<Decimal>,
    #[serde(rename = "totalCashSize", deserialize_with = "price")]
    cash_size: Option<Decimal>,
    #[serde(rename = "remainingQuantity", deserialize_with = "decimal")]
    remaining_quantity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    cum_fill: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    filled_quantity: Option<Decimal>,
    #[serde(rename = "filledQuantity", deserialize_with = "decimal")]
    listed_filled_quantity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    average_price: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    avg_fill_price: Option<Decimal>,
    #[serde(rename = "avgPrice", deserialize_with = "decimal")]
    listed_average_price: Option<Decimal>,
    #[serde(rename = "lastExecutionTime_r", deserialize_with = "integer")]
    changed_at: Option<u64>,
    #[serde(deserialize_with = "price")]
    price: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    stop_price: Option<Decimal>,
    #[serde(rename = "auxPrice", deserialize_with = "price")]
    aux_price: Option<Decimal>,
    #[serde(rename = "orderType", deserialize_with = "text")]
    order_type: Option<String>,
    #[serde(rename = "origOrderType", deserialize_with = "text")]
    original_order_type: Option<String>,
    #[serde(rename = "timeInForce", deserialize_with = "text")]
    time_in_force: Option<String>,
    #[serde(deserialize_with = "text")]
    side: Option<String>,
    #[serde(deserialize_with = "text")]
    pub(super) ticker: Option<String>,
    #[serde(deserialize_with = "text")]
    description1: Option<String>,
    #[serde(deserialize_with = "text")]
    description2: Option<String>,
    #[serde(flatten)]
    contract: ContractFields,
}

impl OrderRow {
    pub(super) fn id(&self) -> Option<&String> {
        self.order_id.as_ref().or(self.listed_id.as_ref())
    }

    /// Returns whether the row names no other account of the login.
    pub(super) fn is_of_account(&self, account: &str) -> bool {
        first_text(&[&self.account, &self.acct]).is_none_or(|named| named == account)
    }

    /// Returns whether the row is the order's exit of this type. Exit rows have a `parentId`,
    /// although that is undocumented.
    pub(super) fn is_exit_of(&self, order: &Order, entry: &str, kind: OrderType) -> bool {
        if order.request.oco_stop.is_some() {
            return self.order_ref == Some(order.oco_stop_client_id());
        }
        if let Some(parent) = &self.parent_id {
            let name = lowercase(first_text(&[&self.original_order_type, &self.order_type]));
            let takes_profit = ["limit", "lmt"].contains(&&*name);
            return parent == entry && takes_profit == matches!(kind, OrderType::Limit { .. });
        }
        let (limit, stop) = self.limit_and_stop_prices();
        let price = limit.or(stop);
        self.order_ref.is_none()
            && self.ticker == Some(order.request.symbol.replace('.', " "))
            && lowercase(self.side.as_deref()) == order.request.side.opposite().name()
            && self.listed_quantity() == Some(order.quantity())
            && price.is_some()
            && price == kind.limit_price().or(kind.stop_price())
    }

    pub(super) fn to_report(&self) -> Result<OrderReport, ParseError> {
        let id = required(self.id(), "the order id")?.clone();
        let status = required(
            first_text(&[&self.order_status, &self.listed_status]),
            "the status",
        )?;
        let size = self.total_size.or(self.listed_size);
        let filled_quantity = required(self.filled_quantity(), "the filled quantity")?;
        let (limit_price, stop_price) = self.limit_and_stop_prices();
        let reason = self.order_cancellation_by_system_reason.as_deref();
        Ok(OrderReport {
            id,
            status: match (status, reason) {
                ("Filled", _) if !filled_quantity.is_zero() && Some(filled_quantity) >= size => {
                    BrokerOrderStatus::Filled
                }
                // An inactive order cannot even be canceled. If it returns, the book reopens it.
                ("Inactive", _) | ("Cancelled", Some(_)) => BrokerOrderStatus::Rejected,
                ("Cancelled", None) => BrokerOrderStatus::Canceled,
                _ => BrokerOrderStatus::Open,
            },
            raw_status: match (status, reason) {
                (status, Some(reason)) => format!("{status}: {reason}"),
                ("Inactive", None) => format!("{status}: {DEFAULT_REJECTION_REASON}"),
                (status, None) => status.to_owned(),
            },
            filled_quantity,
            filled_cost: match filled_quantity.is_zero() {
                true => Decimal::ZERO,
                false => filled_quantity * required(self.average_price(), "the average price")?,
            },
            // Any change to the order updates this time, so trust it only once filled.
            filled_at: self.changed_at.filter(|_| status == "Filled"),
            is_cost_from_average: true,
            // Splits and users can change the terms.
            current_terms: size
                .filter(|size| !size.is_zero())
                .map(|quantity| CurrentOrderTerms {
                    quantity,
                    limit_price,
                    stop_price,
                }),
            ..OrderReport::default()
        })
    }

    pub(super) fn to_listed_order(&self) -> Result<ListedOrder, ParseError> {
        let (limit_price, stop_price) = self.limit_and_stop_prices();
        let (quantity, notional_amount) = match (self.listed_quantity(), self.cash_size) {
            (shares, Some(cash)) if shares.is_none_or(|it| it.is_zero()) => {
                (Decimal::ZERO, Some(cash))
            }
            (shares, _) => (required(shares, "totalSize")?, None),
        };
        Ok(ListedOrder {
            report: self.to_report()?,
            client_id: self.order_ref.clone().unwrap_or_default(),
            symbol: required(self.symbol(), "ticker")?,
            instrument: self.contract.to_instrument(),
            oco_group_id: self.parent_id.clone(),
            is_multi_instrument: self.contract.security_type() == "BAG",
            side: lowercase(self.side.as_deref()),
            order_type: lowercase(self.order_type.as_deref()),
            time_in_force: lowercase(self.time_in_force.as_deref()),
            quantity,
            notional_amount,
            limit_price,
            stop_price,
            trail_offset: self
                .aux_price
                .filter(|_| self.is_trailing())
                .map(TrailingStopOffset::Amount),
            ..ListedOrder::default()
        })
    }

    fn filled_quantity(&self) -> Option<Decimal> {
        let filled = self
            .cum_fill
            .or(self.listed_filled_quantity)
            .or(self.filled_quantity);
        // A smaller remainder proves no fill, because a cancellation may have reduced it.
        let is_untouched =
            self.listed_size > Some(Decimal::ZERO) && self.listed_size == self.remaining_quantity;
        filled.or(is_untouched.then_some(Decimal::ZERO))
    }

    /// Returns the ordered quantity. Rows from 2023 have no `totalSize`.
    fn listed_quantity(&self) -> Option<Decimal> {
        self.listed_size
            .or_else(|| Some(self.filled_quantity()? + self.remaining_quantity?))
    }

    /// Returns the average fill price. A spread can cost nothing, but for a stock 0 means unknown.
    fn average_price(&self) -> Option<Decimal> {
        let prices = [
            self.average_price,
            self.listed_average_price,
            self.avg_fill_price,
        ];
        prices
            .into_iter()
            .flatten()
            .find(|price| !price.is_zero() || !self.contract.is_stock())
    }

    /// Returns whether this is a trailing stop, whose `auxPrice` is its distance, as in the TWS API.
    fn is_trailing(&self) -> bool {
        [&self.order_type, &self.original_order_type]
            .iter()
            .any(|name| lowercase(name.as_deref()).contains("trail"))
    }

    /// Returns the limit and stop prices. Paper account rows in 2026 have `stop_price`; a plain stop
    /// may instead have it in `price`, as it was sent.
    fn limit_and_stop_prices(&self) -> (Option<Decimal>, Option<Decimal>) {
        let stop = self
            .stop_price
            .or(self.aux_price.filter(|_| !self.is_trailing()));
        match &*lowercase(self.original_order_type.as_deref()) {
            "stop" | "stp" => (None, stop.or(self.price)),
            _ => (self.price, stop),
        }
    }

    /// Returns the symbol. An option's ticker is that of its underlying, so other instruments get a
    /// symbol that cannot collide with a stock's.
    fn symbol(&self) -> Option<String> {
        if self.contract.is_stock() {
            return Some(first_text(&[&self.ticker, &self.description1])?.replace(' ', "."));
        }
        let name = first_text(&[&self.description1, &self.ticker])?;
        Some(match &self.description2 {
            Some(more) => format!("{name} {more}"),
            None if name.contains(' ') => name.to_owned(),
            None => format!("{name} {}", self.contract.security_type()),
        })
    }
}

/// Parses the response of the order status endpoint.
pub(super) fn parse_order_report(response: &Value) -> Result<OrderReport, ParseError> {
    parse_fields::<OrderRow>(response).to_report()
}

fn lowercase(text: Option<&str>) -> String {
    text.unwrap_or_default().to_lowercase()
}
