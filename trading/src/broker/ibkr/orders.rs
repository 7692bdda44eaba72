//! PURE: parsing of IBKR's order and trade lists, and what each response proves about an order.
//!
//! | response | conclusion |
//! |---|---|
//! | the order's status, or its row in today's list | the order exists in that state |
//! | 503 instead of its status | none: IBKR is slow, or has dropped an earlier day's order |
//! | today's list (`"snapshot": true`) without it | the order is not open and did not end today |
//! | any other list without it | none: a session's first list is empty, a long one truncated |
//! | trades with its client id | that quantity was filled |
//! | no trades, in a session's first request | none |

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde_json::{Value, json};

use crate::{
    broker::{BrokerError, parse_decimal_or_zero, parse_id, parse_price},
    instrument::AssetClass,
    order::{BrokerOrderStatus, CurrentOrderTerms, ListedOrder, Order, OrderReport},
    order_types::OrderType,
};

/// Size at which IBKR truncates the order list.
const MAX_LISTED_ORDERS: usize = 1_000;
/// Reason reported for a rejection without a message.
pub(super) const DEFAULT_REJECTION_REASON: &str = "refused, and no reason is given";
/// Reason reported for an exit that should exist but is not listed.
const MISSING_EXIT_ORDER_MESSAGE: &str = "the broker does not have this exit";

/// The account's orders, as listed by IBKR.
#[derive(Debug, Default)]
pub(super) struct OrderList {
    rows: Vec<Value>,
    /// Whether absence from the list proves that an order is neither open nor ended today.
    pub(super) is_complete: bool,
}

impl OrderList {
    pub(super) fn parse(response: &Value, account: &str) -> Result<Self, BrokerError> {
        let Some(rows) = response["orders"].as_array() else {
            let reason = "invalid broker response: expected a list of orders";
            return Err(BrokerError::OutcomeUnknown(reason.into()));
        };
        // A login may have several accounts.
        let is_own = |row: &&Value| row["account"].as_str().is_none_or(|of| of == account);
        Ok(Self {
            is_complete: response["snapshot"] == true && rows.len() < MAX_LISTED_ORDERS,
            rows: rows.iter().filter(is_own).cloned().collect(),
        })
    }

    pub(super) fn find_order_row(&self, order: &Order) -> Option<&Value> {
        // Exits have no client id at IBKR.
        let name = (!order.is_exit_leg).then(|| json!(order.client_id()));
        let named = |row: &&Value| Some(&row["order_ref"]) == name.as_ref();
        let by_id = || self.find_row_by_broker_id(known_broker_order_id(order)?);
        self.rows.iter().find(named).or_else(by_id)
    }

    /// Finds an order's row by broker id.
    pub(super) fn find_row_by_broker_id(&self, id: &str) -> Option<&Value> {
        let mut rows = self.rows.iter();
        rows.find(|row| parse_id(&row["orderId"]).as_deref() == Some(id))
    }

    /// Returns the reports of the exits of broker order `entry`, take-profit first, or `None` until
    /// both are accounted for. `leg_errors` holds the reasons for any rejected exits.
    pub(super) fn find_exit_leg_reports(
        &self,
        order: &Order,
        entry: &str,
        claimed: &HashSet<String>,
        leg_errors: &[String],
        is_late: bool,
    ) -> Result<Option<Vec<OrderReport>>, BrokerError> {
        let exit_reports = order.request.bracket_exits;
        let exit_reports = exit_reports
            .into_iter()
            .flat_map(|it| [it.take_profit, it.stop_loss]);
        let mut found = vec![];
        for kind in exit_reports.chain(order.request.oco_stop) {
            let is_free = |row: &&Value| {
                let id = parse_id(&row["orderId"]);
                id.is_some_and(|id| !claimed.contains(&id))
            };
            let mut rows = self.rows.iter().filter(is_free);
            let row = rows.find(|row| is_row_for_exit_leg(row, order, entry, kind));
            found.push(row.map(parse_order_report).transpose()?);
        }
        let missing = found.iter().filter(|exit| exit.is_none()).count();
        // Exits are listed slightly later than their entry.
        let is_conclusive = self.is_complete || self.find_order_row(order).is_some();
        if missing > leg_errors.len() && !(is_late && is_conclusive) {
            return Ok(None);
        }
        let mut leg_errors = leg_errors.iter();
        let exit_reports = found.into_iter().map(|exit| {
            exit.unwrap_or_else(|| {
                build_missing_exit_report(
                    leg_errors
                        .next()
                        .map_or(MISSING_EXIT_ORDER_MESSAGE, String::as_str),
                )
            })
        });
        Ok(Some(exit_reports.collect()))
    }

    /// Parses all rows as listed orders. Fails if the list is empty and incomplete, since the
    /// account may still have orders.
    pub(super) fn to_listed_orders(&self) -> Result<Vec<ListedOrder>, BrokerError> {
        match self.is_complete || !self.rows.is_empty() {
            true => self.rows.iter().map(parse_listed_order).collect(),
            false => Err(order_list_not_ready_error()),
        }
    }
}

/// Returns an order's broker id, from its last report or from manual resolution.
pub(super) fn known_broker_order_id(order: &Order) -> Option<&String> {
    let report = order.last_broker_report.as_ref().map(|report| &report.id);
    report.or(order.manually_resolved_broker_id.as_ref())
}

/// Error for an order list that is not available yet.
pub(super) fn order_list_not_ready_error() -> BrokerError {
    BrokerError::OutcomeUnknown("the broker's order list is not available yet".into())
}

/// Builds a report without fills.
pub(super) fn build_unfilled_report(
    id: String,
    standing: BrokerOrderStatus,
    status: &str,
) -> OrderReport {
    OrderReport {
        id,
        status: standing,
        raw_status: status.to_owned(),
        ..OrderReport::default()
    }
}

/// Builds the report of an exit that was rejected or is missing.
pub(super) fn build_missing_exit_report(reason: &str) -> OrderReport {
    build_unfilled_report(String::new(), BrokerOrderStatus::Rejected, reason)
}

/// Returns whether a row is the order's exit of this type. Exit rows have a `parentId`, although
/// that is undocumented.
fn is_row_for_exit_leg(row: &Value, order: &Order, entry: &str, kind: OrderType) -> bool {
    if order.request.oco_stop.is_some() {
        return row["order_ref"] == order.oco_stop_client_id();
    }
    if let Some(parent) = parse_id(&row["parentId"]) {
        let names = ["origOrderType", "orderType"].map(|name| row[name].as_str());
        let name = names.into_iter().flatten().next().unwrap_or_default();
        let takes_profit = ["limit", "lmt"].contains(&&*name.to_lowercase());
        return parent == entry && takes_profit == matches!(kind, OrderType::Limit { .. });
    }
    let (limit, stop) = parse_limit_and_stop_prices(row);
    let price = limit.or(stop);
    let side = order.request.side.opposite().name();
    !row["order_ref"].is_string()
        && row["ticker"] == order.request.symbol.replace('.', " ")
        && row["side"]
            .as_str()
            .is_some_and(|named| named.eq_ignore_ascii_case(side))
        && parse_decimal_or_zero(&row["totalSize"]) == order.quantity()
        && price.is_some()
        && price == kind.limit_price().or(kind.stop_price())
}

/// Parses the limit and stop prices of a listed order. Paper account rows in 2026 have
/// `stop_price`; a plain stop may instead have it in `price`, as it was sent.
fn parse_limit_and_stop_prices(row: &Value) -> (Option<Decimal>, Option<Decimal>) {
    let stop = parse_price(&row["stop_price"]).or_else(|| parse_price(&row["auxPrice"]));
    let kind = row["origOrderType"].as_str().unwrap_or_default();
    match kind.to_lowercase().as_str() {
        "stop" | "stp" => (None, stop.or_else(|| parse_price(&row["price"]))),
        _ => (parse_price(&row["price"]), stop),
    }
}

/// Parses an order from its status response or its list row. Field names differ between the two,
/// and between recordings and the documentation.
pub(super) fn parse_order_report(order: &Value) -> Result<OrderReport, BrokerError> {
    let any = |names: &[&str]| {
        let mut values = names.iter().map(|name| &order[*name]);
        values.find(|value| !value.is_null())
    };
    let id = any(&["order_id", "orderId"]).and_then(parse_id);
    let status = any(&["order_status", "status"]).and_then(Value::as_str);
    let (Some(id), Some(status)) = (id, status) else {
        return Err(BrokerError::OutcomeUnknown(
            "invalid broker response: expected an order".into(),
        ));
    };
    let size = any(&["total_size", "totalSize"]).map(parse_decimal_or_zero);
    let filled = any(&["cum_fill", "filledQuantity", "filled_quantity"]).map(parse_decimal_or_zero);
    let (filled_quantity, price) = (
        filled.unwrap_or_default(),
        any(&["average_price", "avgPrice", "avg_fill_price"]).map(parse_decimal_or_zero),
    );
    let (limit_price, stop_price) = parse_limit_and_stop_prices(order);
    let reason = order["order_cancellation_by_system_reason"].as_str();
    let reason = reason.filter(|reason| !reason.is_empty());
    Ok(OrderReport {
        id,
        status: match (status, reason) {
            ("Filled", _) if !filled_quantity.is_zero() && Some(filled_quantity) >= size => {
                BrokerOrderStatus::Filled
            }
            // An inactive order is final: it cannot even be canceled.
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
        filled_cost: filled_quantity * price.unwrap_or_default(),
        // Any change to the order updates this time, so trust it only once filled.
        filled_at: (order["lastExecutionTime_r"].as_u64()).filter(|_| status == "Filled"),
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

/// Merges an order's status with its list row. The row may be older, but has the prices and the
/// rejection reason.
pub(super) fn merge_status_and_list_reports(
    single: Option<OrderReport>,
    listed: Option<OrderReport>,
) -> Option<OrderReport> {
    match (single, listed) {
        (Some(single), Some(listed)) => Some(OrderReport {
            raw_status: match single.status == BrokerOrderStatus::Rejected && !listed.is_open() {
                true => listed.raw_status,
                false => single.raw_status,
            },
            filled_at: listed
                .filled_at
                .filter(|_| listed.filled_quantity == single.filled_quantity),
            current_terms: single.current_terms.map(|now| match &listed.current_terms {
                Some(CurrentOrderTerms {
                    limit_price,
                    stop_price,
                    ..
                }) => CurrentOrderTerms {
                    limit_price: *limit_price,
                    stop_price: *stop_price,
                    ..now
                },
                None => now,
            }),
            ..single
        }),
        (single, listed) => single.or(listed),
    }
}

/// Builds a report from the trades of an order that is no longer listed. Returns `None` if the
/// trades show no new fills.
pub(super) fn build_order_report_from_trades(trades: &Value, order: &Order) -> Option<OrderReport> {
    let (name, report) = (json!(order.client_id()), order.last_broker_report.as_ref());
    let is_match = |trade: &&Value| {
        let id = parse_id(&trade["order_id"]);
        let has_number = id.is_some() && id.as_ref() == report.map(|report| &report.id);
        has_number || !order.is_exit_leg && trade["order_ref"] == name
    };
    let (mut filled_quantity, mut filled_cost) = (Decimal::ZERO, Decimal::ZERO);
    let mut filled_at = None;
    for trade in trades.as_array()?.iter().filter(is_match) {
        filled_at = filled_at.max(trade["trade_time_r"].as_u64());
        let size = parse_decimal_or_zero(&trade["size"]);
        filled_quantity += size;
        filled_cost += size * parse_decimal_or_zero(&trade["price"]);
    }
    let known = report.map_or(Decimal::ZERO, |report| report.filled_quantity);
    let is_filled = filled_quantity >= order.quantity();
    // Leave it open: the remainder counts as gone only after being missing repeatedly.
    let status = match is_filled {
        true => BrokerOrderStatus::Filled,
        false => BrokerOrderStatus::Open,
    };
    (is_filled || filled_quantity > known).then(|| {
        let id = report.map_or_else(|| order.client_id(), |report| report.id.clone());
        OrderReport {
            filled_quantity,
            filled_cost,
            filled_at,
            exit_legs: report
                .map(|report| report.exit_legs.clone())
                .unwrap_or_default(),
            ..build_unfilled_report(id, status, "traded on an earlier day")
        }
    })
}

fn parse_listed_order(order: &Value) -> Result<ListedOrder, BrokerError> {
    let text = |name: &str| order[name].as_str().unwrap_or_default().to_owned();
    let instrument = super::portfolio::parse_instrument(order);
    let (limit_price, stop_price) = parse_limit_and_stop_prices(order);
    Ok(ListedOrder {
        client_id: text("order_ref"),
        symbol: match instrument.asset_class {
            AssetClass::Stock => text("ticker").replace(' ', "."),
            // An option's ticker is that of its underlying.
            _ => build_non_stock_symbol(order),
        },
        instrument,
        oco_group_id: parse_id(&order["parentId"]),
        is_multi_instrument: order["secType"] == "BAG",
        side: text("side").to_lowercase(),
        order_type: text("orderType").to_lowercase(),
        time_in_force: text("timeInForce").to_lowercase(),
        quantity: parse_decimal_or_zero(&order["totalSize"]),
        limit_price,
        stop_price,
        report: parse_order_report(order)?,
        ..ListedOrder::default()
    })
}

/// Builds a symbol for a non-stock instrument that cannot collide with a stock's.
fn build_non_stock_symbol(order: &Value) -> String {
    let text = |name: &str| order[name].as_str().filter(|it| !it.is_empty());
    match (
        text("description1").or(text("ticker")),
        text("description2"),
    ) {
        (Some(name), Some(more)) => format!("{name} {more}"),
        (Some(name), None) if name.contains(' ') => name.to_owned(),
        (name, _) => format!(
            "{} {}",
            name.unwrap_or_default(),
            text("secType").unwrap_or_default()
        ),
    }
}

#[cfg(test)]
pub(super) mod tests;
