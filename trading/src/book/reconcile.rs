//! PURE: the broker's lists of orders, and what follows from them.

use std::collections::{HashMap, HashSet};

use rust_decimal::Decimal;

use super::{Book, NEW};
use crate::order::{Event, Listed, Order, Standing, View};

impl Book {
    /// What of a list is none of these orders.
    pub(crate) fn strange(&self, mut listed: Vec<Listed>) -> Vec<Listed> {
        let all = self.orders.values();
        let (ids, names): (Vec<_>, Vec<_>) = all.partition(|order| order.seen.is_some());
        let ids = ids.into_iter().filter_map(|order| order.seen.as_ref());
        let ids: HashSet<&str> = ids.map(|seen| seen.id.as_str()).collect();
        let pairs = self.orders.values();
        let pairs = pairs.filter(|order| order.wish.or_stop.is_some());
        let names = names.into_iter().map(Order::name);
        let names: HashSet<String> = names.chain(pairs.map(Order::stop_name)).collect();
        listed.retain(|listed| {
            let replaced = listed.replaces.as_deref().unwrap_or_default();
            !ids.contains(&*listed.view.id)
                && !ids.contains(replaced)
                && !names.contains(&listed.name)
        });
        listed
    }

    /// Takes in which orders the broker has as open: nothing is unknown of those.
    pub(crate) fn settle(&mut self, open: &[Listed]) {
        let open: HashSet<&str> = open.iter().map(|listed| &*listed.view.id).collect();
        let orders = &self.orders;
        self.unsettled.retain(|id| {
            let seen = orders.get(id).and_then(|order| order.seen.as_ref());
            seen.is_none_or(|seen| !open.contains(&*seen.id))
        });
    }

    /// Takes in what a list has of orders that have ended; gives what is new.
    pub(crate) fn reviewed(&mut self, listed: &[Listed], now: u64) -> Vec<(String, Event)> {
        let listed = listed.iter().map(|listed| (&*listed.view.id, listed));
        let listed: HashMap<&str, &Listed> = listed.collect();
        let late = self.orders.values().flat_map(|order| {
            let former = order.filled_late(|id| Some(&listed.get(id)?.view));
            former.map(|view| (order.id.clone(), Event::Seen(view)))
        });
        let late: Vec<_> = late.collect();
        let new = self.orders.values_mut().filter_map(|order| {
            let seen = order.seen.as_ref()?;
            let listed = listed.get(&*seen.id)?;
            // Where its exits are not known yet, a look finds them: after its end, nobody would.
            if order.has_exits() && seen.legs.is_empty() {
                return None;
            }
            let earlier = seen.replaced.as_ref();
            let earlier = earlier.map_or((Decimal::ZERO, Decimal::ZERO), |it| (it.filled, it.cost));
            let filled = earlier.0 + listed.view.filled;
            let is_whole = listed.view.standing == Standing::Filled && filled > seen.filled;
            let last = if is_whole { &listed.view } else { seen };
            let view = View {
                standing: last.standing,
                status: last.status.clone(),
                now: listed.view.now.clone().or_else(|| seen.now.clone()),
                filled,
                filled_at: match filled > seen.filled {
                    true => listed.view.filled_at,
                    false => seen.filled_at,
                },
                cost: earlier.1 + listed.view.cost,
                ..seen.clone()
            };
            // What it has replaced is not in the list.
            let is_whole = seen.replaced.is_some() || listed.replaces.is_none();
            let event = is_whole.then(|| order.is_there(view, now))??;
            Some((order.id.clone(), event))
        });
        late.into_iter().chain(new).collect()
    }

    /// Whether an order has ended within a day: it may have been filled all the same.
    pub(crate) fn has_ended_lately(&self, now: u64) -> bool {
        let ended = self.orders.values().filter_map(Order::ended);
        ended.max().is_some_and(|ended| now < ended + NEW)
    }
}
