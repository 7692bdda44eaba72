//! PURE: parsing of IBKR's responses to new and modified orders, which always have status 200.

use serde::Deserialize;
use serde_json::Value;

use super::{
    confirmations::ConfirmationPrompt,
    fields::{error_message, first_text, one_or_many, parse_fields, text},
    orders::{DEFAULT_REJECTION_REASON, build_unfilled_report},
};
use crate::{
    broker::{BrokerError, response::id},
    order::{BrokerOrderStatus, Order, OrderReport},
};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum OrderResponse {
    /// The order was accepted. The strings are the reasons for rejected exits; IBKR does not say
    /// which exits.
    Accepted(Box<OrderReport>, Vec<String>),
    Rejected(String),
    /// The order needs confirmation first.
    NeedsConfirmation(ConfirmationPrompt),
}

/// The outcome of one ticket.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TicketRow {
    #[serde(deserialize_with = "id")]
    order_id: Option<String>,
    #[serde(deserialize_with = "text")]
    order_status: Option<String>,
    /// The client id.
    #[serde(deserialize_with = "id")]
    local_order_id: Option<String>,
    #[serde(deserialize_with = "id")]
    parent_order_id: Option<String>,
    #[serde(deserialize_with = "text")]
    text: Option<String>,
    #[serde(deserialize_with = "text")]
    warning_message: Option<String>,
}

/// Returns whether an error message leaves an order's fate open: the order already exists, or
/// another request invalidated its prompt.
pub(super) fn is_inconclusive_error(message: &str) -> bool {
    ["already registered", "reply id not found"]
        .iter()
        .any(|text| message.contains(text))
}

/// Returns the order rows of a response, or the rejection or prompt that it contains instead.
fn extract_order_rows(
    response: &Value,
) -> Result<Result<Vec<TicketRow>, OrderResponse>, BrokerError> {
    if let Some(error) = error_message(response) {
        return match is_inconclusive_error(&error) {
            true => Err(BrokerError::OutcomeUnknown(error)),
            false => Ok(Err(OrderResponse::Rejected(error))),
        };
    }
    // With an order id, the text may be a mere warning.
    if let TicketRow {
        text: Some(text),
        order_id: None,
        ..
    } = parse_fields(response)
    {
        return Ok(Err(OrderResponse::Rejected(text)));
    }
    let rows = one_or_many(response);
    if let Some(prompt) = rows.iter().find_map(ConfirmationPrompt::parse) {
        return Ok(Err(OrderResponse::NeedsConfirmation(prompt)));
    }
    Ok(Ok(rows.iter().map(parse_fields).collect()))
}

fn missing_order_id_error() -> BrokerError {
    BrokerError::OutcomeUnknown("invalid broker response: expected an order id".into())
}

/// Builds the report of an accepted order from its response row.
fn build_accepted_order_report(row: &TicketRow) -> Result<OrderReport, BrokerError> {
    let id = row.order_id.clone().ok_or_else(missing_order_id_error)?;
    let status = row.order_status.as_deref().unwrap_or("taken");
    Ok(build_unfilled_report(id, BrokerOrderStatus::Open, status))
}

/// Parses the response to a modification.
pub(super) fn parse_modify_response(response: &Value) -> Result<OrderResponse, BrokerError> {
    let rows = match extract_order_rows(response)? {
        Ok(rows) => rows,
        Err(outcome) => return Ok(outcome),
    };
    let row = rows.first().ok_or_else(missing_order_id_error)?;
    Ok(match rejection_reason(row) {
        Some("") => OrderResponse::Rejected(DEFAULT_REJECTION_REASON.to_owned()),
        Some(reason) => OrderResponse::Rejected(reason.to_owned()),
        None => OrderResponse::Accepted(build_accepted_order_report(row)?.into(), vec![]),
    })
}

/// Parses the response to a new order. An ambiguous response is an error, so that the order gets
/// polled.
pub(super) fn parse_order_response(
    response: &Value,
    order: &Order,
) -> Result<OrderResponse, BrokerError> {
    let rows = match extract_order_rows(response)? {
        Ok(rows) => rows,
        Err(outcome) => return Ok(outcome),
    };
    let entry = find_entry_order_row(&rows, order).ok_or_else(missing_order_id_error)?;
    let mut exits = rows.iter().filter(|row| !std::ptr::eq(*row, entry));
    let rejected: Vec<&str> = exits.clone().filter_map(rejection_reason).collect();
    if let Some(reason) = rejection_reason(entry) {
        let stop =
            exits.find(|row| order.request.oco_stop.is_some() && rejection_reason(row).is_none());
        if let Some(stop) = stop {
            // The OCO stop was accepted without its take-profit.
            let id = entry.order_id.clone().unwrap_or_default();
            let report = OrderReport {
                exit_legs: vec![build_accepted_order_report(stop)?],
                ..build_unfilled_report(id, BrokerOrderStatus::Rejected, reason)
            };
            return Ok(OrderResponse::Accepted(report.into(), vec![]));
        }
        // The reason may be on the exit that caused the rejection.
        let mut reasons = [reason].into_iter().chain(rejected);
        let reason = reasons.find(|reason| !reason.is_empty());
        return Ok(OrderResponse::Rejected(
            reason.unwrap_or(DEFAULT_REJECTION_REASON).to_owned(),
        ));
    }
    let reason = |reason: &str| {
        if reason.is_empty() {
            DEFAULT_REJECTION_REASON
        } else {
            reason
        }
        .to_owned()
    };
    Ok(OrderResponse::Accepted(
        build_accepted_order_report(entry)?.into(),
        rejected.into_iter().map(reason).collect(),
    ))
}

/// Finds the entry order's row. Row order is undocumented (exits came first in all recordings), so
/// match by client id, or else by the absence of a parent id.
fn find_entry_order_row<'a>(rows: &'a [TicketRow], order: &Order) -> Option<&'a TicketRow> {
    let client_id = Some(order.client_id());
    if let Some(named) = rows.iter().find(|row| row.local_order_id == client_id) {
        return Some(named);
    }
    let mut others = rows.iter().filter(|row| row.parent_order_id.is_none());
    // Several rows without a parent are ambiguous.
    others.next().filter(|_| others.next().is_none())
}

/// Returns the rejection reason of a row with order id -1 or a failed status.
fn rejection_reason(row: &TicketRow) -> Option<&str> {
    let is_rejected = row.order_id.as_deref() == Some("-1")
        || matches!(row.order_status.as_deref(), Some("Failed" | "Inactive"));
    is_rejected.then(|| first_text(&[&row.text, &row.warning_message]).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::orders::tests::{build_market_order, build_oco_order},
        *,
    };

    fn parse_accepted_response(response: &Value) -> (String, Vec<String>) {
        match parse_order_response(response, &build_market_order("one", 5)) {
            Ok(OrderResponse::Accepted(report, rejected)) => (report.id, rejected),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn order_response_parses_as_accepted_rejected_or_prompt() {
        let order = build_market_order("one", 5);
        let plain =
            json!([{"order_id": "1", "order_status": "PreSubmitted", "encrypt_message": "1"}]);
        assert_eq!(parse_accepted_response(&plain), ("1".into(), vec![]));
        // The documentation also shows a single row without an array.
        assert_eq!(parse_accepted_response(&plain[0]), ("1".into(), vec![]));
        let prompt = json!([{"id": "q", "message": ["Are you sure?"], "messageIds": ["o354"]}]);
        assert!(matches!(
            parse_order_response(&prompt, &order),
            Ok(OrderResponse::NeedsConfirmation(_))
        ));
        let underfunded = json!({"error": "too little money"});
        let rejected = OrderResponse::Rejected("too little money".into());
        assert_eq!(parse_order_response(&underfunded, &order), Ok(rejected));
        let twice = "Order couldn't be submitted: Local order ID=1 is already registered";
        for response in [json!({ "error": twice }), json!({}), json!([])] {
            assert!(
                matches!(
                    parse_order_response(&response, &order),
                    Err(BrokerError::OutcomeUnknown(_))
                ),
                "{response}"
            );
        }
    }

    /// Rows recorded on paper accounts in July 2026, with the exits first.
    #[test]
    fn entry_order_is_found_by_client_id_not_row_index() {
        let recorded = json!([
            {"order_id": "2", "order_status": "PendingSubmit", "parent_order_id": "1"},
            {"order_id": "3", "order_status": "PendingSubmit", "parent_order_id": "1"},
            {"order_id": "1", "order_status": "PreSubmitted", "local_order_id": "one"},
        ]);
        assert_eq!(parse_accepted_response(&recorded).0, "1");
        let mut nameless = recorded.clone();
        nameless[2]
            .as_object_mut()
            .unwrap()
            .remove("local_order_id");
        assert_eq!(parse_accepted_response(&nameless).0, "1");
        let alike = json!([{"order_id": "1"}, {"order_id": "2"}, {"order_id": "3"}]);
        assert!(parse_order_response(&alike, &build_market_order("one", 5)).is_err());
    }

    /// The rows carry the client ids that were sent (paper account, 2026).
    #[test]
    fn oco_stop_is_tracked_when_take_profit_is_rejected() {
        let rows = |profit: &str| {
            json!([
                {"order_id": "2", "order_status": "Submitted", "local_order_id": "one.loss", "oca_group_id": "oco-1"},
                {"order_id": "1", "order_status": profit, "local_order_id": "one", "oca_group_id": "oco-1"},
            ])
        };
        let outcome = |profit| match parse_order_response(&rows(profit), &build_oco_order()) {
            Ok(OrderResponse::Accepted(report, rejected)) if rejected.is_empty() => report,
            other => panic!("{other:?}"),
        };
        let both = outcome("Submitted");
        assert_eq!(&*both.id, "1");
        assert_eq!(both.status, BrokerOrderStatus::Open);
        assert_eq!(both.exit_legs.len(), 0);
        let alone = outcome("Inactive");
        assert_eq!(alone.status, BrokerOrderStatus::Rejected);
        assert_eq!(
            (&*alone.exit_legs[0].id, alone.exit_legs[0].is_open()),
            ("2", true)
        );
    }

    #[test]
    fn modify_response_parses_as_accepted_rejected_or_prompt() {
        let accepted_row =
            json!([{"order_id": "2", "order_status": "PreSubmitted", "parent_order_id": "1"}]);
        assert!(matches!(
            parse_modify_response(&accepted_row),
            Ok(OrderResponse::Accepted(..))
        ));
        let prompt = json!([{"id": "q", "message": ["Are you sure?"], "messageIds": ["o10331"]}]);
        assert!(matches!(
            parse_modify_response(&prompt),
            Ok(OrderResponse::NeedsConfirmation(_))
        ));
        let gone = json!({"error": "OrderID 2 doesn't exist"});
        assert!(matches!(
            parse_modify_response(&gone),
            Ok(OrderResponse::Rejected(_))
        ));
        assert!(parse_modify_response(&json!([])).is_err());
    }

    #[test]
    fn rejected_leg_is_not_treated_as_order() {
        let row = |status: &str| {
            json!([
                {"order_id": "-1", "order_status": "Failed", "text": "Invalid price"},
                {"order_id": "1760268467", "order_status": status, "local_order_id": "one"},
            ])
        };
        // From a recording: the entry is rejected because of its exit.
        let outcome = parse_order_response(&row("Inactive"), &build_market_order("one", 5));
        assert_eq!(outcome, Ok(OrderResponse::Rejected("Invalid price".into())));
        let (entry, rejected) = parse_accepted_response(&row("PreSubmitted"));
        assert_eq!(&*entry, "1760268467");
        assert_eq!(&*rejected, &["Invalid price".to_owned()][..]);
    }
}
