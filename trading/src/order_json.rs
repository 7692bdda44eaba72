//! PURE: orders and their events in JSON, as answers have them.

use rust_decimal::Decimal;
use serde_json::{Value, json};

use crate::{
    book::Record,
    json_fields::shown,
    order::{Event, Listed, Order, State},
    order_types::{Kind, Trail},
    timestamp,
};

pub(crate) fn order(account: &str, order: &Order) -> Value {
    let wish = &order.wish;
    let price = (!order.filled.is_zero()).then(|| (order.cost / order.filled).round_dp(6));
    json!({
        "id": order.id,
        "account": account,
        "symbol": wish.symbol,
        "side": wish.side.name(),
        "type": wish.kind.name(),
        "quantity": shown(wish.quantity),
        "limitPrice": wish.kind.limit().map(shown),
        "stopPrice": wish.kind.stop().map(shown),
        "trailAmount": match wish.kind.trail() {
            Some(Trail::Amount(amount)) => shown(amount),
            _ => Value::Null,
        },
        "trailPercent": match wish.kind.trail() {
            Some(Trail::Percent(percent)) => shown(percent),
            _ => Value::Null,
        },
        "timeInForce": wish.holds.name(),
        "takeProfit": wish.exits.and_then(|exits| exits.profit.limit()).map(shown),
        "stopLoss": wish.exits.map(|exits| exits.loss).or(wish.or_stop).and_then(Kind::stop).map(shown),
        "closeOnly": wish.close_only,
        "state": state(order.state),
        "stateText": stage(order),
        "filled": shown(order.filled),
        "price": price.map(shown),
        "reason": order.reason,
        "cancelWanted": order.wants_cancel,
        "replaceWanted": order.wants.is_some(),
        "brokerId": order.seen.as_ref().map(|seen| &seen.id),
        "brokerStatus": order.seen.as_ref().map(|seen| &seen.status),
        "created": moment(order.created),
        "updated": moment(order.updated),
    })
}

/// How far an order has come, in words for people. Programs go by `state`.
fn stage(order: &Order) -> &'static str {
    match order.state {
        State::Queued => "waits to be sent",
        State::Unknown => "sent, waits for the broker's answer",
        State::AskPerson => "somebody has to say which order at the broker it is",
        State::Working if order.wants_cancel => "the broker has it, and is to cancel it",
        State::Working if order.wants.is_some() => "the broker has it, and is to replace it",
        State::Working if !order.filled.is_zero() => "filled in part",
        State::Working => "the broker has it",
        State::Filled => "filled",
        State::Canceled => "canceled",
        State::Expired => "its time is over",
        State::Rejected => "rejected by the broker",
        State::Refused => "not sent",
        State::NotPlaced => "the broker does not have it",
    }
}

/// An order that was made elsewhere.
pub(crate) fn elsewhere(account: &str, listed: &Listed) -> Value {
    let view = &listed.view;
    let price = (!view.filled.is_zero()).then(|| (view.cost / view.filled).round_dp(6));
    let mut order = json!({
        "elsewhere": true,
        "id": view.id,
        "account": account,
        "symbol": listed.symbol,
        "side": listed.side,
        "type": listed.kind,
        // An order for a sum of money has no quantity.
        "quantity": listed.money.is_none().then(|| shown(listed.quantity)),
        "money": listed.money.map(shown),
        "limitPrice": listed.limit.map(shown),
        "stopPrice": listed.stop.map(shown),
        "timeInForce": listed.holds,
        "state": state(State::Working),
        "filled": shown(view.filled),
        "price": price.map(shown),
        "brokerId": view.id,
        "brokerStatus": view.status,
    });
    listed.instrument.describe(&mut order);
    order
}

/// Something that happened, with what proves it.
pub(crate) fn event(record: &Record) -> Value {
    let said = |what, proof: &str| (what, proof.to_owned());
    let (what, proof) = match &record.event {
        Event::Wanted(wish) => {
            let until = moment(wish.valid_until);
            ("wanted", format!("taken; it may be sent until {until}"))
        }
        Event::Sending => said("sending", "the request leaves; its answer may get lost"),
        Event::Seen(view) => {
            let (id, status, filled) = (&view.id, &view.status, view.filled);
            let proof = format!("the broker has it as {id}: {status}, {filled} filled");
            ("seen", proof)
        }
        Event::Rejected(why) => ("rejected", format!("the broker's answer: {why}")),
        Event::Unanswered(why) => {
            let proof = format!("no clear answer, so the broker is asked what it has: {why}");
            ("unanswered", proof)
        }
        Event::Unsent(why) => ("unsent", format!("the request could not leave: {why}")),
        Event::Several(ids) => {
            let proof = format!("each of these may be it: {}", ids.join(", "));
            ("several", proof)
        }
        Event::Settled(Some(id)) => ("settled", format!("a person says that it is {id}")),
        Event::Settled(None) => said("settled", "a person says that the broker does not have it"),
        Event::Refused(why) => ("refused", format!("it was not done: {why}")),
        Event::CancelWanted => ("cancel", "its end is wanted".into()),
        Event::ReplaceWanted(terms) => {
            let (name, quantity) = (terms.kind.name(), terms.quantity);
            let price = |word, price: Option<Decimal>| {
                price.map_or(String::new(), |price| format!(" {word} {price}"))
            };
            let from = price("from", terms.kind.stop());
            let at = price("at", terms.kind.limit());
            let proof = format!("{quantity} {name}{from}{at} are wanted instead");
            ("replace", proof)
        }
        Event::Ending => (
            "ending",
            "the broker is asked to end it, so that another one can take its place".into(),
        ),
        Event::Corrected(view) => {
            let proof = format!(
                "the broker has said for more than a minute that {} are filled for {}, not what it said before",
                view.filled, view.cost
            );
            ("corrected", proof)
        }
        Event::Unprotected(quantity) if quantity.is_zero() => {
            let proof = "it has ended, and what it guarded is not held any more";
            said("unprotected", proof)
        }
        Event::Unprotected(quantity) => {
            let proof = format!("it has ended, and {quantity} that it guarded are still held");
            ("unprotected", proof)
        }
        Event::NotPlaced => {
            let proof = "the broker does not have it, and no request is under way any more";
            said("not_placed", proof)
        }
        Event::Told(id) => ("told", format!("the gateway has {id}")),
    };
    json!({"time": moment(record.at), "event": what, "proof": proof})
}

pub(crate) fn state(state: State) -> Value {
    serde_json::to_value(state).unwrap_or_default()
}

/// A time in ms since 1970, for people; as text, later times come later.
pub(crate) fn moment(ms: u64) -> String {
    let at = timestamp::at(ms);
    let (hour, minute, second, ms) = at.time().as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", at.date())
}
