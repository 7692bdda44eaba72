//! PURE: filters and pages Alpaca's order list.

use std::time::SystemTime;

use serde_json::Value;
use tidings_trading_common::{http, order_types::Side};

use super::{
    super::{
        InvalidRequest,
        account::Account,
        order::{Order, OrderGroupRole},
        parse_query_time,
    },
    render,
};

const MAX_PAGE_SIZE: usize = 500;

pub(super) struct OrderQuery {
    /// Selects only open or only closed orders; `None` for both.
    is_open_filter: Option<bool>,
    created_after: Option<SystemTime>,
    created_before: Option<SystemTime>,
    symbols: Vec<String>,
    side: Option<Side>,
    limit: usize,
    is_oldest_first: bool,
    /// Whether legs are listed under their parent order.
    nests_legs_under_parent: bool,
}

impl OrderQuery {
    pub(super) fn parse(request: &http::HttpRequest) -> Result<Self, InvalidRequest> {
        let text = |name| request.query::<String>(name);
        let symbols = text("symbols")?.unwrap_or_default();
        Ok(Self {
            is_open_filter: match text("status")?.as_deref() {
                None | Some("open") => Some(true),
                Some("closed") => Some(false),
                Some("all") => None,
                Some(other) => return Err(InvalidRequest::Parameter("status", other.into())),
            },
            created_after: text("after")?
                .as_deref()
                .map(parse_query_time)
                .transpose()?,
            created_before: text("until")?
                .as_deref()
                .map(parse_query_time)
                .transpose()?,
            symbols: symbols
                .split(',')
                .filter(|one| !one.is_empty())
                .map(String::from)
                .collect(),
            side: match text("side")?.as_deref() {
                None => None,
                Some("buy") => Some(Side::Buy),
                Some("sell") => Some(Side::Sell),
                Some(other) => return Err(InvalidRequest::Parameter("side", other.into())),
            },
            limit: request.query("limit")?.unwrap_or(50).min(MAX_PAGE_SIZE),
            is_oldest_first: text("direction")?.as_deref() == Some("asc"),
            nests_legs_under_parent: request
                .query::<String>("nested")?
                .is_some_and(|is| is.eq_ignore_ascii_case("true")),
        })
    }

    pub(super) fn execute(&self, account: &Account) -> Value {
        let orders = account.orders().iter().filter(|order| self.matches(order));
        let to_json = |order: &Order| match self.nests_legs_under_parent {
            true => render::order_json(account, order.id),
            false => render::order_json_without_legs(order),
        };
        match self.is_oldest_first {
            true => orders.take(self.limit).map(to_json).collect(),
            false => orders.rev().take(self.limit).map(to_json).collect(),
        }
    }

    fn matches(&self, order: &Order) -> bool {
        // In an OCO pair, the stop is a leg of the take-profit.
        let is_leg =
            |part| matches!(part, OrderGroupRole::Exit { entry_id, .. } if entry_id != order.id);
        let is_nested_leg = self.nests_legs_under_parent && is_leg(order.group_role);
        // A held order counts as closed (alpacahq/alpaca-trade-api-python#322).
        let is_open = !order.status.is_final() && render::order_status_name(order) != "held";
        self.is_open_filter.is_none_or(|wanted| wanted == is_open)
            && self
                .created_after
                .is_none_or(|after| order.created_at > after)
            && self
                .created_before
                .is_none_or(|until| order.created_at < until)
            && (self.symbols.is_empty() || self.symbols.contains(&order.symbol))
            && self.side.is_none_or(|side| side == order.side)
            && !is_nested_leg
    }
}
