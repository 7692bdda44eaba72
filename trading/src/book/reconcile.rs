//! PURE: reconciles the order book with the broker's lists of open and closed orders.

use std::collections::{HashMap, HashSet};

use rust_decimal::Decimal;

use super::{ENDED_ORDER_WATCH_WINDOW_MS, OrderBook};
use crate::order::{BrokerOrderStatus, ListedOrder, Order, OrderEvent, OrderReport, OrderState};

impl OrderBook {
    /// Returns the listed orders that are external, that is, not in this book.
    pub(crate) fn filter_external_orders(&self, mut listed: Vec<ListedOrder>) -> Vec<ListedOrder> {
        let all = self
            .orders
            .values()
            .filter(|order| !order.has_ended_unsent());
        let (ids, names): (Vec<_>, Vec<_>) =
            all.partition(|order| order.last_broker_report.is_some());
        let ids = ids
            .into_iter()
            .filter_map(|order| order.last_broker_report.as_ref());
        let ids: HashSet<&str> = ids.map(|report| report.id.as_str()).collect();
        let pairs = self.orders.values();
        let pairs = pairs.filter(|order| order.request.oco_stop.is_some());
        let names = names.into_iter().map(Order::client_id);
        let names: HashSet<String> = names.chain(pairs.map(Order::oco_stop_client_id)).collect();
        listed.retain(|listed| {
            let replaced = listed.replaced_order_id.as_deref().unwrap_or_default();
            !ids.contains(&*listed.report.id)
                && !ids.contains(replaced)
                && !names.contains(&listed.client_id)
        });
        listed
    }

    /// Marks the orders that the broker lists as open as reconciled.
    pub(crate) fn reconcile_open_orders(&mut self, open: &[ListedOrder]) {
        self.poll_ended_orders_listed_as_open(open);
        let open: HashSet<&str> = open.iter().map(|listed| &*listed.report.id).collect();
        let orders = &self.orders;
        self.unreconciled_order_ids.retain(|id| {
            let report = orders
                .get(id)
                .and_then(|order| order.last_broker_report.as_ref());
            report.is_none_or(|report| !open.contains(&*report.id))
        });
    }

    /// A list can be older than an order's end, so a poll decides whether the order is open again.
    fn poll_ended_orders_listed_as_open(&mut self, open: &[ListedOrder]) {
        for listed in open {
            let named = listed.client_id.split('/').next().unwrap_or_default();
            let known = self.order_ids_by_broker_id.get(&listed.report.id);
            let id = known.map_or(named, String::as_str);
            let Some(order) = self.orders.get_mut(id) else {
                continue;
            };
            let is_same = match &order.last_broker_report {
                Some(report) => report.id == listed.report.id,
                None => {
                    order.client_id() == listed.client_id
                        && order.request.symbol == listed.symbol
                        && order.quantity() == listed.quantity
                        && !order.has_ended_unsent()
                }
            };
            if is_same && order.state.is_final() && order.state != OrderState::Filled {
                order.on_listed_open();
                self.orders.activate(id);
            }
        }
    }

    /// Reconciles the book with the broker's list of closed orders. Returns the events to journal.
    pub(crate) fn reconcile_closed_orders(
        &mut self,
        listed: &[ListedOrder],
        now: u64,
    ) -> Vec<(String, OrderEvent)> {
        let listed = listed.iter().map(|listed| (&*listed.report.id, listed));
        let listed: HashMap<&str, &ListedOrder> = listed.collect();
        let late = self.orders.values().flat_map(|order| {
            let predecessor =
                order.replaced_orders_with_late_fills(|id| Some(&listed.get(id)?.report));
            predecessor.map(|report| (order.id.clone(), OrderEvent::ReportedByBroker(report)))
        });
        let late: Vec<_> = late.collect();
        let new = self.orders.values_mut().filter_map(|order| {
            let last_report = order.last_broker_report.as_ref()?;
            let listed = listed.get(&*last_report.id)?;
            // Leave orders with unknown exits to a poll, which finds the exits. A finished order
            // would not be polled again.
            if order.has_exit_legs() && last_report.exit_legs.is_empty() {
                return None;
            }
            let earlier = last_report.replace_chain.as_ref();
            let earlier = earlier.map_or((Decimal::ZERO, Decimal::ZERO), |it| {
                (it.predecessor_filled_quantity, it.predecessor_fill_cost)
            });
            let filled_quantity = earlier.0 + listed.report.filled_quantity;
            let is_complete = listed.report.status == BrokerOrderStatus::Filled
                && filled_quantity > last_report.filled_quantity;
            let last = if is_complete {
                &listed.report
            } else {
                last_report
            };
            let report = OrderReport {
                status: last.status,
                raw_status: last.raw_status.clone(),
                current_terms: listed
                    .report
                    .current_terms
                    .clone()
                    .or_else(|| last_report.current_terms.clone()),
                filled_quantity,
                filled_at: match filled_quantity > last_report.filled_quantity {
                    true => listed.report.filled_at,
                    false => last_report.filled_at,
                },
                filled_cost: earlier.1 + listed.report.filled_cost,
                ..last_report.clone()
            };
            // The list omits the fills of replaced orders, so skip it unless those are already
            // known.
            let is_complete =
                last_report.replace_chain.is_some() || listed.replaced_order_id.is_none();
            let event = is_complete.then(|| order.on_found_at_broker(report, now))??;
            Some((order.id.clone(), event))
        });
        late.into_iter().chain(new).collect()
    }

    /// Returns whether an order ended within the last day, and so may still get a late fill.
    pub(crate) fn has_recently_ended_order(&self, now: u64) -> bool {
        let ended = self.orders.values().filter_map(Order::ended_at);
        ended
            .max()
            .is_some_and(|ended| now < ended + ENDED_ORDER_WATCH_WINDOW_MS)
    }
}
