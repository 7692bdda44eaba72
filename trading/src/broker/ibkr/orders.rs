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
    broker::{Failure, decimal, id_text, price},
    instrument::AssetClass,
    order::{Listed, Now, Order, Standing, View},
    order_types::Kind,
};

/// A list of the day has no more orders than that: others may be left out.
const MOST: usize = 1_000;
/// What is said of a refusal without a reason.
pub(super) const NO_REASON: &str = "refused, and no reason is given";
/// The same of an exit that should be there.
const NO_EXIT: &str = "the broker does not have this exit";

/// A list of the account's orders.
#[derive(Debug, Default)]
pub(super) struct Orders {
    rows: Vec<Value>,
    /// Whether an order that is not there is neither open nor has ended today.
    pub(super) is_whole: bool,
}

impl Orders {
    pub(super) fn read(answer: &Value, account: &str) -> Result<Self, Failure> {
        let Some(rows) = answer["orders"].as_array() else {
            let why = "the broker's list of orders is none";
            return Err(Failure::Unclear(why.into()));
        };
        // A login may have several accounts.
        let is_ours = |row: &&Value| row["account"].as_str().is_none_or(|of| of == account);
        Ok(Self {
            is_whole: answer["snapshot"] == true && rows.len() < MOST,
            rows: rows.iter().filter(is_ours).cloned().collect(),
        })
    }

    pub(super) fn find(&self, order: &Order) -> Option<&Value> {
        // Exits have no names there.
        let name = (!order.is_leg).then(|| json!(order.name()));
        let named = |row: &&Value| Some(&row["order_ref"]) == name.as_ref();
        let numbered = || self.numbered(known_id(order)?);
        self.rows.iter().find(named).or_else(numbered)
    }

    /// An order by its number.
    pub(super) fn numbered(&self, id: &str) -> Option<&Value> {
        let mut rows = self.rows.iter();
        rows.find(|row| id_text(&row["orderId"]).as_deref() == Some(id))
    }

    /// The exits of an order that stands there as `entry`: the one that takes the profit first. None, while it is not
    /// known of both what became of them. `refused` are the reasons for which the broker has refused some.
    pub(super) fn exits(
        &self,
        order: &Order,
        entry: &str,
        taken: &HashSet<String>,
        refused: &[String],
        is_late: bool,
    ) -> Result<Option<Vec<View>>, Failure> {
        let exits = order.wish.exits;
        let exits = exits.into_iter().flat_map(|it| [it.profit, it.loss]);
        let mut found = vec![];
        for kind in exits.chain(order.wish.or_stop) {
            let is_free = |row: &&Value| {
                let id = id_text(&row["orderId"]);
                id.is_some_and(|id| !taken.contains(&id))
            };
            let mut rows = self.rows.iter().filter(is_free);
            let row = rows.find(|row| is_exit(row, order, entry, kind));
            found.push(row.map(view).transpose()?);
        }
        let missing = found.iter().filter(|exit| exit.is_none()).count();
        // They are listed with their entry, a little later.
        let is_said = self.is_whole || self.find(order).is_some();
        if missing > refused.len() && !(is_late && is_said) {
            return Ok(None);
        }
        let mut refused = refused.iter();
        let exits = found.into_iter().map(|exit| {
            exit.unwrap_or_else(|| no_exit(refused.next().map_or(NO_EXIT, String::as_str)))
        });
        Ok(Some(exits.collect()))
    }

    /// All that are there; a failure, if that says nothing.
    pub(super) fn listed(&self) -> Result<Vec<Listed>, Failure> {
        match self.is_whole || !self.rows.is_empty() {
            true => self.rows.iter().map(listed).collect(),
            false => Err(unlisted()),
        }
    }
}

/// The broker's name for an order, as it has said before, or a person.
pub(super) fn known_id(order: &Order) -> Option<&String> {
    let seen = order.seen.as_ref().map(|seen| &seen.id);
    seen.or(order.chosen.as_ref())
}

/// The broker has not answered what was asked for.
pub(super) fn unlisted() -> Failure {
    Failure::Unclear("the broker does not say yet which orders it has".into())
}

/// An order of which nothing is filled, as far as is known.
pub(super) fn bare(id: String, standing: Standing, status: &str) -> View {
    View {
        id,
        standing,
        status: status.to_owned(),
        ..View::default()
    }
}

/// An exit that is not there.
pub(super) fn no_exit(why: &str) -> View {
    bare(String::new(), Standing::Rejected, why)
}

/// Whether a row is the exit of this kind. Rows of exits name their entry, though no document says so.
fn is_exit(row: &Value, order: &Order, entry: &str, kind: Kind) -> bool {
    if order.wish.or_stop.is_some() {
        return row["order_ref"] == order.stop_name();
    }
    if let Some(parent) = id_text(&row["parentId"]) {
        let names = ["origOrderType", "orderType"].map(|name| row[name].as_str());
        let name = names.into_iter().flatten().next().unwrap_or_default();
        let takes_profit = ["limit", "lmt"].contains(&&*name.to_lowercase());
        return parent == entry && takes_profit == matches!(kind, Kind::Limit { .. });
    }
    let (limit, stop) = prices(row);
    let price = limit.or(stop);
    let side = order.wish.side.other().name();
    !row["order_ref"].is_string()
        && row["ticker"] == order.wish.symbol.replace('.', " ")
        && row["side"]
            .as_str()
            .is_some_and(|named| named.eq_ignore_ascii_case(side))
        && decimal(&row["totalSize"]) == order.quantity()
        && price.is_some()
        && price == kind.limit().or(kind.stop())
}

/// The limit and the stop of an order in a list, where it has them. Rows of a paper account in 2026 have `stop_price`
/// for a stop; a stop alone may have it as its only price, as it is sent.
fn prices(row: &Value) -> (Option<Decimal>, Option<Decimal>) {
    let stop = price(&row["stop_price"]).or_else(|| price(&row["auxPrice"]));
    let kind = row["origOrderType"].as_str().unwrap_or_default();
    match kind.to_lowercase().as_str() {
        "stop" | "stp" => (None, stop.or_else(|| price(&row["price"]))),
        _ => (price(&row["price"]), stop),
    }
}

/// An order, as it stands by itself or in a list: the names of its parts differ, and those in recordings differ from
/// those in the documents.
pub(super) fn view(order: &Value) -> Result<View, Failure> {
    let any = |names: &[&str]| {
        let mut values = names.iter().map(|name| &order[*name]);
        values.find(|value| !value.is_null())
    };
    let id = any(&["order_id", "orderId"]).and_then(id_text);
    let status = any(&["order_status", "status"]).and_then(Value::as_str);
    let (Some(id), Some(status)) = (id, status) else {
        return Err(Failure::Unclear("the broker's answer is no order".into()));
    };
    let size = any(&["total_size", "totalSize"]).map(decimal);
    let filled = any(&["cum_fill", "filledQuantity", "filled_quantity"]).map(decimal);
    let (filled, price) = (
        filled.unwrap_or_default(),
        any(&["average_price", "avgPrice", "avg_fill_price"]).map(decimal),
    );
    let (limit, stop) = prices(order);
    let why = order["order_cancellation_by_system_reason"].as_str();
    let why = why.filter(|why| !why.is_empty());
    Ok(View {
        id,
        standing: match (status, why) {
            ("Filled", _) if !filled.is_zero() && Some(filled) >= size => Standing::Filled,
            // Nothing more becomes of it: it cannot even be canceled.
            ("Inactive", _) | ("Cancelled", Some(_)) => Standing::Rejected,
            ("Cancelled", None) => Standing::Canceled,
            _ => Standing::Open,
        },
        status: match (status, why) {
            (status, Some(why)) => format!("{status}: {why}"),
            ("Inactive", None) => format!("{status}: {NO_REASON}"),
            (status, None) => status.to_owned(),
        },
        filled,
        cost: filled * price.unwrap_or_default(),
        // Any change of an order sets this time.
        filled_at: (order["lastExecutionTime_r"].as_u64()).filter(|_| status == "Filled"),
        is_average: true,
        // Splits change it, and people do.
        now: size.filter(|size| !size.is_zero()).map(|quantity| Now {
            quantity,
            limit,
            stop,
        }),
        ..View::default()
    })
}

/// The same order by itself and in the list: the list may be older, and knows prices, and why an order was refused.
pub(super) fn joined(alone: Option<View>, listed: Option<View>) -> Option<View> {
    match (alone, listed) {
        (Some(alone), Some(listed)) => Some(View {
            status: match alone.standing == Standing::Rejected && !listed.is_open() {
                true => listed.status,
                false => alone.status,
            },
            filled_at: listed.filled_at.filter(|_| listed.filled == alone.filled),
            now: alone.now.map(|now| match &listed.now {
                Some(Now { limit, stop, .. }) => Now {
                    limit: *limit,
                    stop: *stop,
                    ..now
                },
                None => now,
            }),
            ..alone
        }),
        (alone, listed) => alone.or(listed),
    }
}

/// What trades say of an order that the broker's list does not have any more. None, if that is nothing new.
pub(super) fn traded(trades: &Value, order: &Order) -> Option<View> {
    let (name, seen) = (json!(order.name()), order.seen.as_ref());
    let is_its = |trade: &&Value| {
        let id = id_text(&trade["order_id"]);
        let has_number = id.is_some() && id.as_ref() == seen.map(|seen| &seen.id);
        has_number || !order.is_leg && trade["order_ref"] == name
    };
    let (mut filled, mut cost) = (Decimal::ZERO, Decimal::ZERO);
    let mut filled_at = None;
    for trade in trades.as_array()?.iter().filter(is_its) {
        filled_at = filled_at.max(trade["trade_time_r"].as_u64());
        let size = decimal(&trade["size"]);
        filled += size;
        cost += size * decimal(&trade["price"]);
    }
    let known = seen.map_or(Decimal::ZERO, |seen| seen.filled);
    let is_whole = filled >= order.quantity();
    // That the rest is gone must be said more than once.
    let standing = match is_whole {
        true => Standing::Filled,
        false => Standing::Open,
    };
    (is_whole || filled > known).then(|| {
        let id = seen.map_or_else(|| order.name(), |seen| seen.id.clone());
        View {
            filled,
            cost,
            filled_at,
            legs: seen.map(|seen| seen.legs.clone()).unwrap_or_default(),
            ..bare(id, standing, "traded on an earlier day")
        }
    })
}

fn listed(order: &Value) -> Result<Listed, Failure> {
    let text = |name: &str| order[name].as_str().unwrap_or_default().to_owned();
    let instrument = super::portfolio::instrument(order);
    let (limit, stop) = prices(order);
    Ok(Listed {
        name: text("order_ref"),
        symbol: match instrument.class {
            AssetClass::Stock => text("ticker").replace(' ', "."),
            // The ticker of an option is that of its stock.
            _ => describe(order),
        },
        instrument,
        group: id_text(&order["parentId"]),
        is_spread: order["secType"] == "BAG",
        side: text("side").to_lowercase(),
        kind: text("orderType").to_lowercase(),
        holds: text("timeInForce").to_lowercase(),
        quantity: decimal(&order["totalSize"]),
        limit,
        stop,
        view: view(order)?,
        ..Listed::default()
    })
}

/// A name for an instrument that is no stock, and that no stock has.
fn describe(order: &Value) -> String {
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
