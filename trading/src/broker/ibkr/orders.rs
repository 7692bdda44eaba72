//! PURE: IBKR's order list, and what each response proves about an order.
//!
//! | response | conclusion |
//! |---|---|
//! | the order's status, or its row in today's list | the order exists in that state |
//! | 503 instead of its status | none: IBKR is slow, or has dropped an earlier day's order |
//! | today's list (`"snapshot": true`) without it | the order is not open and did not end today |
//! | any other list without it | none: a session's first list is empty, a long one truncated |
//! | a list with an unreadable row that could be the order | none |
//! | trades with its client id | that quantity was filled |
//! | no trades, in a session's first request | none |

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::Value;

use super::{
    fields::{blank_rows, parse_fields},
    order_row::OrderRow,
};
use crate::{
    broker::{
        BrokerError, RowKind,
        response::{ParseError, Rows, lenient, required},
        unreadable::UnreadableRows,
    },
    order::{BrokerOrderStatus, CurrentOrderTerms, ListedOrder, Order, OrderReport},
};

/// Size at which IBKR truncates the order list.
const MAX_LISTED_ORDERS: usize = 1_000;
/// Reason reported for a rejection without a message.
pub(super) const DEFAULT_REJECTION_REASON: &str = "refused, and no reason is given";
/// Reason reported for an exit that should exist but is not listed.
const MISSING_EXIT_ORDER_MESSAGE: &str = "the broker does not have this exit";

#[derive(Default, Deserialize)]
#[serde(default)]
struct OrderListBody {
    #[serde(deserialize_with = "lenient")]
    orders: Option<Vec<Value>>,
    #[serde(deserialize_with = "lenient")]
    snapshot: bool,
}

/// The account's orders, as listed by IBKR.
#[derive(Default)]
pub(super) struct OrderList {
    /// All rows, including the unreadable ones.
    rows: Vec<OrderRow>,
    readable_orders: Vec<ListedOrder>,
    /// Whether the list has every order that is open or ended today.
    pub(super) is_complete: bool,
    /// Whether the list was requested again because the previous response was incomplete.
    pub(super) is_refetched: bool,
}

impl OrderList {
    pub(super) fn parse(
        response: &Value,
        account: &str,
        reports: &UnreadableRows,
    ) -> Result<Self, ParseError> {
        let body: OrderListBody = parse_fields(response);
        let rows = required(body.orders, "the list of orders")?;
        let mut own = blank_rows(&rows);
        let listed = Rows::parse(RowKind::Order, "/orderId", &rows, |row: OrderRow| {
            if !row.is_of_account(account) {
                return Ok(None);
            }
            let listed = row.to_listed_order();
            own.push(row);
            listed.map(Some)
        });
        Ok(Self {
            rows: own,
            readable_orders: listed.report_to(reports),
            is_complete: body.snapshot && rows.len() < MAX_LISTED_ORDERS,
            is_refetched: false,
        })
    }

    pub(super) fn has_readable_orders(&self) -> bool {
        !self.readable_orders.is_empty()
    }

    pub(super) fn find_order_row(&self, order: &Order) -> Option<&OrderRow> {
        let client_id = Some(order.client_id());
        // Exits have no client id at IBKR.
        let named = |row: &&OrderRow| !order.is_exit_leg && row.order_ref == client_id;
        let by_id = || self.find_row_by_broker_id(known_broker_order_id(order)?);
        self.rows.iter().find(named).or_else(by_id)
    }

    /// Finds an order's row by broker id.
    pub(super) fn find_row_by_broker_id(&self, id: &str) -> Option<&OrderRow> {
        self.rows
            .iter()
            .find(|row| row.id().is_some_and(|it| it == id))
    }

    /// Returns an order's report, or `None` if it is not listed. Fails if an unreadable row could be
    /// the order.
    pub(super) fn find_report(&self, order: &Order) -> Result<Option<OrderReport>, ParseError> {
        if let Some(row) = self.find_order_row(order) {
            return row.to_report().map(Some);
        }
        for row in &self.rows {
            if could_belong_to(
                order,
                row.id(),
                row.order_ref.as_deref(),
                row.ticker.as_deref(),
            ) {
                row.to_report()?;
            }
        }
        Ok(None)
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
        let unclaimed = self.rows.iter().filter(|row| {
            row.id()
                .is_none_or(|id| id != entry && !claimed.contains(id))
        });
        let mut found = vec![];
        for kind in exit_reports.chain(order.request.oco_stop) {
            let row = unclaimed
                .clone()
                .find(|row| row.is_exit_of(order, entry, kind));
            found.push(row.map(OrderRow::to_report).transpose()?);
        }
        let could_hide_exit = unclaimed.clone().any(|row| {
            row.order_ref.is_none()
                && could_be_symbol_of(order, row.ticker.as_deref())
                && row.to_report().is_err()
        });
        let missing = found.iter().filter(|exit| exit.is_none()).count();
        // Exits are listed slightly later than their entry.
        let is_conclusive =
            !could_hide_exit && (self.is_complete || self.find_order_row(order).is_some());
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

    /// Returns the readable orders. Fails if the list is empty and incomplete, since the
    /// account may still have orders.
    pub(super) fn to_listed_orders(&self) -> Result<Vec<ListedOrder>, BrokerError> {
        match self.is_complete || !self.rows.is_empty() {
            true => Ok(self.readable_orders.clone()),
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

/// Returns whether the identifying fields of a row leave open that it belongs to `order`.
pub(super) fn could_belong_to(
    order: &Order,
    broker_id: Option<&String>,
    client_id: Option<&str>,
    ticker: Option<&str>,
) -> bool {
    match broker_id.zip(known_broker_order_id(order)) {
        Some((listed, known)) => listed == known,
        None => {
            client_id.is_none_or(|id| id == order.client_id()) && could_be_symbol_of(order, ticker)
        }
    }
}

fn could_be_symbol_of(order: &Order, ticker: Option<&str>) -> bool {
    ticker.is_none_or(|ticker| ticker.replace(' ', ".") == order.request.symbol)
}

#[cfg(test)]
pub(super) mod tests;
