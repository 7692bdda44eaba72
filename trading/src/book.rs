//! PURE: the order book of one account: its orders, pending notifications, and the scheduling of
//! the next action.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque},
    num::NonZeroU32,
};

use serde::{Deserialize, Serialize};

use crate::order::{
    BrokerCapabilities, Order, OrderAction, OrderEvent, OrderNotification, OrderReport,
    OrderRequest, OrderState, OrderStreamUpdate,
};

mod cover;
mod coverage;
mod evidence;
mod exits;
mod origin;
mod positions;
mod protection;
mod protective_stops;
mod reconcile;
mod splits;
mod stop_gaps;
mod table;
mod unreadable;

use coverage::GapWatch;
use exits::PositionKey;
pub(crate) use origin::OrderOrigin;
use positions::PositionEstimates;
pub(crate) use protection::{BrokerView, SharesAt};
use protective_stops::exit_order_ids;
pub(crate) use splits::Holding;
use splits::SplitWatch;
pub(crate) use stop_gaps::FlattenedStop;
use table::OrderTable;

/// Minimum interval between polls of a working order.
const MIN_POLL_INTERVAL_MS: u64 = 2_000;
/// Time after its end for which an order is still checked for late fills, and an ended stop for an
/// unprotected position.
const ENDED_ORDER_WATCH_WINDOW_MS: u64 = 24 * 3_600_000;
/// Number of allowed broker requests per poll of a working order: polls use at most one in this
/// many.
const POLL_RATE_LIMIT_DIVISOR: u64 = 3;

/// Journal entry: one event of one order.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct JournalRecord {
    /// Time of the event, in ms since the Unix epoch.
    #[serde(rename = "at")]
    pub(crate) recorded_at: u64,
    #[serde(rename = "account")]
    pub(crate) account_name: String,
    #[serde(rename = "order")]
    pub(crate) order_id: String,
    pub(crate) event: OrderEvent,
}

#[derive(Debug, Default)]
pub(crate) struct OrderBook {
    /// The broker's rate limit.
    max_requests_per_minute: u64,
    pub(crate) broker_capabilities: BrokerCapabilities,
    orders: OrderTable,
    /// Order ids, keyed by every id that the broker has assigned to them.
    order_ids_by_broker_id: HashMap<String, String>,
    /// Ids of entry orders with nothing left to close that still have an exit open at the broker.
    entry_ids_with_orphaned_exit: BTreeSet<String>,
    /// Wanted stops that are not active, by the id of the stop, or of its bracket or pair.
    gap_watches: BTreeMap<String, GapWatch>,
    /// Stops that the current flatten cancels, by id.
    flattened_stops: BTreeMap<String, FlattenedStop>,
    /// Time at which the replay of the journal ended.
    started_at: u64,
    /// Positions that the last review found smaller than their exits, and since when.
    shortfalls: BTreeMap<PositionKey, SharesAt>,
    /// Ids of orders that may have changed while the trader was down. Nothing new is sent until
    /// they are reconciled with the broker.
    unreconciled_order_ids: BTreeSet<String>,
    /// Consecutive failed polls of each order, while the broker answered other requests.
    failed_poll_counts: HashMap<String, u32>,
    position_estimates: PositionEstimates,
    split_watch: SplitWatch,
    pending_notifications: VecDeque<OrderNotification>,
    /// Whether new orders may be sent, that is, the account is not halted.
    pub(crate) is_sending_allowed: bool,
    /// Id prefix of the orders of a flatten job, which are sent even while halted.
    pub(crate) flatten_order_id_prefix: Option<String>,
    /// Whether the broker account is confirmed to be the expected one. No order requests are made
    /// until then.
    pub(crate) is_account_confirmed: bool,
    /// Whether the broker's stream of order updates is connected and logged in.
    pub(crate) is_stream_healthy: bool,
}

/// Result of scheduling: an action to run now, or how long to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextAction {
    RunNow(String, OrderAction),
    /// No action is due before this time.
    WaitUntil(u64),
    Idle,
}

impl OrderBook {
    pub(crate) fn new(requests_per_minute: NonZeroU32) -> Self {
        Self {
            max_requests_per_minute: u64::from(requests_per_minute.get()),
            ..Self::default()
        }
    }

    /// Rebuilds one order from its journal records and those of its entry order.
    pub(crate) fn replay_order(records: &[JournalRecord], id: &str) -> Option<Order> {
        let mut book = Self::new(NonZeroU32::MIN);
        records
            .iter()
            .for_each(|record| book.apply_journal_record(record));
        book.orders.remove(id)
    }

    /// Applies a journal record.
    pub(crate) fn apply_journal_record(&mut self, record: &JournalRecord) {
        if let OrderEvent::NotificationDelivered(id) = &record.event {
            let pending_count = self.pending_notifications.len();
            self.pending_notifications
                .retain(|notification| notification.id != *id);
            if id.ends_with(":unprotected") && self.pending_notifications.len() == pending_count {
                self.on_legacy_warning_delivered(&record.order_id, id, record.recorded_at);
            }
            return;
        }
        if let OrderEvent::ExcessExit(found) = &record.event
            && let Some(id) = self
                .take_profit_of(&record.order_id)
                .map(|it| it.id.clone())
            && let Some(take_profit) = self.orders.get_mut(&id)
        {
            take_profit.apply_remedy(found.remedy, record.recorded_at);
        }
        if let OrderEvent::Submitted(request) = &record.event {
            let mut order = Order::new(&record.order_id, request.clone(), record.recorded_at);
            order.broker_capabilities = self.broker_capabilities;
            self.orders.insert_if_new(order);
        }
        let before = self.orders.get(&record.order_id);
        let before =
            before.and_then(|order| Some(order.last_broker_report.as_ref()?.exit_legs.clone()));
        let before = before.unwrap_or_default();
        self.apply_event(&record.order_id, &record.event, record.recorded_at);
        if let OrderEvent::ReportedByBroker(report) | OrderEvent::Reopened(report) = &record.event
            && let Some(order) = self.orders.get(&record.order_id)
            // Skip reports about a predecessor of the order.
            && order.last_broker_report.as_ref().is_some_and(|last_report| last_report.id == report.id)
        {
            for (at, (exit, leg)) in order
                .build_exit_orders(record.recorded_at)
                .into_iter()
                .zip(&report.exit_legs)
                .enumerate()
            {
                let id = exit.id.clone();
                if before.get(at) == Some(leg) && self.orders.contains(&id) {
                    // The leg is unchanged in this report, and its own polls are newer.
                    continue;
                }
                self.orders.insert_if_new(exit);
                self.apply_event(
                    &id,
                    &OrderEvent::ReportedByBroker(leg.clone()),
                    record.recorded_at,
                );
            }
        }
    }

    fn apply_event(&mut self, id: &str, event: &OrderEvent, at: u64) {
        let Some(order) = self.orders.get_mut(id) else {
            return;
        };
        let client_id = order.client_id();
        let filled = order.filled_quantity;
        let requested = order.pending_replacement.as_ref().map(|it| it.quantity);
        let requested =
            requested.filter(|it| *it != order.request.quantity && !order.is_reducing());
        let notifications = order.apply_event(event, at);
        if let OrderEvent::ReportedByBroker(report) | OrderEvent::Reopened(report) = event {
            let reports = report.predecessor.as_deref().into_iter().chain([report]);
            let ids = reports.map(|report| (report.id.clone(), id.to_owned()));
            self.order_ids_by_broker_id.extend(ids);
        }
        // An order replaced by the broker itself stays open, and so do its exits.
        let is_new = order.client_id() != client_id && order.state == OrderState::Queued;
        let is_replaced = is_new && order.has_exit_legs();
        notifications
            .iter()
            .for_each(|notifications| self.record_recent_fill(notifications));
        self.pending_notifications.extend(notifications);
        if is_replaced {
            // The replacement order will get new exits.
            for exit in exit_order_ids(id) {
                self.orders.remove(&exit);
                self.unreconciled_order_ids.remove(&exit);
                self.pending_notifications
                    .retain(|notifications| notifications.order_id != exit);
            }
        }
        self.update_stop_leg(id, filled, requested, at);
        let root = self.root_id(id);
        self.update_gap_watch(root, at);
        self.update_orphan_tracking(root);
        self.copy_exit_prices_to_entry_order(id);
        let Some(order) = self.orders.get(id) else {
            return;
        };
        match is_order_done(order, at) {
            true => self.orders.deactivate(id),
            false => self.orders.activate(id),
        }
        if matches!(
            event,
            OrderEvent::ReportedByBroker(_)
                | OrderEvent::RejectedByBroker(_)
                | OrderEvent::NotPlaced
                | OrderEvent::AmbiguousMatch(_)
                | OrderEvent::ManuallyResolved(None)
        ) {
            self.unreconciled_order_ids.remove(id);
        }
    }

    /// Returns the orders that may still change or need an action.
    fn active_orders(&self) -> impl Iterator<Item = &Order> {
        self.orders.active()
    }

    /// Called after the journal has been replayed at startup. Marks the orders that need
    /// reconciliation.
    pub(crate) fn finish_journal_replay(&mut self, now: u64) {
        self.orders.deactivate_if(|order| is_order_done(order, now));
        self.position_estimates.forget_expected_positions();
        self.started_at = now;
        self.dismiss_old_gaps(now);
        self.orders
            .update_active(|order| order.require_lookup_if_unsent(now));
        let may_wait = |order: &&Order| {
            matches!(
                order.state,
                OrderState::SentUnconfirmed | OrderState::Working
            )
        };
        self.unreconciled_order_ids = self
            .active_orders()
            .filter(may_wait)
            .map(|order| order.id.clone())
            .collect();
    }

    pub(crate) fn next_action(&self, now: u64) -> NextAction {
        let working = self.working_order_count() as u64;
        let poll = MIN_POLL_INTERVAL_MS
            .max(working * POLL_RATE_LIMIT_DIVISOR * 60_000 / self.max_requests_per_minute);
        let is_ready = self.is_account_confirmed && self.unreconciled_order_ids.is_empty();
        let actions = || {
            let own = self.active_orders().filter_map(|order| {
                let may_send = is_ready
                    && self.may_send_order(order)
                    && !self.has_identical_unresolved_order(order);
                let poll = match self.is_stream_healthy && order.state == OrderState::Working {
                    true => order.poll_interval_with_stream(poll),
                    false => poll,
                };
                let (at, action) = order.next_action(now, poll, may_send)?;
                Some((at, action, order))
            });
            let lookups = self.active_orders().filter_map(|order| {
                let at = order.next_lookup_at()?;
                let is_distinct = !self.has_identical_unresolved_order(order);
                is_distinct.then_some((at, OrderAction::LookUpStoredOrder, order))
            });
            let orphans = self
                .orphaned_exits_to_cancel()
                .map(|order| (0, OrderAction::CancelOrphanedExitLeg, order));
            let may = |action: OrderAction| {
                self.is_account_confirmed
                    || matches!(action, OrderAction::RefuseAfterSendDeadline(_))
            };
            own.chain(lookups)
                .chain(orphans)
                .filter(move |(_, action, _)| may(*action))
        };
        let due = actions().filter(|(at, ..)| *at <= now);
        // A position check must know of every order that the broker has.
        let needs_all_lookups = self.active_orders().any(|order| {
            order.state == OrderState::Queued && order.needs_position_check()
                || order.enlarged_stop_quantity().is_some()
        });
        if let Some((_, action, order)) = due.min_by_key(|(at, action, order)| {
            let priority = action_priority(*action, order.state);
            let is_lookup = *action == OrderAction::LookUpStoredOrder;
            if is_lookup && !needs_all_lookups && order.may_defer_lookup(now) {
                // Each start repeats the lookups, so they must not hold up the sends of older
                // orders, or the polls that those wait for.
                let priority = if is_ready { priority } else { u8::MAX };
                return (priority, order.created_at.max(*at), order.created_at);
            }
            // Within a priority, pick the longest overdue, so that no order starves.
            (priority, *at, order.created_at)
        }) {
            return NextAction::RunNow(order.id.clone(), action);
        }
        actions()
            .map(|(at, ..)| at)
            .min()
            .map_or(NextAction::Idle, NextAction::WaitUntil)
    }

    /// Returns whether an order may be sent, as far as halts are concerned.
    pub(crate) fn may_send_order(&self, order: &Order) -> bool {
        self.is_sending_allowed || self.is_flatten_order(&order.id)
    }

    /// Returns whether an order belongs to the current flatten job.
    pub(crate) fn is_flatten_order(&self, id: &str) -> bool {
        let prefix = self.flatten_order_id_prefix.as_deref();
        prefix.is_some_and(|prefix| id.starts_with(prefix))
    }

    /// Returns the id of an order whose send or replace deadline has passed, and the failure
    /// reason. Needs no broker request.
    pub(crate) fn next_overdue_order(&self, now: u64) -> Option<(String, String)> {
        let mut actions = self
            .active_orders()
            .filter_map(|order| Some((order, order.next_action_for_current_order(now, 0, false)?)));
        actions.find_map(|(order, (at, action))| match action {
            OrderAction::RefuseAfterSendDeadline(reason) if at <= now => {
                Some((order.id.clone(), order.append_send_delay_reason(reason)))
            }
            _ => None,
        })
    }

    /// Returns whether a queued order must wait because an identical order has an unknown outcome,
    /// at a broker that could not tell the two apart.
    pub(crate) fn has_identical_unresolved_order(&self, order: &Order) -> bool {
        let is_unknown = |other: &&Order| {
            let is_unknown = matches!(
                other.state,
                OrderState::SentUnconfirmed | OrderState::NeedsReview
            );
            is_unknown && other.id != order.id && other.is_indistinguishable_from(order)
        };
        let is_repeatable = self.broker_capabilities.deduplicates_by_client_id;
        !is_repeatable
            && (order.state == OrderState::Queued || order.needs_lookup())
            && self.active_orders().any(|it| is_unknown(&it))
    }

    /// Returns the broker ids that are known to belong to orders in this book.
    pub(crate) fn known_broker_order_ids(&self) -> HashSet<String> {
        let ids = self.orders.values().flat_map(Order::broker_ids);
        ids.map(str::to_owned).collect()
    }

    /// Records that an action is being started for an order.
    pub(crate) fn record_action_attempt(&mut self, id: &str, action: OrderAction, now: u64) {
        if let Some(order) = self.orders.get_mut(id) {
            order.record_action_attempt(action, now);
        }
    }

    /// Handles the result of polling an order (`None` if the broker does not have it). Returns the
    /// event to journal, if anything changed.
    pub(crate) fn on_poll_result(
        &mut self,
        id: &str,
        report: Option<OrderReport>,
        now: u64,
    ) -> Option<OrderEvent> {
        self.unreconciled_order_ids.remove(id);
        self.failed_poll_counts.remove(id);
        let order = self.orders.get_mut(id)?;
        let event = match report {
            Some(report) => order.on_found_at_broker(report, now),
            None => order.on_missing_at_broker(now),
        };
        if is_order_done(order, now) {
            self.orders.deactivate(id);
        }
        event
    }

    /// Requires a lookup at the broker before a new order is sent.
    pub(crate) fn require_lookup(&mut self, id: &str, now: u64) {
        if let Some(order) = self.orders.get_mut(id) {
            order.require_lookup_if_unsent(now);
        }
    }

    /// Handles the answer to a stored order's lookup. Returns `finding` if it is to be journaled.
    pub(crate) fn on_lookup_result(
        &mut self,
        id: &str,
        finding: Option<OrderEvent>,
    ) -> Option<OrderEvent> {
        self.orders
            .get_mut(id)
            .filter(|order| order.needs_lookup())?
            .finish_lookup();
        finding
    }

    /// Handles the result of polling one of the earlier broker orders that order `id` replaced.
    /// Returns the event to journal, if it has new fills.
    pub(crate) fn on_replaced_order_poll(
        &mut self,
        id: &str,
        index: usize,
        report: Option<OrderReport>,
        now: u64,
    ) -> Option<OrderEvent> {
        let order = self.orders.get_mut(id)?;
        let is_new = order.record_replaced_order_poll(index, report.as_ref());
        if is_order_done(order, now) {
            self.orders.deactivate(id);
        }
        report.filter(|_| is_new).map(OrderEvent::ReportedByBroker)
    }

    /// Handles the rejection of an in-place modification. Returns the event to journal, if any.
    pub(crate) fn on_modify_rejected(&mut self, id: &str, reason: String) -> Option<OrderEvent> {
        self.orders.get_mut(id)?.on_modify_rejected(reason)
    }

    /// Records that the broker cannot modify an order in place.
    pub(crate) fn on_modify_unsupported(&mut self, id: &str) {
        if let Some(order) = self.orders.get_mut(id) {
            order.on_modify_unsupported();
        }
    }

    /// Schedules an immediate poll of all open orders.
    pub(crate) fn schedule_poll_of_open_orders(&mut self) {
        self.orders.update_active(Order::schedule_immediate_poll);
    }

    /// Schedules an immediate poll of the order that a stream update refers to. Returns whether it
    /// is one of ours. Exits are matched by broker id, since the broker assigns their client ids.
    pub(crate) fn on_stream_update(&mut self, update: &OrderStreamUpdate<'_>) -> bool {
        let named = update.client_id.split('/').next().unwrap_or_default();
        let id = match self.order_ids_by_broker_id.get(update.broker_order_id) {
            Some(id) if !update.broker_order_id.is_empty() => id,
            _ => named,
        };
        let is_active = self.orders.is_active(id);
        let Some(order) = self.orders.get_mut(id) else {
            // The user may have replaced one of ours in the broker's app.
            self.orders.update_active(Order::reset_poll_backoff);
            return false;
        };
        if order.schedule_replaced_order_poll(update.broker_order_id) {
            self.orders.activate(id);
        } else if is_active || order.late_fill_possible_since().is_some() {
            order.schedule_immediate_poll();
            self.orders.activate(id);
        }
        true
    }

    /// Returns the ids of orders, with their exits, that finished before `at` and have no pending
    /// notification.
    pub(crate) fn order_ids_archivable_before(&self, at: u64) -> BTreeSet<String> {
        let waiting: HashSet<&str> = self
            .pending_notifications
            .iter()
            .map(|notification| &*notification.order_id)
            .collect();
        let is_done = |order: &Order| {
            order.state.is_final() && order.updated_at < at && !waiting.contains(&*order.id)
        };
        let entries = self.orders.values().filter(|order| !order.is_exit_leg);
        let mut over = BTreeSet::new();
        for order in entries.filter(|order| is_done(order)) {
            let exits = exit_order_ids(&order.id).map(|exit| self.orders.get(&exit));
            let exits = exits.into_iter().flatten();
            if exits.clone().all(is_done) {
                over.extend(exits.chain([order]).map(|order| order.id.clone()));
            }
        }
        over
    }

    /// Removes archived orders from memory.
    pub(crate) fn remove_archived_orders(&mut self, orders: &BTreeSet<String>) {
        for id in orders {
            self.orders.remove(id);
        }
        self.order_ids_by_broker_id
            .retain(|_, id| !orders.contains(id));
        self.gap_watches.retain(|id, _| !orders.contains(id));
        self.entry_ids_with_orphaned_exit
            .retain(|id| !orders.contains(id));
        self.pending_notifications
            .retain(|notification| !orders.contains(&notification.order_id));
    }

    /// Returns the map from broker ids to order ids.
    pub(crate) fn into_broker_id_map(self) -> HashMap<String, String> {
        self.order_ids_by_broker_id
    }

    pub(crate) fn find_order(&self, id: &str) -> Option<&Order> {
        self.orders.get(id)
    }

    /// Returns the number of orders working at the broker.
    pub(crate) fn working_order_count(&self) -> usize {
        let working = self
            .active_orders()
            .filter(|order| order.state == OrderState::Working);
        working.count()
    }

    /// Returns whether an unfinished order will make a further request by itself.
    pub(crate) fn has_pending_requests(&self) -> bool {
        self.unfinished_orders().any(|order| match order.state {
            OrderState::Queued => self.may_send_order(order) || order.needs_lookup(),
            state => state != OrderState::NeedsReview,
        })
    }

    /// Returns whether any order has a fill.
    pub(crate) fn has_traded(&self) -> bool {
        self.orders
            .values()
            .any(|order| !order.filled_quantity.is_zero())
    }

    /// Returns whether startup reconciliation of open orders is still in progress.
    pub(crate) fn is_reconciling(&self) -> bool {
        !self.unreconciled_order_ids.is_empty()
    }

    /// Returns the orders that are not in a final state, without scanning the finished ones.
    pub(crate) fn unfinished_orders(&self) -> impl Iterator<Item = &Order> {
        self.active_orders().filter(|order| !order.state.is_final())
    }

    pub(crate) fn orders(&self) -> impl Iterator<Item = &Order> {
        self.orders.values()
    }

    /// Returns the notifications not yet delivered to the user, oldest first.
    pub(crate) fn undelivered_notifications(&self) -> impl Iterator<Item = &OrderNotification> {
        self.pending_notifications.iter()
    }

    /// Returns the oldest notification not yet delivered to the user.
    pub(crate) fn next_notification(&self) -> Option<&OrderNotification> {
        self.pending_notifications.front()
    }

    /// Returns whether the order with this id was submitted with the same request, or `None` if the
    /// id is unused.
    pub(crate) fn matches_existing_request(
        &self,
        id: &str,
        request: &OrderRequest,
    ) -> Option<bool> {
        let order = self.orders.get(id)?;
        let original = order.original_request();
        // A retry has a later deadline but is still the same order.
        let request = OrderRequest {
            send_deadline_ms: original.send_deadline_ms,
            ..request.clone()
        };
        Some(*original == request)
    }
}

/// Returns whether an order is final and needs no further action.
fn is_order_done(order: &Order, now: u64) -> bool {
    order.state.is_final() && !order.needs_lookup() && order.next_action(now, 0, true).is_none()
}

/// Returns the priority of an action; lower values run first. The sequence is failures,
/// cancels and modifications, sends and polls of unconfirmed orders, and routine polls.
fn action_priority(action: OrderAction, state: OrderState) -> u8 {
    match action {
        OrderAction::RefuseAfterSendDeadline(_) | OrderAction::CancelOrphanedExitLeg => 0,
        OrderAction::Cancel | OrderAction::ModifyPricesInPlace => 1,
        OrderAction::Send
        | OrderAction::LookUpStoredOrder
        | OrderAction::CheckEnoughSharesToClose => 2,
        OrderAction::Poll | OrderAction::PollReplacedOrder(_)
            if state == OrderState::SentUnconfirmed =>
        {
            2
        }
        OrderAction::Poll | OrderAction::PollReplacedOrder(_) => 3,
    }
}

#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn journal_format_is_unchanged() {
        GoldenSamples::load("trader", "journal").assert_round_trip::<JournalRecord>();
    }
}
