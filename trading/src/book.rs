//! PURE: the orders of one account, what their owner is still to be told, and what comes next.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque},
    num::NonZeroU32,
};

use serde::{Deserialize, Serialize};

use crate::order::{Capabilities, Event, News, Order, State, Step, Touched, View, Wish};

mod cover;
mod origin;
mod protective_stops;
mod reconcile;

use cover::Trade;
pub(crate) use origin::Origin;
use protective_stops::exits;

/// From one look at an order that the broker has to the next, at least, in ms.
const POLL: u64 = 2_000;
/// What happened longer ago is no news, in ms.
const NEW: u64 = 24 * 3_600_000;
/// Of the requests that a broker allows, looks at such orders take one in so many.
const SHARE: u64 = 3;

/// What the journal holds.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Record {
    /// In ms since 1970.
    pub(crate) at: u64,
    pub(crate) account: String,
    pub(crate) order: String,
    pub(crate) event: Event,
}

#[derive(Debug, Default)]
pub(crate) struct Book {
    /// How many requests the broker allows in a minute.
    rate: u64,
    /// What the broker can do.
    pub(crate) capabilities: Capabilities,
    orders: BTreeMap<String, Order>,
    /// Their ids, by every id that the broker has ever given them.
    broker_ids: HashMap<String, String>,
    /// Those of which something may still become.
    open: BTreeSet<String>,
    /// Those that have opened a position which their exits have not closed.
    guarded: BTreeSet<String>,
    /// Those whose exits have nothing left to close, and of which the broker has one open all the same.
    spare: BTreeSet<String>,
    /// Those that the broker must be asked about before anything new is sent: nobody knows what became of
    /// them while this program did not run.
    unsettled: BTreeSet<String>,
    /// What was traded of late.
    trades: Vec<Trade>,
    news: VecDeque<News>,
    /// Whether anything new may be sent.
    pub(crate) may_send: bool,
    /// What the ids of orders begin with that close all positions: they are sent all the same.
    pub(crate) leaves: Option<String>,
    /// Whether the broker's account is the one that these orders are for. Before that it is asked nothing.
    pub(crate) is_confirmed: bool,
}

/// What is to be done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Do(String, Step),
    /// Nothing until then.
    At(u64),
    Nothing,
}

impl Book {
    pub(crate) fn new(rate: NonZeroU32) -> Self {
        Self {
            rate: u64::from(rate.get()),
            ..Self::default()
        }
    }

    /// An order, from all that happened to it and to its entry.
    pub(crate) fn retold(records: &[Record], id: &str) -> Option<Order> {
        let mut book = Self::new(NonZeroU32::MIN);
        records.iter().for_each(|record| book.apply(record));
        book.orders.remove(id)
    }

    /// Takes in what happened.
    pub(crate) fn apply(&mut self, record: &Record) {
        if let Event::Told(id) = &record.event {
            self.news.retain(|news| news.id != *id);
            return;
        }
        if let Event::Wanted(wish) = &record.event {
            let mut order = Order::new(&record.order, wish.clone(), record.at);
            order.capabilities = self.capabilities;
            self.orders.entry(record.order.clone()).or_insert(order);
        }
        let before = self.orders.get(&record.order);
        let before = before.and_then(|order| Some(order.seen.as_ref()?.legs.clone()));
        let before = before.unwrap_or_default();
        self.happened(&record.order, &record.event, record.at);
        if let Event::Seen(view) = &record.event
            && let Some(order) = self.orders.get(&record.order)
            // It may have been replaced by this view.
            && order.seen.as_ref().is_some_and(|seen| seen.id == view.id)
        {
            for (at, (exit, leg)) in order
                .exits(record.at)
                .into_iter()
                .zip(&view.legs)
                .enumerate()
            {
                let id = exit.id.clone();
                if before.get(at) == Some(leg) && self.orders.contains_key(&id) {
                    // Its own looks are newer.
                    continue;
                }
                self.orders.entry(id.clone()).or_insert(exit);
                self.happened(&id, &Event::Seen(leg.clone()), record.at);
            }
        }
    }

    fn happened(&mut self, id: &str, event: &Event, at: u64) {
        let Some(order) = self.orders.get_mut(id) else {
            return;
        };
        let name = order.name();
        let news = order.apply(event, at);
        if let Event::Seen(view) = event {
            let views = view.after.as_deref().into_iter().chain([view]);
            let ids = views.map(|view| (view.id.clone(), id.to_owned()));
            self.broker_ids.extend(ids);
        }
        // One that the broker itself has replaced is open, and so are its exits.
        let is_new = order.name() != name && order.state == State::Queued;
        let is_replaced = is_new && order.has_exits();
        news.iter().for_each(|news| self.traded(news));
        self.news.extend(news);
        if is_replaced {
            // Another order is in its place, and will have exits of its own.
            for exit in exits(id) {
                self.orders.remove(&exit);
                self.open.remove(&exit);
                self.unsettled.remove(&exit);
                self.news.retain(|news| news.order != exit);
            }
        }
        self.guard(id);
        self.remember(id);
        let Some(order) = self.orders.get(id) else {
            return;
        };
        match is_over(order, at) {
            true => self.open.remove(id),
            false => self.open.insert(id.to_owned()),
        };
        if matches!(
            event,
            Event::Seen(_)
                | Event::Rejected(_)
                | Event::NotPlaced
                | Event::Several(_)
                | Event::Settled(None)
        ) {
            self.unsettled.remove(id);
        }
    }

    /// Those of which something may still become.
    fn open(&self) -> impl Iterator<Item = &Order> {
        self.open.iter().filter_map(|id| self.orders.get(id))
    }

    /// All that was known before the start is taken in.
    pub(crate) fn loaded(&mut self, now: u64) {
        let orders = &self.orders;
        self.open.retain(|id| {
            let order = orders.get(id);
            order.is_some_and(|order| !is_over(order, now))
        });
        let may_wait = |id: &&String| {
            let state = self.orders.get(*id).map(|order| order.state);
            matches!(state, Some(State::Unknown | State::Working))
        };
        self.unsettled = self.open.iter().filter(may_wait).cloned().collect();
    }

    pub(crate) fn next(&self, now: u64) -> Next {
        let working = self
            .open()
            .filter(|order| order.state == State::Working)
            .count() as u64;
        let poll = POLL.max(working * SHARE * 60_000 / self.rate);
        let is_ready = self.is_confirmed && self.unsettled.is_empty();
        let steps = || {
            let own = self.open().filter_map(|order| {
                let may_send = is_ready && self.may_leave(order) && !self.is_in_doubt(order);
                let (at, step) = order.next(now, poll, may_send)?;
                Some((at, step, order))
            });
            let bare = self.unprotected(now);
            let bare = bare.map(|(at, order, held)| (at, Step::Warn(held), order));
            let spare = self.left_over().map(|order| (0, Step::Drop, order));
            let may = |step: Step| self.is_confirmed || matches!(step, Step::Refuse(_));
            own.chain(bare)
                .chain(spare)
                .filter(move |(_, step, _)| may(*step))
        };
        let due = steps().filter(|(at, ..)| *at <= now);
        if let Some((_, step, order)) = due.min_by_key(|(at, step, order)| {
            // Whoever has waited longest, so that none is forgotten.
            (rank(*step, order.state), *at, order.created)
        }) {
            return Next::Do(order.id.clone(), step);
        }
        steps()
            .map(|(at, ..)| at)
            .min()
            .map_or(Next::Nothing, Next::At)
    }

    /// Whether an order may be sent now, as far as nobody has halted it.
    pub(crate) fn may_leave(&self, order: &Order) -> bool {
        self.may_send || self.closes(&order.id)
    }

    /// Whether an order is one of those that close all positions.
    pub(crate) fn closes(&self, id: &str) -> bool {
        let prefix = self.leaves.as_deref();
        prefix.is_some_and(|prefix| id.starts_with(prefix))
    }

    /// An order that waits for something that is too late now, and why it fails. For that no broker is asked.
    pub(crate) fn overdue(&self, now: u64) -> Option<(String, String)> {
        let mut steps = self
            .open()
            .filter_map(|order| Some((order, order.step(now, 0, false)?)));
        steps.find_map(|(order, (at, step))| match step {
            Step::Refuse(why) if at <= now => Some((order.id.clone(), order.too_late(why))),
            _ => None,
        })
    }

    /// Whether it is not known what became of another order that looks the same to the broker.
    pub(crate) fn is_in_doubt(&self, order: &Order) -> bool {
        let is_unknown = |other: &&Order| {
            let is_unknown = matches!(other.state, State::Unknown | State::AskPerson);
            is_unknown && other.id != order.id && other.is_like(order)
        };
        let is_repeatable = self.capabilities.is_repeatable;
        !is_repeatable && order.state == State::Queued && self.open().any(|it| is_unknown(&it))
    }

    /// The orders at the broker that are known to be one of these.
    pub(crate) fn taken(&self) -> HashSet<String> {
        let ids = self.orders.values().flat_map(Order::broker_ids);
        ids.map(str::to_owned).collect()
    }

    /// Takes in that the broker is being asked for something.
    pub(crate) fn asks(&mut self, id: &str, step: Step, now: u64) {
        if let Some(order) = self.orders.get_mut(id) {
            order.asks(step, now);
        }
    }

    /// Takes in what the broker said of an order; gives what is new.
    pub(crate) fn looked(&mut self, id: &str, view: Option<View>, now: u64) -> Option<Event> {
        self.unsettled.remove(id);
        let order = self.orders.get_mut(id)?;
        let event = match view {
            Some(view) => order.is_there(view, now),
            None => order.is_missing(now),
        };
        if is_over(order, now) {
            self.open.remove(id);
        }
        event
    }

    /// Takes in what the broker said of an order that one has been before; gives what is new.
    pub(crate) fn recalled(
        &mut self,
        id: &str,
        which: usize,
        view: Option<View>,
        now: u64,
    ) -> Option<Event> {
        let order = self.orders.get_mut(id)?;
        let is_new = order.is_recalled(which, view.as_ref());
        if is_over(order, now) {
            self.open.remove(id);
        }
        view.filter(|_| is_new).map(Event::Seen)
    }

    /// The broker does not change an order in place.
    pub(crate) fn is_unchanged(&mut self, id: &str, why: String) {
        if let Some(order) = self.orders.get_mut(id) {
            order.is_unchanged(why);
        }
    }

    /// Has the broker asked at once about all orders.
    pub(crate) fn look_soon(&mut self) {
        for open in &self.open {
            if let Some(order) = self.orders.get_mut(open) {
                order.look_soon();
            }
        }
    }

    /// Has the broker asked at once about an order to which something has happened; says whether it is one of
    /// these. Exits have names that only the broker knows.
    pub(crate) fn touch(&mut self, touched: &Touched<'_>) -> bool {
        let named = touched.name.split('/').next().unwrap_or_default();
        let is_it = |order: &Order| {
            let seen = order.seen.as_ref();
            order.id == named || seen.is_some_and(|seen| seen.id == touched.id)
        };
        for open in &self.open {
            let Some(order) = self.orders.get_mut(open) else {
                continue;
            };
            if order.recall_soon(touched.id) {
                return true;
            }
            if is_it(order) {
                order.look_soon();
                return true;
            }
        }
        // It has ended, and something has happened to it all the same.
        let order = match self.orders.contains_key(named) {
            true => self.orders.get_mut(named),
            false => self.orders.values_mut().find(|order| is_it(order)),
        };
        let Some(order) = order else {
            return false;
        };
        if order.may_be_filled().is_some() {
            order.look_soon();
            self.open.insert(order.id.clone());
        }
        true
    }

    /// The orders that ended before this time and that nobody waits for, with their exits.
    pub(crate) fn ended_before(&self, at: u64) -> BTreeSet<String> {
        let waiting: HashSet<&str> = self.news.iter().map(|news| &*news.order).collect();
        let is_over = |order: &Order| {
            order.state.is_final() && order.updated < at && !waiting.contains(&*order.id)
        };
        let entries = self.orders.values().filter(|order| !order.is_leg);
        let mut over = BTreeSet::new();
        for order in entries.filter(|order| is_over(order)) {
            let exits = exits(&order.id).map(|exit| self.orders.get(&exit));
            let exits = exits.into_iter().flatten();
            if exits.clone().all(is_over) {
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
        self.guarded.retain(|id| !orders.contains(id));
        self.spare.retain(|id| !orders.contains(id));
        self.news.retain(|news| !orders.contains(&news.order));
    }

    /// The ids of the orders, by the broker's ids.
    pub(crate) fn into_broker_ids(self) -> HashMap<String, String> {
        self.broker_ids
    }

    pub(crate) fn order(&self, id: &str) -> Option<&Order> {
        self.orders.get(id)
    }

    /// How many orders wait at the broker.
    pub(crate) fn open_orders(&self) -> usize {
        let working = self.open().filter(|order| order.state == State::Working);
        working.count()
    }

    /// Whether anything was traded.
    pub(crate) fn has_traded(&self) -> bool {
        self.orders.values().any(|order| !order.filled.is_zero())
    }

    /// Whether it is still asked what became of open orders while this program did not run.
    pub(crate) fn is_settling(&self) -> bool {
        !self.unsettled.is_empty()
    }

    /// Those of which something may still come, without a look at all that have ended.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = &Order> {
        self.open().filter(|order| !order.state.is_final())
    }

    pub(crate) fn orders(&self) -> impl Iterator<Item = &Order> {
        self.orders.values()
    }

    /// What its owner is to be told next.
    pub(crate) fn news(&self) -> Option<&News> {
        self.news.front()
    }

    /// Whether an order with this id wants the same.
    pub(crate) fn knows(&self, id: &str, wish: &Wish) -> Option<bool> {
        let order = self.orders.get(id)?;
        let first = order.first_wish();
        // When it was asked for does not make it another.
        let wish = Wish {
            valid_until: first.valid_until,
            ..wish.clone()
        };
        Some(*first == wish)
    }
}

/// Whether nothing more is to be done for an order.
fn is_over(order: &Order, now: u64) -> bool {
    order.state.is_final() && order.next(now, 0, true).is_none()
}

/// What is done first: what ends something, then what is new or unknown.
fn rank(step: Step, state: State) -> u8 {
    match step {
        Step::Refuse(_) | Step::Warn(_) | Step::Drop => 0,
        Step::Cancel | Step::Change => 1,
        Step::Send | Step::Compare => 2,
        Step::Look | Step::Recall(_) if state == State::Unknown => 2,
        Step::Look | Step::Recall(_) => 3,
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
        Samples::load("trader", "journal").assert_round_trip::<Record>();
    }
}
