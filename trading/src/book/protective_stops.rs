//! PURE: keeps the legs of brackets and pairs in step, and finds orphaned exits that have no
//! position left to close.
//!
//! A bracket's shares are inferred from its orders' quantities. A split makes that too few if the
//! broker had reduced the exits to the entry's fills unseen, if the entry was enlarged and then
//! ended partly filled, if an exit was partly filled before the split, or if both were before the
//! trader saw it.

use rust_decimal::Decimal;

use super::OrderBook;
use crate::order::{Order, OrderReport, OrderState};

/// Time that a broker is given to cancel one exit after the other has filled.
const OCO_CANCEL_GRACE_MS: u64 = 10_000;

impl OrderBook {
    /// Returns the id of a leg's bracket or pair, and any other id unchanged.
    pub(super) fn root_id<'a>(&self, id: &'a str) -> &'a str {
        let is_leg = self.orders.get(id).is_some_and(|order| order.is_exit_leg);
        id.rsplit_once('.')
            .filter(|_| is_leg)
            .map_or(id, |(root, _)| root)
    }

    /// Passes a change of a bracket or pair on to its stop. `filled` is the order's filled quantity
    /// before the change, and `requested` the new quantity that its user was waiting for.
    pub(super) fn update_stop_leg(
        &mut self,
        id: &str,
        filled: Decimal,
        requested: Option<Decimal>,
        at: u64,
    ) {
        let Some(root) = self.orders.get(id).filter(|it| it.has_exit_legs()) else {
            return;
        };
        let is_pair = root.request.oco_stop.is_some();
        let has_bought = !is_pair && root.filled_quantity > filled;
        let resized = requested.filter(|it| is_pair && *it == root.request.quantity);
        let [_, loss] = exit_order_ids(id);
        let Some(stop) = self.orders.get_mut(&loss) else {
            return;
        };
        if has_bought && stop.is_gap_dismissed() {
            stop.rearm_unprotected_warning();
        }
        if let Some(quantity) = resized {
            stop.follow_take_profit(quantity, at);
        }
    }

    /// Updates whether the bracket or pair `entry` has an orphaned exit.
    pub(super) fn update_orphan_tracking(&mut self, entry: &str) {
        match self.find_orphaned_exit_order(entry) {
            Some(_) => self.entry_ids_with_orphaned_exit.insert(entry.to_owned()),
            None => self.entry_ids_with_orphaned_exit.remove(entry),
        };
    }

    /// Copies a modified exit's prices to its entry order, so that a replacement of the entry gets
    /// the same exits.
    pub(super) fn copy_exit_prices_to_entry_order(&mut self, id: &str) {
        let exit = self.orders.get(id).filter(|order| order.is_exit_leg);
        let kind = exit.map(|exit| exit.request.order_type);
        if let Some((kind, (entry, name))) = kind.zip(id.rsplit_once('.'))
            && let Some(entry) = self.orders.get_mut(entry)
        {
            entry.set_exit_prices(name, kind);
        }
    }

    /// Returns an exit order that is still open although nothing is left to close or the user
    /// canceled the other exit, and the time at which that became so.
    fn find_orphaned_exit_order(&self, entry: &str) -> Option<(u64, &Order)> {
        let order = self.orders.get(entry)?;
        let (left, exits) = self.open_quantity_and_exits(entry)?;
        let (is_oco, is_over) = (order.request.oco_stop.is_some(), order.state.is_final());
        // An entry that is still working may open more.
        let is_closed = left <= Decimal::ZERO && (is_oco || is_over);
        let is_given_up =
            is_oco && (is_over && order.is_canceled_by_user() || order.awaits_oco_stop_cancel());
        let is_open = |exit: &&&Order| {
            let is_open_at_broker = exit
                .last_broker_report
                .as_ref()
                .is_some_and(OrderReport::is_open);
            is_open_at_broker && exit.state == OrderState::Working && !exit.is_canceled_by_user()
        };
        let open = *exits.iter().find(is_open)?;
        let since = exits.iter().map(|exit| exit.updated_at).max()?;
        (is_closed || is_given_up).then_some((since.max(order.updated_at), open))
    }

    /// Returns the orphaned exits to cancel, which could now only open a position. Every broker
    /// cancels one exit when the other fills, but not all document that the link survives a
    /// modification.
    pub(super) fn orphaned_exits_to_cancel(&self) -> impl Iterator<Item = &Order> {
        let all = self
            .entry_ids_with_orphaned_exit
            .iter()
            .filter_map(|entry| self.find_orphaned_exit_order(entry));
        let is_late =
            |(since, exit): &(u64, &Order)| exit.is_confirmed_since(since + OCO_CANCEL_GRACE_MS);
        all.filter(is_late).map(|(_, exit)| exit)
    }

    /// Returns the quantity that an order's exits still have to close, and the two exits. An OCO
    /// order is itself the take-profit; the broker reduces each leg by the other's fills.
    pub(super) fn open_quantity_and_exits(&self, entry: &str) -> Option<(Decimal, [&Order; 2])> {
        let order = self.orders.get(entry)?;
        let [profit, loss] = exit_order_ids(entry).map(|exit| self.orders.get(&exit));
        let loss = loss?;
        if order.request.oco_stop.is_some() {
            return Some((
                order.remaining_quantity().min(loss.remaining_quantity()),
                [order, loss],
            ));
        }
        let profit = profit?;
        let (before, after) = exit_sizes_around_split(order, profit, loss);
        let is_filled = order.state == OrderState::Filled;
        let has_grown = order.state.is_final() && after > before;
        // After a reduction or a split, the entry no longer tells the exits' size.
        let is_split = has_grown && (is_filled || before == order.filled_quantity)
            || is_filled && profit.shows_reverse_split() && loss.shows_reverse_split();
        if is_split || !loss.quantity_cut_since(0).is_zero() {
            return Some((
                profit.remaining_quantity().min(loss.remaining_quantity()),
                [profit, loss],
            ));
        }
        // Exits that are larger than the entry's fills still show the ratio of a split.
        let scaled = order
            .filled_quantity
            .saturating_mul(after)
            .checked_div(before);
        let opened = scaled
            .filter(|_| has_grown)
            .unwrap_or(order.filled_quantity);
        Some((
            opened - profit.filled_quantity - loss.filled_quantity,
            [profit, loss],
        ))
    }
}

/// Returns the size of a bracket's exits before any forward split, and now.
///
/// The exits of a partly filled entry have the size of either its request or its fills.
fn exit_sizes_around_split(entry: &Order, profit: &Order, loss: &Order) -> (Decimal, Decimal) {
    let (requested, filled) = (entry.request.quantity, entry.filled_quantity);
    let growths = [profit.growth(), loss.growth()].into_iter().flatten();
    let (from, to) = growths
        .reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))
        .unwrap_or_default();
    let follows_entry = to == requested && requested > entry.original_request().quantity;
    let was_sized_to_fills = !from.is_zero() && from <= filled && !follows_entry;
    let before = if was_sized_to_fills {
        filled
    } else {
        requested
    };
    // The broker reduces each exit by the other's fills, which must not hide a split.
    let size = |exit: &Order, other: &Order| match to > before {
        true => exit.request.quantity + other.filled_quantity,
        false => exit.request.quantity,
    };
    (before, size(profit, loss).min(size(loss, profit)))
}

/// Returns the ids of an order's take-profit and stop-loss exits.
pub(super) fn exit_order_ids(entry: &str) -> [String; 2] {
    ["profit", "loss"].map(|exit| format!("{entry}.{exit}"))
}
