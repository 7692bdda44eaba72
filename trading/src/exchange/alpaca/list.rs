//! PURE: the list of orders, with its filters.

use std::time::SystemTime;

use serde_json::Value;

use super::{
    super::{
        account::Account,
        moment,
        order::{Order, Part},
    },
    render,
};
use crate::{http, order_types::Side};

/// Most that one answer lists.
const MOST: usize = 500;

pub(super) struct OrderQuery {
    /// Only those that wait, or only those that do not.
    is_open: Option<bool>,
    after: Option<SystemTime>,
    until: Option<SystemTime>,
    symbols: Vec<String>,
    side: Option<Side>,
    limit: usize,
    is_oldest_first: bool,
    /// Whether orders of a bracket stand under its entry.
    is_nested: bool,
}

impl OrderQuery {
    pub(super) fn read(asked: &http::HttpRequest) -> Result<Self, String> {
        let text = |name| asked.query::<String>(name);
        let symbols = text("symbols")?.unwrap_or_default();
        Ok(Self {
            is_open: match text("status")?.as_deref() {
                None | Some("open") => Some(true),
                Some("closed") => Some(false),
                Some("all") => None,
                Some(other) => return Err(format!("invalid status: {other}")),
            },
            after: text("after")?.as_deref().map(moment).transpose()?,
            until: text("until")?.as_deref().map(moment).transpose()?,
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
            limit: asked.query("limit")?.unwrap_or(50).min(MOST),
            is_oldest_first: text("direction")?.as_deref() == Some("asc"),
            is_nested: asked
                .query::<String>("nested")?
                .is_some_and(|is| is.eq_ignore_ascii_case("true")),
        })
    }

    pub(super) fn of(&self, account: &Account) -> Value {
        let orders = account.orders().iter().filter(|order| self.wants(order));
        let show = |order: &Order| match self.is_nested {
            true => render::order(account, order.id),
            false => render::alone(order),
        };
        match self.is_oldest_first {
            true => orders.take(self.limit).map(show).collect(),
            false => orders.rev().take(self.limit).map(show).collect(),
        }
    }

    fn wants(&self, order: &Order) -> bool {
        // Of a pair, the other stands below the one.
        let is_below = |part| matches!(part, Part::Exit { entry, .. } if entry != order.id);
        let is_below_another = self.is_nested && is_below(order.part);
        self.is_open
            .is_none_or(|is_open| is_open != order.status.is_final())
            && self.after.is_none_or(|after| order.created > after)
            && self.until.is_none_or(|until| order.created < until)
            && (self.symbols.is_empty() || self.symbols.contains(&order.symbol))
            && self.side.is_none_or(|side| side == order.side)
            && !is_below_another
    }
}
