//! PURE: the orders of a book, by id.

use std::collections::BTreeMap;

use crate::order::Order;

/// All orders, and the *active* ones among them: those that may still change or need an action.
/// Scheduling visits every active order, so that takes no lookup by id.
#[derive(Debug, Default)]
pub(super) struct OrderTable {
    orders: Vec<Order>,
    /// Indexes into `orders`, by id.
    all: BTreeMap<String, usize>,
    /// The entries of `all` that are active.
    active: BTreeMap<String, usize>,
}

impl OrderTable {
    pub(super) fn get(&self, id: &str) -> Option<&Order> {
        Some(&self.orders[*self.all.get(id)?])
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Order> {
        Some(&mut self.orders[*self.all.get(id)?])
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.all.contains_key(id)
    }

    /// Adds an inactive order, unless its id is in use.
    pub(super) fn insert_if_new(&mut self, order: Order) {
        self.all.entry(order.id.clone()).or_insert_with(|| {
            self.orders.push(order);
            self.orders.len() - 1
        });
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Order> {
        let index = self.all.remove(id)?;
        self.active.remove(id);
        let removed = self.orders.swap_remove(index);
        if let Some(moved) = self.orders.get(index) {
            let entries = [self.all.get_mut(&moved.id), self.active.get_mut(&moved.id)];
            entries.into_iter().flatten().for_each(|it| *it = index);
        }
        if self.orders.len() < self.orders.capacity() / 4 {
            self.orders.shrink_to_fit();
        }
        Some(removed)
    }

    /// Returns all orders, sorted by id.
    pub(super) fn values(&self) -> impl Iterator<Item = &Order> {
        self.all.values().map(|index| &self.orders[*index])
    }

    /// Returns all orders, unsorted.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Order> {
        self.orders.iter_mut()
    }

    /// Returns the active orders, sorted by id.
    pub(super) fn active(&self) -> impl Iterator<Item = &Order> {
        self.active.values().map(|index| &self.orders[*index])
    }

    pub(super) fn is_active(&self, id: &str) -> bool {
        self.active.contains_key(id)
    }

    pub(super) fn activate(&mut self, id: &str) {
        if !self.is_active(id)
            && let Some(index) = self.all.get(id)
        {
            self.active.insert(id.to_owned(), *index);
        }
    }

    pub(super) fn deactivate(&mut self, id: &str) {
        self.active.remove(id);
    }

    pub(super) fn deactivate_if(&mut self, is_done: impl Fn(&Order) -> bool) {
        self.active
            .retain(|_, index| !is_done(&self.orders[*index]));
    }

    pub(super) fn update_active(&mut self, update: impl Fn(&mut Order)) {
        for index in self.active.values() {
            update(&mut self.orders[*index]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::order::OrderRequest;

    #[test]
    fn removal_leaves_other_orders_in_place() {
        let mut table = OrderTable::default();
        for id in ["d", "c", "b", "a", "a"] {
            table.insert_if_new(Order::new(id, OrderRequest::default(), 0));
        }
        table.activate("a");
        table.activate("d");
        assert_eq!(table.remove("d").unwrap().id, "d");
        assert!(table.values().map(|it| &*it.id).eq(["a", "b", "c"]));
        assert!(table.active().map(|it| &*it.id).eq(["a"]));
    }
}
