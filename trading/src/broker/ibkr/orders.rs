//! PURE: the broker's lists of orders and trades, and what they prove of one order.
//!
//! | what it says | what that proves |
//! |---|---|
//! | the status of an order, or its row in the list of the day | it is there, as that says |
//! | 503 in place of its status | nothing: the broker is slow, or has forgotten an order of an earlier day |
//! | the list of the day (`"snapshot": true`), without it | it is not open, and has not ended today |
//! | any other list, without it | nothing: the first of a session is empty, a long one is cut |
//! | trades under its name | so much of it was filled |
//! | no trades, when a session asks for the first time | nothing |

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde_json::{Value, json};

use crate::{
    broker::{BrokerError, decimal_or_zero, parse_id, parse_price},
    instrument::AssetClass,
    order::{BrokerStatus, CurrentTerms, ListedOrder, Order, OrderReport},
    order_types::OrderType,
};

/// A list of the day has no more orders than that: others may be left out.
const MAX_LISTED_ORDERS: usize = 1_000;
/// What is said of a refusal without a reason.
pub(super) const NO_REASON: &str = "refused, and no reason is given";
/// The same of an exit that should be there.
const MISSING_EXIT_REASON: &str = "the broker does not have this exit";

/// A list of the account's orders.
#[derive(Debug, Default)]
pub(super) struct OrderList {
    rows: Vec<Value>,
    /// Whether an order that is not there is neither open nor has ended today.
    pub(super) is_complete: bool,
}

impl OrderList {
    pub(super) fn parse(response: &Value, account: &str) -> Result<Self, BrokerError> {
        let Some(rows) = response["orders"].as_array() else {
            let reason = "the broker's list of orders is none";
            return Err(BrokerError::Indeterminate(reason.into()));
        };
        // A login may have several accounts.
        let is_own = |row: &&Value| row["account"].as_str().is_none_or(|of| of == account);
        Ok(Self {
            is_complete: response["snapshot"] == true && rows.len() < MAX_LISTED_ORDERS,
            rows: rows.iter().filter(is_own).cloned().collect(),
        })
    }

    pub(super) fn find(&self, order: &Order) -> Option<&Value> {
        // Exits have no names there.
        let name = (!order.is_leg).then(|| json!(order.client_id()));
        let named = |row: &&Value| Some(&row["order_ref"]) == name.as_ref();
        let by_id = || self.find_by_id(known_broker_id(order)?);
        self.rows.iter().find(named).or_else(by_id)
    }

    /// An order by its number.
    pub(super) fn find_by_id(&self, id: &str) -> Option<&Value> {
        let mut rows = self.rows.iter();
        rows.find(|row| parse_id(&row["orderId"]).as_deref() == Some(id))
    }

    /// The exits of an order that stands there as `entry`: the one that takes the profit first. None, while it is not
    /// known of both what became of them. `refused` are the reasons for which the broker has refused some.
    pub(super) fn find_exits(
        &self,
        order: &Order,
        entry: &str,
        claimed: &HashSet<String>,
        leg_errors: &[String],
        is_late: bool,
    ) -> Result<Option<Vec<OrderReport>>, BrokerError> {
        let exit_reports = order.request.exits;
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
            let row = rows.find(|row| is_exit(row, order, entry, kind));
            found.push(row.map(parse_report).transpose()?);
        }
        let missing = found.iter().filter(|exit| exit.is_none()).count();
        // They are listed with their entry, a little later.
        let is_conclusive = self.is_complete || self.find(order).is_some();
        if missing > leg_errors.len() && !(is_late && is_conclusive) {
            return Ok(None);
        }
        let mut leg_errors = leg_errors.iter();
        let exit_reports = found.into_iter().map(|exit| {
            exit.unwrap_or_else(|| {
                missing_exit_report(
                    leg_errors
                        .next()
                        .map_or(MISSING_EXIT_REASON, String::as_str),
                )
            })
        });
        Ok(Some(exit_reports.collect()))
    }

    /// All that are there; a failure, if that says nothing.
    pub(super) fn to_listed_orders(&self) -> Result<Vec<ListedOrder>, BrokerError> {
        match self.is_complete || !self.rows.is_empty() {
            true => self.rows.iter().map(parse_listed_order).collect(),
            false => Err(list_not_ready()),
        }
    }
}

/// The broker's name for an order, as it has said before, or a person.
pub(super) fn known_broker_id(order: &Order) -> Option<&String> {
    let report = order.last_report.as_ref().map(|report| &report.id);
    report.or(order.resolved_broker_id.as_ref())
}

/// The broker has not answered what was asked for.
pub(super) fn list_not_ready() -> BrokerError {
    BrokerError::Indeterminate("the broker does not say yet which orders it has".into())
}

/// An order of which nothing is filled, as far as is known.
pub(super) fn unfilled_report(id: String, standing: BrokerStatus, status: &str) -> OrderReport {
    OrderReport {
        id,
        status: standing,
        raw_status: status.to_owned(),
        ..OrderReport::default()
    }
}

/// An exit that is not there.
pub(super) fn missing_exit_report(reason: &str) -> OrderReport {
    unfilled_report(String::new(), BrokerStatus::Rejected, reason)
}

/// Whether a row is the exit of this kind. Rows of exits name their entry, though no document says so.
fn is_exit(row: &Value, order: &Order, entry: &str, kind: OrderType) -> bool {
    if order.request.oco_stop.is_some() {
        return row["order_ref"] == order.oco_stop_client_id();
    }
    if let Some(parent) = parse_id(&row["parentId"]) {
        let names = ["origOrderType", "orderType"].map(|name| row[name].as_str());
        let name = names.into_iter().flatten().next().unwrap_or_default();
        let takes_profit = ["limit", "lmt"].contains(&&*name.to_lowercase());
        return parent == entry && takes_profit == matches!(kind, OrderType::Limit { .. });
    }
    let (limit, stop) = parse_prices(row);
    let price = limit.or(stop);
    let side = order.request.side.opposite().name();
    !row["order_ref"].is_string()
        && row["ticker"] == order.request.symbol.replace('.', " ")
        && row["side"]
            .as_str()
            .is_some_and(|named| named.eq_ignore_ascii_case(side))
        && decimal_or_zero(&row["totalSize"]) == order.quantity()
        && price.is_some()
        && price == kind.limit().or(kind.stop())
}

/// The limit and the stop of an order in a list, where it has them. Rows of a paper account in 2026 have `stop_price`
/// for a stop; a stop alone may have it as its only price, as it is sent.
fn parse_prices(row: &Value) -> (Option<Decimal>, Option<Decimal>) {
    let stop = parse_price(&row["stop_price"]).or_else(|| parse_price(&row["auxPrice"]));
    let kind = row["origOrderType"].as_str().unwrap_or_default();
    match kind.to_lowercase().as_str() {
        "stop" | "stp" => (None, stop.or_else(|| parse_price(&row["price"]))),
        _ => (parse_price(&row["price"]), stop),
    }
}

/// An order, as it stands by itself or in a list: the names of its parts differ, and those in recordings differ from
/// those in the documents.
pub(super) fn parse_report(order: &Value) -> Result<OrderReport, BrokerError> {
    let any = |names: &[&str]| {
        let mut values = names.iter().map(|name| &order[*name]);
        values.find(|value| !value.is_null())
    };
    let id = any(&["order_id", "orderId"]).and_then(parse_id);
    let status = any(&["order_status", "status"]).and_then(Value::as_str);
    let (Some(id), Some(status)) = (id, status) else {
        return Err(BrokerError::Indeterminate(
            "the broker's answer is no order".into(),
        ));
    };
    let size = any(&["total_size", "totalSize"]).map(decimal_or_zero);
    let filled = any(&["cum_fill", "filledQuantity", "filled_quantity"]).map(decimal_or_zero);
    let (filled, price) = (
        filled.unwrap_or_default(),
        any(&["average_price", "avgPrice", "avg_fill_price"]).map(decimal_or_zero),
    );
    let (limit, stop) = parse_prices(order);
    let reason = order["order_cancellation_by_system_reason"].as_str();
    let reason = reason.filter(|reason| !reason.is_empty());
    Ok(OrderReport {
        id,
        status: match (status, reason) {
            ("Filled", _) if !filled.is_zero() && Some(filled) >= size => BrokerStatus::Filled,
            // Nothing more becomes of it: it cannot even be canceled.
            ("Inactive", _) | ("Cancelled", Some(_)) => BrokerStatus::Rejected,
            ("Cancelled", None) => BrokerStatus::Canceled,
            _ => BrokerStatus::Open,
        },
        raw_status: match (status, reason) {
            (status, Some(reason)) => format!("{status}: {reason}"),
            ("Inactive", None) => format!("{status}: {NO_REASON}"),
            (status, None) => status.to_owned(),
        },
        filled,
        cost: filled * price.unwrap_or_default(),
        // Any change of an order sets this time.
        filled_at: (order["lastExecutionTime_r"].as_u64()).filter(|_| status == "Filled"),
        is_cost_from_average: true,
        // Splits change it, and people do.
        current_terms: size
            .filter(|size| !size.is_zero())
            .map(|quantity| CurrentTerms {
                quantity,
                limit,
                stop,
            }),
        ..OrderReport::default()
    })
}

/// The same order by itself and in the list: the list may be older, and knows prices, and why an order was refused.
pub(super) fn merge_reports(
    single: Option<OrderReport>,
    listed: Option<OrderReport>,
) -> Option<OrderReport> {
    match (single, listed) {
        (Some(single), Some(listed)) => Some(OrderReport {
            raw_status: match single.status == BrokerStatus::Rejected && !listed.is_open() {
                true => listed.raw_status,
                false => single.raw_status,
            },
            filled_at: listed.filled_at.filter(|_| listed.filled == single.filled),
            current_terms: single.current_terms.map(|now| match &listed.current_terms {
                Some(CurrentTerms { limit, stop, .. }) => CurrentTerms {
                    limit: *limit,
                    stop: *stop,
                    ..now
                },
                None => now,
            }),
            ..single
        }),
        (single, listed) => single.or(listed),
    }
}

/// What trades say of an order that the broker's list does not have any more. None, if that is nothing new.
pub(super) fn report_from_trades(trades: &Value, order: &Order) -> Option<OrderReport> {
    let (name, report) = (json!(order.client_id()), order.last_report.as_ref());
    let is_match = |trade: &&Value| {
        let id = parse_id(&trade["order_id"]);
        let has_number = id.is_some() && id.as_ref() == report.map(|report| &report.id);
        has_number || !order.is_leg && trade["order_ref"] == name
    };
    let (mut filled, mut cost) = (Decimal::ZERO, Decimal::ZERO);
    let mut filled_at = None;
    for trade in trades.as_array()?.iter().filter(is_match) {
        filled_at = filled_at.max(trade["trade_time_r"].as_u64());
        let size = decimal_or_zero(&trade["size"]);
        filled += size;
        cost += size * decimal_or_zero(&trade["price"]);
    }
    let known = report.map_or(Decimal::ZERO, |report| report.filled);
    let is_filled = filled >= order.quantity();
    // That the rest is gone must be said more than once.
    let status = match is_filled {
        true => BrokerStatus::Filled,
        false => BrokerStatus::Open,
    };
    (is_filled || filled > known).then(|| {
        let id = report.map_or_else(|| order.client_id(), |report| report.id.clone());
        OrderReport {
            filled,
            cost,
            filled_at,
            legs: report.map(|report| report.legs.clone()).unwrap_or_default(),
            ..unfilled_report(id, status, "traded on an earlier day")
        }
    })
}

fn parse_listed_order(order: &Value) -> Result<ListedOrder, BrokerError> {
    let text = |name: &str| order[name].as_str().unwrap_or_default().to_owned();
    let instrument = super::portfolio::parse_instrument(order);
    let (limit, stop) = parse_prices(order);
    Ok(ListedOrder {
        client_id: text("order_ref"),
        symbol: match instrument.class {
            AssetClass::Stock => text("ticker").replace(' ', "."),
            // The ticker of an option is that of its stock.
            _ => describe_instrument(order),
        },
        instrument,
        group: parse_id(&order["parentId"]),
        is_spread: order["secType"] == "BAG",
        side: text("side").to_lowercase(),
        kind: text("orderType").to_lowercase(),
        time_in_force: text("timeInForce").to_lowercase(),
        quantity: decimal_or_zero(&order["totalSize"]),
        limit,
        stop,
        report: parse_report(order)?,
        ..ListedOrder::default()
    })
}

/// A name for an instrument that is no stock, and that no stock has.
fn describe_instrument(order: &Value) -> String {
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
