//! Alpaca's lists of orders.
//!
//! The stop of a bracket or pair has the status `held`, as do both exits until their entry fills.
//! `status=open` omits held orders (alpacahq/alpaca-trade-api-js#87), and `status=closed` may include
//! them (alpacahq/alpaca-trade-api-python#322), so they are read from the legs of their entry.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::timestamp::{format_rfc3339, from_unix_ms};
use time::{Duration, OffsetDateTime};

use super::{AlpacaBroker, order_row::OrderRow};
use crate::{
    broker::{BrokerError, RowKind, response::Rows},
    order::{BrokerOrderStatus, ListedOrder, may_be_assigned_by_broker},
};

/// Age of the oldest closed orders that are listed for reconciliation.
const CLOSED_ORDERS_LOOKBACK: Duration = Duration::DAY;
/// Maximum number of orders in a response.
const PAGE_SIZE: usize = 500;
/// Maximum number of requests for one list, which leaves most of the rate limit to orders.
const MAX_PAGES: usize = 20;
/// Margin for `until`, which is exclusive, so that no order with the same time is skipped.
const PAGE_OVERLAP: Duration = Duration::MILLISECOND;

/// A readable row of a list.
struct ListRow {
    order: ListedOrder,
    /// Time by which Alpaca sorts and pages the list.
    submitted_at: Option<OffsetDateTime>,
    /// Whether the order belongs to an entry with one exit, which need not be a stop.
    has_single_exit: bool,
    legs: Vec<Value>,
}

impl AlpacaBroker {
    pub(super) async fn list_closed_orders(&self) -> Result<Vec<ListedOrder>, BrokerError> {
        let since = format_rfc3339(OffsetDateTime::now_utc() - CLOSED_ORDERS_LOOKBACK);
        let (rows, _) = self
            .fetch_order_page(&format!("status=closed&after={since}"), None)
            .await?;
        Ok(rows
            .into_iter()
            .map(|row| row.order)
            .filter(|order| !is_held(order))
            .collect())
    }

    /// Lists the open orders, including held ones. Each group has a stop, unless that was not found.
    pub(super) async fn list_open_orders(&self) -> Result<Vec<ListedOrder>, BrokerError> {
        let (mut open, mut ids, mut until) = (Vec::new(), HashSet::new(), None);
        for _ in 0..MAX_PAGES {
            let (rows, next) = self.fetch_order_page("status=open", until).await?;
            open.extend(
                rows.into_iter()
                    .filter(|row| ids.insert(row.order.report.id.clone())),
            );
            until = next;
            if until.is_none() {
                break;
            }
        }
        self.add_held_orders(&mut open).await?;
        let stops = open.iter().filter(|row| row.order.stop_price.is_some());
        let with_stop: HashSet<_> = stops
            .filter_map(|row| row.order.oco_group_id.clone())
            .collect();
        for row in open.iter_mut().filter(|row| row.has_single_exit) {
            row.order
                .oco_group_id
                .take_if(|group| !with_stop.contains(group));
        }
        Ok(open.into_iter().map(|row| row.order).collect())
    }

    pub(super) async fn list_client_ids(
        &self,
        since_ms: u64,
    ) -> Result<HashMap<String, String>, BrokerError> {
        let since = format_rfc3339(from_unix_ms(since_ms));
        let filter = format!("status=all&nested=true&after={since}");
        let (mut rows, mut until) = (Vec::new(), None);
        for _ in 0..MAX_PAGES {
            let page;
            (page, until) = self.fetch_order_page(&filter, until).await?;
            rows.extend(page);
            if until.is_none() {
                break;
            }
        }
        let mut client_ids: HashMap<String, String> = HashMap::new();
        // Oldest first, so that an order precedes its replacement.
        for ListRow { order, legs, .. } in rows.into_iter().rev() {
            let inherited = order
                .replaced_order_id
                .and_then(|id| client_ids.get(&id).cloned());
            let client_id = inherited.unwrap_or(order.client_id);
            if client_id.is_empty() || may_be_assigned_by_broker(&client_id) {
                continue;
            }
            for ListRow { order: leg, .. } in self.parse_order_rows(&legs) {
                let exit = if leg.order_type == "limit" {
                    "profit"
                } else {
                    "loss"
                };
                client_ids.insert(leg.report.id, format!("{client_id}.{exit}"));
            }
            client_ids.insert(order.report.id, client_id);
        }
        Ok(client_ids)
    }

    /// Pages back through the orders in the same symbols, until each group's entry has been found.
    async fn add_held_orders(&self, open: &mut Vec<ListRow>) -> Result<(), BrokerError> {
        let grouped = open.iter().filter(|row| row.order.oco_group_id.is_some());
        let mut wanted: Vec<_> = grouped
            .map(|row| (row.order.clone(), row.submitted_at))
            .collect();
        let mut until = None;
        for _ in 0..MAX_PAGES {
            if wanted.is_empty() {
                break;
            }
            let symbols: BTreeSet<&str> = wanted.iter().map(|(order, _)| &*order.symbol).collect();
            let filter = form_urlencoded::Serializer::new("status=all&nested=true".to_owned())
                .append_pair("symbols", &Vec::from_iter(symbols).join(","))
                .finish();
            let (rows, next) = self.fetch_order_page(&filter, until).await?;
            let (single, entries): (Vec<_>, Vec<_>) =
                rows.into_iter().partition(|row| row.legs.is_empty());
            for row in single.into_iter().filter(|row| is_held(&row.order)) {
                if !open
                    .iter()
                    .any(|it| it.order.report.id == row.order.report.id)
                {
                    open.push(row);
                }
            }
            for entry in entries {
                let (id, mut group) = (
                    entry.order.report.id.clone(),
                    self.parse_order_rows(&entry.legs),
                );
                group.push(entry);
                if open.iter().any(|row| belongs_to(&row.order, &group)) {
                    wanted.retain(|(order, _)| !belongs_to(order, &group));
                    merge_group(open, group, &id);
                }
            }
            let Some(next) = next else { break };
            // An entry is not submitted after its exits, so the orders in between are skipped.
            let bounds = wanted
                .iter()
                .map(|(_, at)| at.map_or(next, |at| next.min(at + Duration::SECOND)));
            until = bounds.max();
        }
        Ok(())
    }

    /// Fetches orders, newest first. Returns them with the `until` of the next page, if there is one.
    async fn fetch_order_page(
        &self,
        filter: &str,
        until: Option<OffsetDateTime>,
    ) -> Result<(Vec<ListRow>, Option<OffsetDateTime>), BrokerError> {
        let bound = until.map(|at| {
            format!(
                "&until={}",
                format_rfc3339(at.to_offset(time::UtcOffset::UTC))
            )
        });
        let path = format!(
            "/v2/orders?{filter}&limit={PAGE_SIZE}{}",
            bound.unwrap_or_default()
        );
        let values = self.fetch_list(&path).await?;
        let rows = self.parse_order_rows(&values);
        // The limit may count nested legs.
        let count = values.len() + rows.iter().map(|row| row.legs.len()).sum::<usize>();
        let oldest = values
            .iter()
            .rev()
            .find_map(|row| submission_time(&OrderRow::deserialize(row).ok()?));
        let next = oldest.filter(|_| count >= PAGE_SIZE).and_then(|at| {
            [at + PAGE_OVERLAP, at]
                .into_iter()
                .find(|next| until.is_none_or(|until| *next < until))
        });
        Ok((rows, next))
    }

    fn parse_order_rows(&self, values: &[Value]) -> Vec<ListRow> {
        let rows = Rows::parse(RowKind::Order, "/id", values, |row: OrderRow| {
            Ok(Some(ListRow {
                order: row.to_listed_order()?,
                submitted_at: submission_time(&row),
                has_single_exit: row.order_class == "oto",
                legs: row.legs.unwrap_or_default(),
            }))
        });
        rows.report_to(&self.unreadable_rows)
    }
}

/// Updates `open` with the newer state of an entry and its exits, and links them by the entry's id.
fn merge_group(open: &mut Vec<ListRow>, group: Vec<ListRow>, entry_id: &str) {
    open.retain(|row| {
        !group
            .iter()
            .any(|it| it.order.report.id == row.order.report.id)
    });
    for replacement in open.iter_mut().filter(|row| belongs_to(&row.order, &group)) {
        replacement.order.oco_group_id = Some(entry_id.to_owned());
    }
    for mut row in group {
        let report = &row.order.report;
        if report.status == BrokerOrderStatus::Open && report.raw_status != "replaced" {
            row.order.oco_group_id = Some(entry_id.to_owned());
            open.push(row);
        }
    }
}

/// Returns whether an order is a member of a group, or has replaced one.
fn belongs_to(order: &ListedOrder, group: &[ListRow]) -> bool {
    let mut ids = group.iter().map(|row| &row.order.report.id);
    ids.any(|id| *id == order.report.id || Some(id) == order.replaced_order_id.as_ref())
}

fn submission_time(row: &OrderRow) -> Option<OffsetDateTime> {
    row.submitted_at.or(row.created_at)
}

fn is_held(order: &ListedOrder) -> bool {
    order.report.raw_status == "held"
}
