//! PURE: renders orders and their events as JSON for API responses.

use rust_decimal::Decimal;
use serde_json::{Value, json};

use crate::{
    book::JournalRecord,
    json_fields::decimal_to_json,
    order::{ListedOrder, Order, OrderEvent, OrderState},
    order_types::{OrderType, TrailingStopOffset},
    timestamp,
};

pub(crate) fn render_order(account: &str, order: &Order) -> Value {
    let request = &order.request;
    let price = (!order.filled_quantity.is_zero())
        .then(|| (order.filled_cost / order.filled_quantity).round_dp(6));
    json!({
        "id": order.id,
        "account": account,
        "symbol": request.symbol,
        "side": request.side.name(),
        "type": request.order_type.name(),
        "quantity": decimal_to_json(request.quantity),
        "limitPrice": request.order_type.limit_price().map(decimal_to_json),
        "stopPrice": request.order_type.stop_price().map(decimal_to_json),
        "trailAmount": match request.order_type.trail_offset() {
            Some(TrailingStopOffset::Amount(amount)) => decimal_to_json(amount),
            _ => Value::Null,
        },
        "trailPercent": match request.order_type.trail_offset() {
            Some(TrailingStopOffset::Percent(percent)) => decimal_to_json(percent),
            _ => Value::Null,
        },
        "timeInForce": request.time_in_force.name(),
        "takeProfit": request.bracket_exits.and_then(|exits| exits.take_profit.limit_price()).map(decimal_to_json),
        "stopLoss": request.bracket_exits.map(|exits| exits.stop_loss).or(request.oco_stop).and_then(OrderType::stop_price).map(decimal_to_json),
        "closeOnly": request.close_only,
        "state": render_order_state(order.state),
        "stateText": describe_order_state(order),
        "filled": decimal_to_json(order.filled_quantity),
        "price": price.map(decimal_to_json),
        "reason": order.failure_reason,
        "cancelWanted": order.is_cancel_requested,
        "replaceWanted": order.pending_replacement.is_some(),
        "brokerId": order.last_broker_report.as_ref().map(|report| &report.id),
        "brokerStatus": order.last_broker_report.as_ref().map(|report| &report.raw_status),
        "created": format_timestamp(order.created_at),
        "updated": format_timestamp(order.updated_at),
    })
}

/// Returns a human-readable description of an order's state. Programs should use `state`.
fn describe_order_state(order: &Order) -> &'static str {
    match order.state {
        OrderState::Queued => "waiting to be sent",
        OrderState::SentUnconfirmed => "sent, waiting for the broker's response",
        OrderState::NeedsReview => "needs review: select the matching order at the broker",
        OrderState::Working if order.is_cancel_requested => "cancel pending",
        OrderState::Working if order.pending_replacement.is_some() => "replace pending",
        OrderState::Working if !order.filled_quantity.is_zero() => "partially filled",
        OrderState::Working => "the broker has it",
        OrderState::Filled => "filled",
        OrderState::Canceled => "canceled",
        OrderState::Expired => "expired",
        OrderState::RejectedByBroker => "rejected by the broker",
        OrderState::RefusedByTrader => "not sent",
        OrderState::NotPlaced => "the broker does not have it",
    }
}

/// Renders an order that was placed outside the trader.
pub(crate) fn render_external_order(account: &str, listed: &ListedOrder) -> Value {
    let report = &listed.report;
    let price = (!report.filled_quantity.is_zero())
        .then(|| (report.filled_cost / report.filled_quantity).round_dp(6));
    let mut order = json!({
        "elsewhere": true,
        "id": report.id,
        "account": account,
        "symbol": listed.symbol,
        "side": listed.side,
        "type": listed.order_type,
        // A notional order has no quantity.
        "quantity": listed.notional_amount.is_none().then(|| decimal_to_json(listed.quantity)),
        "money": listed.notional_amount.map(decimal_to_json),
        "limitPrice": listed.limit_price.map(decimal_to_json),
        "stopPrice": listed.stop_price.map(decimal_to_json),
        "timeInForce": listed.time_in_force,
        "state": render_order_state(OrderState::Working),
        "filled": decimal_to_json(report.filled_quantity),
        "price": price.map(decimal_to_json),
        "brokerId": report.id,
        "brokerStatus": report.raw_status,
    });
    listed.instrument.add_to_json(&mut order);
    order
}

/// Renders a journal event with a description of its evidence.
pub(crate) fn render_journal_event(record: &JournalRecord) -> Value {
    let entry = |name, proof: &str| (name, proof.to_owned());
    let (name, proof) = match &record.event {
        OrderEvent::Submitted(request) => {
            let until = format_timestamp(request.send_deadline_ms);
            ("wanted", format!("accepted; may be sent until {until}"))
        }
        OrderEvent::AboutToSend => {
            entry("sending", "sending the request; its response may get lost")
        }
        OrderEvent::ReportedByBroker(report) => {
            let (id, status, filled) = (&report.id, &report.raw_status, report.filled_quantity);
            let proof = format!("the broker reports it as {id}: {status}, {filled} filled");
            ("seen", proof)
        }
        OrderEvent::RejectedByBroker(reason) => {
            ("rejected", format!("rejected by the broker: {reason}"))
        }
        OrderEvent::SendUnanswered(reason) => {
            let proof = format!("no conclusive response, so the order is polled: {reason}");
            ("unanswered", proof)
        }
        OrderEvent::SendNotDelivered(reason) => {
            ("unsent", format!("the request was not sent: {reason}"))
        }
        OrderEvent::AmbiguousMatch(ids) => {
            let proof = format!("matching broker orders: {}", ids.join(", "));
            ("several", proof)
        }
        OrderEvent::ManuallyResolved(Some(id)) => (
            "settled",
            format!("manually matched with broker order {id}"),
        ),
        OrderEvent::ManuallyResolved(None) => {
            entry("settled", "manually marked as not at the broker")
        }
        OrderEvent::RefusedByTrader(reason) => ("refused", format!("refused: {reason}")),
        OrderEvent::CancelRequested => ("cancel", "cancel requested".into()),
        OrderEvent::ReplaceRequested(terms) => {
            let (name, quantity) = (terms.order_type.name(), terms.quantity);
            let price = |word, price: Option<Decimal>| {
                price.map_or(String::new(), |price| format!(" {word} {price}"))
            };
            let from = price("from", terms.order_type.stop_price());
            let at = price("at", terms.order_type.limit_price());
            let proof = format!("replacement requested: {quantity} {name}{from}{at}");
            ("replace", proof)
        }
        OrderEvent::CancelingForReplace => (
            "ending",
            "canceling the order so that its replacement can be sent".into(),
        ),
        OrderEvent::FillsCorrected(report) => {
            let proof = format!(
                "for over a minute the broker has reported {} filled for {}, which corrects its \
                 earlier reports",
                report.filled_quantity, report.filled_cost
            );
            ("corrected", proof)
        }
        OrderEvent::PositionUnprotected(quantity) if quantity.is_zero() => {
            let proof = "the stop has ended, and its position is no longer held";
            entry("unprotected", proof)
        }
        OrderEvent::PositionUnprotected(quantity) => {
            let proof = format!(
                "the stop has ended, and {quantity} shares that it protected are still held"
            );
            ("unprotected", proof)
        }
        OrderEvent::NotPlaced => {
            let proof = "the broker does not have it, and no request is in flight";
            entry("not_placed", proof)
        }
        OrderEvent::NotificationDelivered(id) => (
            "told",
            format!("notification {id} was delivered to the gateway"),
        ),
    };
    json!({"time": format_timestamp(record.recorded_at), "event": name, "proof": proof})
}

pub(crate) fn render_order_state(state: OrderState) -> Value {
    serde_json::to_value(state).unwrap_or_default()
}

/// Formats Unix ms as a fixed-width RFC 3339 timestamp, which sorts chronologically.
pub(crate) fn format_timestamp(ms: u64) -> String {
    let at = timestamp::from_unix_ms(ms);
    let (hour, minute, second, ms) = at.time().as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", at.date())
}
