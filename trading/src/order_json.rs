//! PURE: renders orders and their events as JSON for API responses.

use rust_decimal::Decimal;
use tidings_trading_common::{
    order_types::{OrderType, TrailingStopOffset},
    timestamp,
};

use crate::{
    book::JournalRecord,
    order::{ListedOrder, Order, OrderEvent, OrderState},
    responses::{Amount, ExternalOrderBody, InstrumentBody, OrderBody, OrderEventBody, OrderHead},
};

pub(crate) fn render_order(account: &str, order: &Order) -> OrderBody {
    let request = &order.request;
    let price = (!order.filled_quantity.is_zero())
        .then(|| (order.filled_cost / order.filled_quantity).round_dp(6));
    OrderBody {
        head: OrderHead {
            id: order.id.clone(),
            account: account.to_owned(),
            symbol: request.symbol.clone(),
            side: request.side.name().to_owned(),
            order_type: request.order_type.name().to_owned(),
            quantity: Some(request.quantity.into()),
        },
        limit_price: request.order_type.limit_price().map(Amount::from),
        stop_price: request.order_type.stop_price().map(Amount::from),
        trail_amount: match request.order_type.trail_offset() {
            Some(TrailingStopOffset::Amount(amount)) => Some(amount.into()),
            _ => None,
        },
        trail_percent: match request.order_type.trail_offset() {
            Some(TrailingStopOffset::Percent(percent)) => Some(percent.into()),
            _ => None,
        },
        time_in_force: request.time_in_force.name().to_owned(),
        take_profit: request
            .bracket_exits
            .and_then(|exits| exits.take_profit.limit_price())
            .map(Amount::from),
        stop_loss: request
            .bracket_exits
            .map(|exits| exits.stop_loss)
            .or(request.oco_stop)
            .and_then(OrderType::stop_price)
            .map(Amount::from),
        close_only: request.close_only,
        state: order.state,
        state_text: describe_order_state(order).to_owned(),
        filled: Amount::from(order.filled_quantity),
        price: price.map(Amount::from),
        reason: order.failure_reason.clone(),
        is_cancel_requested: order.is_cancel_requested,
        is_replace_requested: order.pending_replacement.is_some(),
        broker_id: order
            .last_broker_report
            .as_ref()
            .map(|report| report.id.clone()),
        broker_status: order
            .last_broker_report
            .as_ref()
            .map(|report| report.raw_status.clone()),
        created: format_timestamp(order.created_at),
        updated: format_timestamp(order.updated_at),
    }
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
pub(crate) fn render_external_order(account: &str, listed: &ListedOrder) -> ExternalOrderBody {
    let report = &listed.report;
    let price = (!report.filled_quantity.is_zero())
        .then(|| (report.filled_cost / report.filled_quantity).round_dp(6));
    ExternalOrderBody {
        head: OrderHead {
            id: report.id.clone(),
            account: account.to_owned(),
            symbol: listed.symbol.clone(),
            side: listed.side.clone(),
            order_type: listed.order_type.clone(),
            quantity: listed
                .notional_amount
                .is_none()
                .then(|| Amount::from(listed.quantity)),
        },
        is_external: true,
        notional_amount: listed.notional_amount.map(Amount::from),
        limit_price: listed.limit_price.map(Amount::from),
        stop_price: listed.stop_price.map(Amount::from),
        time_in_force: listed.time_in_force.clone(),
        state: OrderState::Working,
        filled: Amount::from(report.filled_quantity),
        price: price.map(Amount::from),
        broker_id: report.id.clone(),
        broker_status: report.raw_status.clone(),
        instrument: InstrumentBody::unless_us_stock(&listed.instrument),
    }
}

/// Renders a journal event with a description of its evidence.
pub(crate) fn render_journal_event(record: &JournalRecord) -> OrderEventBody {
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
        OrderEvent::ReplacementFailed(reason) => {
            ("refused", format!("the order stays unchanged: {reason}"))
        }
        OrderEvent::ExcessExit(found) => ("excess", found.to_string()),
        OrderEvent::Reopened(_) => entry("reopened", "the broker reports it as open again"),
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
            let proof = "no further shares are held without this stop";
            entry("unprotected", proof)
        }
        OrderEvent::PositionUnprotected(quantity) => {
            let proof = format!("{quantity} shares are held, and the stop is not active for them");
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
    OrderEventBody {
        time: format_timestamp(record.recorded_at),
        event: name.to_owned(),
        proof,
    }
}

/// Formats Unix ms as a fixed-width RFC 3339 timestamp, which sorts chronologically.
pub(crate) fn format_timestamp(ms: u64) -> String {
    let at = timestamp::from_unix_ms(ms);
    let (hour, minute, second, ms) = at.time().as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", at.date())
}
