//! PURE: filters and pages Alpaca's order list.

use std::time::SystemTime;

use serde_json::Value;

use super::{
    super::{
        account::Account,
        order::{Order, OrderLink},
        query_time,
    },
    render,
};
use crate::{http, order_types::Side};

const MAX_PAGE_SIZE: usize = 500;

pub(super) struct OrderQuery {
    /// Selects only open or only closed orders; `None` for both.
    is_open: Option<bool>,
    after: Option<SystemTime>,
    until: Option<SystemTime>,
    symbols: Vec<String>,
    side: Option<Side>,
    limit: usize,
    is_oldest_first: bool,
    /// Whether legs are listed under their parent order.
    is_nested: bool,
}

impl OrderQuery {
    pub(super) fn parse(request: &http::HttpRequest) -> Result<Self, String> {
        let text = |name| request.query::<String>(name);
        let symbols = text("symbols")?.unwrap_or_default();
        Ok(Self {
            is_open: match text("status")?.as_deref() {
                None | Some("open") => Some(true),
                Some("closed") => Some(false),
                Some("all") => None,
                Some(other) => return Err(format!("invalid status: {other}")),
            },
            after: text("after")?.as_deref().map(query_time).transpose()?,
            until: text("until")?.as_deref().map(query_time).transpose()?,
            symbols: symbols
                .split(',')
                .filter(|one| !one.is_empty())
                .map(String::from)
                .collect(),
            side: match text("side")?.as_deref() {
                None => None,
                Some("buy") => Some(Side::Buy),
                Some("sell") => Some(Side::Sell),
                Some(other) => return Err(format!("invalid side: {other}")),
            },
            limit: request.query("limit")?.unwrap_or(50).min(MAX_PAGE_SIZE),
            is_oldest_first: text("direction")?.as_deref() == Some("asc"),
            is_nested: request
                .query::<String>("nested")?
                .is_some_and(|is| is.eq_ignore_ascii_case("true")),
        })
    }

    pub(super) fn execute(&self, account: &Account) -> Value {
        let orders = account.orders().iter().filter(|order| self.matches(order));
        let to_json = |order: &Order| match self.is_nested {
            true => render::order(account, order.id),
            false => render::order_without_legs(order),
        };
        match self.is_oldest_first {
            true => orders.take(self.limit).map(to_json).collect(),
            false => orders.rev().take(self.limit).map(to_json).collect(),
        }
    }

    fn matches(&self, order: &Order) -> bool {
        // In an OCO pair, the stop is a leg of the take-profit.
        let is_leg = |part| matches!(part, OrderLink::Exit { entry, .. } if entry != order.id);
        let is_nested_leg = self.is_nested && is_leg(order.link);
        self.is_open
            .is_none_or(|is_open| is_open != order.status.is_final())
            && self.after.is_none_or(|after| order.created_at > after)
            && self.until.is_none_or(|until| order.created_at < until)
            && (self.symbols.is_empty() || self.symbols.contains(&order.symbol))
            && self.side.is_none_or(|side| side == order.side)
            && !is_nested_leg
    }
}
