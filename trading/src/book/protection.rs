//! PURE: compares the broker's positions with the open orders. Finds exits that have lost their
//! shares, and decides each time afresh what to do about them.
//!
//! A list of positions may lag or be empty, so an exit is cut only as far as trades confirm it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rust_decimal::Decimal;

use super::{
    OrderBook,
    evidence::{Evidence, Trade},
    exits::{Exit, PositionKey, closes, is_resting},
    positions::MAX_POSITION_UPDATE_LAG_MS,
};
use crate::order::{ExcessExit, ExitRemedy, ListedOrder, Order, OrderEvent};

/// Minimum time between the two lists of positions that must both show an excess.
const EXCESS_CONFIRMATION_MS: u64 = 4_000;
/// Longest wait for trading in a symbol to settle. After that, the user is told of the excess.
const MAX_SETTLING_MS: u64 = 2 * MAX_POSITION_UPDATE_LAG_MS;
/// Time for which an unfinished remedy gets frequent reviews, and outlasts inconclusive ones.
const REMEDY_PATIENCE_MS: u64 = 180_000;

/// Finding that withdraws an earlier one.
const NO_EXCESS: ExcessExit = ExcessExit {
    excess: Decimal::ZERO,
    remedy: ExitRemedy::Notify,
};

/// A number of shares at a time. Negative for a sale or a short position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharesAt {
    pub(crate) quantity: Decimal,
    pub(crate) at: u64,
}

/// The positions, orders and trades that the broker has reported. Maps are keyed by symbol.
#[derive(Debug, Default)]
pub(crate) struct BrokerView {
    /// Current positions. A symbol is missing if its position could not be read.
    pub(crate) held: HashMap<String, Decimal>,
    /// The positions other than zero that were listed, and when each appeared, oldest first.
    pub(crate) listings: HashMap<String, Vec<SharesAt>>,
    pub(crate) external_orders: Vec<ListedOrder>,
    pub(crate) external_trades: HashMap<String, Vec<SharesAt>>,
    /// Whether a trade may be missing, in which case no exit is changed.
    pub(crate) may_lack_trades: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ProtectionReview {
    /// Events to journal, with their order ids.
    pub(crate) events: Vec<(String, OrderEvent)>,
    /// Whether the review must be repeated soon.
    pub(crate) is_pending: bool,
    /// Ids of the orders whose remedy is right as of this review.
    confirmed_ids: Vec<String>,
}

impl OrderBook {
    /// Compares positions with exits, and decides what to report, reduce, cancel or keep after all.
    pub(crate) fn review_protection(&mut self, view: &BrokerView, now: u64) -> ProtectionReview {
        let mut review = ProtectionReview::default();
        let mut shortfalls = BTreeMap::new();
        for (key, exits) in self.exits_by_position() {
            let trades = self.trades_in(&key, &view.external_trades);
            let shortfall = self.review_exits(&key, &exits, &trades, view, now, &mut review);
            shortfalls.extend(shortfall.map(|it| (key, it)));
        }
        for order in self.active_orders().filter(|it| is_resting(it)) {
            let is_new = now < order.updated_at + REMEDY_PATIENCE_MS;
            review.is_pending |= is_new && order.pending_remedy().is_some();
            // A new finding for the stop applies to its take-profit too.
            let root = self.root_id(&order.id);
            if review.events.iter().all(|(id, _)| self.root_id(id) != root)
                && let Some(found) = self.unfinished_half_of_remedy(order)
            {
                self.pursue(order, found, now, &mut review);
            }
        }
        self.shortfalls = shortfalls;
        self.orders
            .update_active(|order| match review.confirmed_ids.contains(&order.id) {
                true => order.confirm_remedy(now),
                false => order.revoke_confirmation(),
            });
        review
    }

    /// Returns the symbols whose positions a review needs.
    pub(crate) fn symbols_to_review(&self, view: &BrokerView) -> BTreeSet<String> {
        let affected = self.exits_by_position().into_iter().filter(|(key, exits)| {
            let trades = self.trades_in(key, &view.external_trades);
            exits.iter().any(|exit| exit.may_have_lost_shares(&trades))
        });
        affected.map(|((symbol, _), _)| symbol).collect()
    }

    /// Returns whether the last review found a position smaller than its exits.
    pub(crate) fn has_shortfall(&self) -> bool {
        !self.shortfalls.is_empty()
    }

    /// Judges the exits of one position. If it is too small for them, returns its size and since
    /// when that is so.
    fn review_exits(
        &self,
        key: &PositionKey,
        exits: &[Exit<'_>],
        trades: &[Trade],
        view: &BrokerView,
        now: u64,
        review: &mut ProtectionReview,
    ) -> Option<SharesAt> {
        let (symbol, sign) = key;
        let affected = || exits.iter().filter(|it| it.may_have_lost_shares(trades));
        affected().next()?;
        let is_recent = |it: &&Trade| now.abs_diff(it.at) < MAX_POSITION_UPDATE_LAG_MS;
        let recent = || trades.iter().filter(is_recent);
        review.is_pending |= recent().next().is_some();
        let total: Decimal = exits.iter().map(|it| it.quantity).sum();
        let listed = view.held.get(symbol).map(|it| it * sign);
        let traded = || affected().map(|it| it.net_closed(trades)).max();
        let held = listed
            .or_else(|| Some(total - traded()?))?
            .max(Decimal::ZERO);
        if held >= total {
            for exit in exits.iter().filter(|_| listed.is_some()) {
                self.pursue(exit.order, NO_EXCESS, now, review);
            }
            return None;
        }
        // A change to an old shortfall starts a new wait.
        let is_same = |it: &&SharesAt| it.quantity == held || now < it.at + 2 * MAX_SETTLING_MS;
        let earlier = self.shortfalls.get(key).filter(is_same);
        let shortfall = SharesAt {
            quantity: held,
            at: earlier.map_or(now, |it| it.at),
        };
        let is_settled = listed.is_some()
            && !view.may_lack_trades
            && earlier.is_some_and(|it| it.quantity == held)
            && now >= shortfall.at + EXCESS_CONFIRMATION_MS
            && recent().all(|it| it.closed > Decimal::ZERO);
        if !is_settled && now < shortfall.at + MAX_SETTLING_MS {
            review.is_pending = true;
            return Some(shortfall);
        }
        let current = SharesAt {
            quantity: held,
            at: now,
        };
        for (order, mut found) in self.assign_excess(key, exits, trades, view, current) {
            if !is_settled {
                let is_fresh = now < order.remedy_confirmed_at() + REMEDY_PATIENCE_MS;
                if is_fresh && order.pending_remedy().is_some() {
                    continue;
                }
                found.remedy = ExitRemedy::Notify;
            }
            self.pursue(order, found, now, review);
        }
        Some(shortfall)
    }

    /// Spreads a position's shortfall over its exits, with the remedy that the evidence allows.
    fn assign_excess<'a>(
        &self,
        key: &PositionKey,
        exits: &[Exit<'a>],
        trades: &[Trade],
        view: &BrokerView,
        held: SharesAt,
    ) -> Vec<(&'a Order, ExcessExit)> {
        let (symbol, sign) = key;
        let listings = view.listings.get(symbol).into_iter().flatten();
        let mut listings = Vec::from_iter(listings.map(|it| SharesAt {
            quantity: it.quantity * sign,
            ..*it
        }));
        // Without such a position, a stop that is not close-only is an entry.
        let was_held = listings
            .last()
            .is_some_and(|it| it.quantity > Decimal::ZERO);
        listings.push(held);
        let total: Decimal = exits.iter().map(|it| it.quantity).sum();
        let evidence = Evidence::new(&listings, trades, total);
        let certain = exits
            .iter()
            .filter(|it| it.may_change)
            .map(|it| it.quantity);
        let proven = certain.sum::<Decimal>() - held.quantity.max(evidence.unexplained);
        // A split may reach the orders first. Until the position follows, no earlier sale counts.
        let ahead = exits.iter().filter(|it| {
            let split_since = it.order.enlarged_at().saturating_sub(MAX_SETTLING_MS);
            evidence.grown_at <= split_since.max(it.since).max(it.order.sent_at)
        });
        let enlarged_at = ahead.map(|it| it.order.enlarged_at()).max().unwrap_or(0);
        let counted = &trades[trades.partition_point(|it| it.at <= enlarged_at)..];
        let is_buying = self.open_purchases(key).next().is_some() || view.has_open_purchase(key);
        let (mut findings, mut assigned) = (Vec::new(), Decimal::ZERO);
        for exit in exits {
            let excess = exit.quantity.min(total - held.quantity - assigned);
            let is_exit = was_held || exit.order.is_close_only();
            if excess <= Decimal::ZERO || !is_exit || !exit.may_have_lost_shares(trades) {
                findings.push((exit.order, NO_EXCESS));
                continue;
            }
            // The cuts of a pair count once, with its stop.
            let same = self
                .orders
                .values()
                .filter(|it| closes(it, key) && self.cut_stop_of(it).is_none());
            let cut: Decimal = same
                .map(|it| it.quantity_cut_since(exit.since.max(enlarged_at)))
                .sum();
            // A stop may precede its purchase, which the listings then account for.
            let later = exit.later_trades(counted);
            let closed: Decimal = later.skip_while(|it| was_held && *it < Decimal::ZERO).sum();
            let confirmed = proven.min(closed - cut) - assigned;
            let remedy = match exit.may_change && !is_buying && confirmed >= excess {
                true => self.remedy_for(exit, excess),
                false => ExitRemedy::Notify,
            };
            findings.push((exit.order, ExcessExit { excess, remedy }));
            if exit.may_change {
                assigned += excess;
            }
        }
        findings
    }

    /// Journals a finding if it differs from the order's state, and confirms its remedy.
    fn pursue(&self, order: &Order, found: ExcessExit, now: u64, review: &mut ProtectionReview) {
        let pending = order.pending_remedy();
        let is_new = match (found.remedy, order.remedy_retry_at(found.remedy)) {
            (ExitRemedy::Notify, _) => {
                pending.is_some() || order.reported_excess().unwrap_or_default() != found.excess
            }
            (_, Some(at)) if pending.is_none() => {
                review.is_pending |= self.may_send_order(order) && at < now + MAX_SETTLING_MS;
                self.may_send_order(order) && at <= now
            }
            (remedy, _) => pending != Some(remedy),
        };
        if found.remedy != ExitRemedy::Notify {
            let legs = self.take_profit_of(&order.id).into_iter().chain([order]);
            review.confirmed_ids.extend(legs.map(|it| it.id.clone()));
            review.is_pending |= is_new;
        }
        if is_new {
            review
                .events
                .push((order.id.clone(), OrderEvent::ExcessExit(found)));
        }
    }

    /// Returns the remedy that the broker has carried out for a stop, but not for its take-profit.
    pub(super) fn unfinished_half_of_remedy(&self, profit: &Order) -> Option<ExcessExit> {
        let stop = self
            .cut_stop_of(profit)
            .filter(|it| it.pending_remedy().is_none())?;
        let left = stop.remaining_quantity();
        let (remedy, excess) = match is_resting(stop) {
            true if profit.is_reducible_to(left) => (
                ExitRemedy::ReduceTo(left),
                profit.remaining_quantity() - left,
            ),
            false if stop.is_cancel_requested => (ExitRemedy::Cancel, profit.remaining_quantity()),
            _ => return None,
        };
        let is_begun =
            profit.pending_remedy() == Some(remedy) || profit.remedy_retry_at(remedy).is_some();
        is_begun.then_some(ExcessExit { excess, remedy })
    }

    /// Returns the stop that forms a pair with `profit`, if the trader has cut it.
    fn cut_stop_of(&self, profit: &Order) -> Option<&Order> {
        let stop = self.stop_of(self.orders.get(self.root_id(&profit.id))?)?;
        (stop.id != profit.id && !stop.quantity_cut_since(0).is_zero()).then_some(stop)
    }

    fn remedy_for(&self, exit: &Exit<'_>, excess: Decimal) -> ExitRemedy {
        let left = exit.quantity - excess;
        let mut legs = self
            .take_profit_of(&exit.order.id)
            .into_iter()
            .chain([exit.order]);
        if left.is_zero() {
            ExitRemedy::Cancel
        } else if legs.all(|it| it.remaining_quantity() <= left || it.is_reducible_to(left)) {
            ExitRemedy::ReduceTo(left)
        } else {
            ExitRemedy::Notify
        }
    }
}

impl BrokerView {
    /// Returns the open external orders that reduce a position with this sign.
    pub(super) fn external_orders_closing(
        &self,
        symbol: &str,
        sign: Decimal,
    ) -> impl Iterator<Item = &ListedOrder> {
        self.external_orders.iter().filter(move |it| {
            let closed = it
                .parsed_side()
                .map(|side| side.sign_of_position_to_close());
            it.symbol == symbol && it.instrument.is_tradable() && closed == Some(sign)
        })
    }

    /// Returns whether an open external order would add to a position.
    pub(super) fn has_open_purchase(&self, (symbol, sign): &PositionKey) -> bool {
        self.external_orders_closing(symbol, -*sign)
            .next()
            .is_some()
    }
}
