//! PURE: the orders of one account, what their owner is still to be told, and what comes next.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque},
    num::NonZeroU32,
};

use serde::{Deserialize, Serialize};

use crate::order::{
    BrokerCapabilities, Order, OrderAction, OrderEvent, OrderNotification, OrderReport,
    OrderRequest, OrderState, StreamUpdate,
};

mod cover;
mod origin;
mod protective_stops;
mod reconcile;

use cover::RecentFill;
pub(crate) use origin::Origin;
use protective_stops::exit_ids;

/// From one look at an order that the broker has to the next, at least, in ms.
const MIN_POLL_INTERVAL_MS: u64 = 2_000;
/// What happened longer ago is no news, in ms.
const RECENT_WINDOW_MS: u64 = 24 * 3_600_000;
/// Of the requests that a broker allows, looks at such orders take one in so many.
const POLL_BUDGET_DIVISOR: u64 = 3;

/// What the journal holds.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct JournalRecord {
    /// In ms since 1970.
    pub(crate) at: u64,
    pub(crate) account: String,
    pub(crate) order: String,
    pub(crate) event: OrderEvent,
}

#[derive(Debug, Default)]
pub(crate) struct OrderBook {
    /// How many requests the broker allows in a minute.
    requests_per_minute: u64,
    /// What the broker can do.
    pub(crate) capabilities: BrokerCapabilities,
    orders: BTreeMap<String, Order>,
    /// Their ids, by every id that the broker has ever given them.
    broker_ids: HashMap<String, String>,
    /// Those of which something may still become.
    open: BTreeSet<String>,
    /// Those that have opened a position which their exits have not closed.
    open_brackets: BTreeSet<String>,
    /// Those whose exits have nothing left to close, and of which the broker has one open all the same.
    orphaned_brackets: BTreeSet<String>,
    /// Those that the broker must be asked about before anything new is sent: nobody knows what became of
    /// them while this program did not run.
    unreconciled: BTreeSet<String>,
    /// What was traded of late.
    recent_fills: Vec<RecentFill>,
    notifications: VecDeque<OrderNotification>,
    /// Whether anything new may be sent.
    pub(crate) may_send: bool,
    /// What the ids of orders begin with that close all positions: they are sent all the same.
    pub(crate) flatten_prefix: Option<String>,
    /// Whether the broker's account is the one that these orders are for. Before that it is asked nothing.
    pub(crate) is_confirmed: bool,
}

/// What is to be done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextAction {
    Run(String, OrderAction),
    /// Nothing until then.
    WaitUntil(u64),
    Idle,
}

impl OrderBook {
    pub(crate) fn new(requests_per_minute: NonZeroU32) -> Self {
        Self {
            requests_per_minute: u64::from(requests_per_minute.get()),
            ..Self::default()
        }
    }

    /// An order, from all that happened to it and to its entry.
    pub(crate) fn replay_order(records: &[JournalRecord], id: &str) -> Option<Order> {
        let mut book = Self::new(NonZeroU32::MIN);
        records.iter().for_each(|record| book.apply(record));
        book.orders.remove(id)
    }

    /// Takes in what happened.
    pub(crate) fn apply(&mut self, record: &JournalRecord) {
        if let OrderEvent::Notified(id) = &record.event {
            self.notifications
                .retain(|notification| notification.id != *id);
            return;
        }
        if let OrderEvent::Submitted(request) = &record.event {
            let mut order = Order::new(&record.order, request.clone(), record.at);
            order.capabilities = self.capabilities;
            self.orders.entry(record.order.clone()).or_insert(order);
        }
        let before = self.orders.get(&record.order);
        let before = before.and_then(|order| Some(order.last_report.as_ref()?.legs.clone()));
        let before = before.unwrap_or_default();
        self.apply_event(&record.order, &record.event, record.at);
        if let OrderEvent::Reported(report) = &record.event
            && let Some(order) = self.orders.get(&record.order)
            // It may have been replaced by this view.
            && order.last_report.as_ref().is_some_and(|last_report| last_report.id == report.id)
        {
            for (at, (exit, leg)) in order
                .exit_orders(record.at)
                .into_iter()
                .zip(&report.legs)
                .enumerate()
            {
                let id = exit.id.clone();
                if before.get(at) == Some(leg) && self.orders.contains_key(&id) {
                    // Its own looks are newer.
                    continue;
                }
                self.orders.entry(id.clone()).or_insert(exit);
                self.apply_event(&id, &OrderEvent::Reported(leg.clone()), record.at);
            }
        }
    }

    fn apply_event(&mut self, id: &str, event: &OrderEvent, at: u64) {
        let Some(order) = self.orders.get_mut(id) else {
            return;
        };
        let client_id = order.client_id();
        let notifications = order.apply(event, at);
        if let OrderEvent::Reported(report) = event {
            let reports = report.predecessor.as_deref().into_iter().chain([report]);
            let ids = reports.map(|report| (report.id.clone(), id.to_owned()));
            self.broker_ids.extend(ids);
        }
        // One that the broker itself has replaced is open, and so are its exits.
        let is_new = order.client_id() != client_id && order.state == OrderState::Queued;
        let is_replaced = is_new && order.has_exits();
        notifications
            .iter()
            .for_each(|notifications| self.record_recent_fill(notifications));
        self.notifications.extend(notifications);
        if is_replaced {
            // Another order is in its place, and will have exits of its own.
            for exit in exit_ids(id) {
                self.orders.remove(&exit);
                self.open.remove(&exit);
                self.unreconciled.remove(&exit);
                self.notifications
                    .retain(|notifications| notifications.order != exit);
            }
        }
        self.track_bracket(id);
        self.sync_exit_to_entry(id);
        let Some(order) = self.orders.get(id) else {
            return;
        };
        match is_done(order, at) {
            true => self.open.remove(id),
            false => self.open.insert(id.to_owned()),
        };
        if matches!(
            event,
            OrderEvent::Reported(_)
                | OrderEvent::Rejected(_)
                | OrderEvent::NotPlaced
                | OrderEvent::Ambiguous(_)
                | OrderEvent::ManuallyResolved(None)
        ) {
            self.unreconciled.remove(id);
        }
    }

    /// Those of which something may still become.
    fn open(&self) -> impl Iterator<Item = &Order> {
        self.open.iter().filter_map(|id| self.orders.get(id))
    }

    /// All that was known before the start is taken in.
    pub(crate) fn finish_replay(&mut self, now: u64) {
        let orders = &self.orders;
        self.open.retain(|id| {
            let order = orders.get(id);
            order.is_some_and(|order| !is_done(order, now))
        });
        let may_wait = |id: &&String| {
            let state = self.orders.get(*id).map(|order| order.state);
            matches!(state, Some(OrderState::Unknown | OrderState::Working))
        };
        self.unreconciled = self.open.iter().filter(may_wait).cloned().collect();
    }

    pub(crate) fn next_action(&self, now: u64) -> NextAction {
        let working = self
            .open()
            .filter(|order| order.state == OrderState::Working)
            .count() as u64;
        let poll = MIN_POLL_INTERVAL_MS
            .max(working * POLL_BUDGET_DIVISOR * 60_000 / self.requests_per_minute);
        let is_ready = self.is_confirmed && self.unreconciled.is_empty();
        let actions = || {
            let own = self.open().filter_map(|order| {
                let may_send =
                    is_ready && self.may_send_order(order) && !self.has_unresolved_duplicate(order);
                let (at, action) = order.next_action(now, poll, may_send)?;
                Some((at, action, order))
            });
            let unprotected = self.unprotected(now);
            let unprotected = unprotected
                .map(|(at, order, held)| (at, OrderAction::CheckUnprotected(held), order));
            let orphans = self
                .orphaned_exits()
                .map(|order| (0, OrderAction::CancelOrphan, order));
            let may =
                |action: OrderAction| self.is_confirmed || matches!(action, OrderAction::Refuse(_));
            own.chain(unprotected)
                .chain(orphans)
                .filter(move |(_, action, _)| may(*action))
        };
        let due = actions().filter(|(at, ..)| *at <= now);
        if let Some((_, action, order)) = due.min_by_key(|(at, action, order)| {
            // Whoever has waited longest, so that none is forgotten.
            (priority(*action, order.state), *at, order.created_at)
        }) {
            return NextAction::Run(order.id.clone(), action);
        }
        actions()
            .map(|(at, ..)| at)
            .min()
            .map_or(NextAction::Idle, NextAction::WaitUntil)
    }

    /// Whether an order may be sent now, as far as nobody has halted it.
    pub(crate) fn may_send_order(&self, order: &Order) -> bool {
        self.may_send || self.is_flatten_order(&order.id)
    }

    /// Whether an order is one of those that close all positions.
    pub(crate) fn is_flatten_order(&self, id: &str) -> bool {
        let prefix = self.flatten_prefix.as_deref();
        prefix.is_some_and(|prefix| id.starts_with(prefix))
    }

    /// An order that waits for something that is too late now, and why it fails. For that no broker is asked.
    pub(crate) fn next_overdue(&self, now: u64) -> Option<(String, String)> {
        let mut actions = self
            .open()
            .filter_map(|order| Some((order, order.current_action(now, 0, false)?)));
        actions.find_map(|(order, (at, action))| match action {
            OrderAction::Refuse(reason) if at <= now => {
                Some((order.id.clone(), order.with_delay_reason(reason)))
            }
            _ => None,
        })
    }

    /// Whether it is not known what became of another order that looks the same to the broker.
    pub(crate) fn has_unresolved_duplicate(&self, order: &Order) -> bool {
        let is_unknown = |other: &&Order| {
            let is_unknown = matches!(other.state, OrderState::Unknown | OrderState::NeedsReview);
            is_unknown && other.id != order.id && other.is_indistinguishable_from(order)
        };
        let is_repeatable = self.capabilities.has_idempotent_orders;
        !is_repeatable && order.state == OrderState::Queued && self.open().any(|it| is_unknown(&it))
    }

    /// The orders at the broker that are known to be one of these.
    pub(crate) fn claimed_broker_ids(&self) -> HashSet<String> {
        let ids = self.orders.values().flat_map(Order::broker_ids);
        ids.map(str::to_owned).collect()
    }

    /// Takes in that the broker is being asked for something.
    pub(crate) fn record_attempt(&mut self, id: &str, action: OrderAction, now: u64) {
        if let Some(order) = self.orders.get_mut(id) {
            order.record_attempt(action, now);
        }
    }

    /// Takes in what the broker said of an order; gives what is new.
    pub(crate) fn on_poll_result(
        &mut self,
        id: &str,
        report: Option<OrderReport>,
        now: u64,
    ) -> Option<OrderEvent> {
        self.unreconciled.remove(id);
        let order = self.orders.get_mut(id)?;
        let event = match report {
            Some(report) => order.on_found(report, now),
            None => order.on_missing(now),
        };
        if is_done(order, now) {
            self.open.remove(id);
        }
        event
    }

    /// Takes in what the broker said of an order that one has been before; gives what is new.
    pub(crate) fn on_predecessor_poll(
        &mut self,
        id: &str,
        index: usize,
        report: Option<OrderReport>,
        now: u64,
    ) -> Option<OrderEvent> {
        let order = self.orders.get_mut(id)?;
        let is_new = order.record_predecessor_poll(index, report.as_ref());
        if is_done(order, now) {
            self.open.remove(id);
        }
        report.filter(|_| is_new).map(OrderEvent::Reported)
    }

    /// The broker does not change an order in place.
    pub(crate) fn on_modify_rejected(&mut self, id: &str, reason: String) {
        if let Some(order) = self.orders.get_mut(id) {
            order.on_modify_rejected(reason);
        }
    }

    /// Has the broker asked at once about all orders.
    pub(crate) fn poll_all_now(&mut self) {
        for open in &self.open {
            if let Some(order) = self.orders.get_mut(open) {
                order.poll_now();
            }
        }
    }

    /// Has the broker asked at once about an order to which something has happened; says whether it is one of
    /// these. Exits have names that only the broker knows.
    pub(crate) fn on_stream_update(&mut self, update: &StreamUpdate<'_>) -> bool {
        let order_id = update.client_id.split('/').next().unwrap_or_default();
        let matches_update = |order: &Order| {
            let report = order.last_report.as_ref();
            order.id == order_id || report.is_some_and(|report| report.id == update.broker_id)
        };
        for open in &self.open {
            let Some(order) = self.orders.get_mut(open) else {
                continue;
            };
            if order.poll_predecessor_now(update.broker_id) {
                return true;
            }
            if matches_update(order) {
                order.poll_now();
                return true;
            }
        }
        // It has ended, and something has happened to it all the same.
        let order = match self.orders.contains_key(order_id) {
            true => self.orders.get_mut(order_id),
            false => self.orders.values_mut().find(|order| matches_update(order)),
        };
        let Some(order) = order else {
            return false;
        };
        if order.late_fill_possible_since().is_some() {
            order.poll_now();
            self.open.insert(order.id.clone());
        }
        true
    }

    /// The orders that ended before this time and that nobody waits for, with their exits.
    pub(crate) fn archivable_before(&self, at: u64) -> BTreeSet<String> {
        let waiting: HashSet<&str> = self
            .notifications
            .iter()
            .map(|notification| &*notification.order)
            .collect();
        let is_done = |order: &Order| {
            order.state.is_final() && order.updated_at < at && !waiting.contains(&*order.id)
        };
        let entries = self.orders.values().filter(|order| !order.is_leg);
        let mut over = BTreeSet::new();
        for order in entries.filter(|order| is_done(order)) {
            let exits = exit_ids(&order.id).map(|exit| self.orders.get(&exit));
            let exits = exits.into_iter().flatten();
            if exits.clone().all(is_done) {
                over.extend(exits.chain([order]).map(|order| order.id.clone()));
            }
        }
        over
    }

    /// Forgets orders.
    pub(crate) fn forget(&mut self, orders: &BTreeSet<String>) {
        self.orders.retain(|id, _| !orders.contains(id));
        self.broker_ids.retain(|_, id| !orders.contains(id));
        self.open.retain(|id| !orders.contains(id));
        self.open_brackets.retain(|id| !orders.contains(id));
        self.orphaned_brackets.retain(|id| !orders.contains(id));
        self.notifications
            .retain(|notification| !orders.contains(&notification.order));
    }

    /// The ids of the orders, by the broker's ids.
    pub(crate) fn into_broker_ids(self) -> HashMap<String, String> {
        self.broker_ids
    }

    pub(crate) fn order(&self, id: &str) -> Option<&Order> {
        self.orders.get(id)
    }

    /// How many orders wait at the broker.
    pub(crate) fn working_count(&self) -> usize {
        let working = self
            .open()
            .filter(|order| order.state == OrderState::Working);
        working.count()
    }

    /// Whether anything was traded.
    pub(crate) fn has_traded(&self) -> bool {
        self.orders.values().any(|order| !order.filled.is_zero())
    }

    /// Whether it is still asked what became of open orders while this program did not run.
    pub(crate) fn is_reconciling(&self) -> bool {
        !self.unreconciled.is_empty()
    }

    /// Those of which something may still come, without a look at all that have ended.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = &Order> {
        self.open().filter(|order| !order.state.is_final())
    }

    pub(crate) fn orders(&self) -> impl Iterator<Item = &Order> {
        self.orders.values()
    }

    /// What its owner is to be told next.
    pub(crate) fn next_notification(&self) -> Option<&OrderNotification> {
        self.notifications.front()
    }

    /// Whether an order with this id wants the same.
    pub(crate) fn matches_existing(&self, id: &str, request: &OrderRequest) -> Option<bool> {
        let order = self.orders.get(id)?;
        let original = order.original_request();
        // When it was asked for does not make it another.
        let request = OrderRequest {
            valid_until: original.valid_until,
            ..request.clone()
        };
        Some(*original == request)
    }
}

/// Whether nothing more is to be done for an order.
fn is_done(order: &Order, now: u64) -> bool {
    order.state.is_final() && order.next_action(now, 0, true).is_none()
}

/// What is done first: what ends something, then what is new or unknown.
fn priority(action: OrderAction, state: OrderState) -> u8 {
    match action {
        OrderAction::Refuse(_) | OrderAction::CheckUnprotected(_) | OrderAction::CancelOrphan => 0,
        OrderAction::Cancel | OrderAction::Modify => 1,
        OrderAction::Send | OrderAction::CheckCover => 2,
        OrderAction::Poll | OrderAction::PollPredecessor(_) if state == OrderState::Unknown => 2,
        OrderAction::Poll | OrderAction::PollPredecessor(_) => 3,
    }
}

#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn journal_format_is_unchanged() {
        Samples::load("trader", "journal").assert_round_trip::<JournalRecord>();
    }
}
