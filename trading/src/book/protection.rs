//! PURE: compares the broker's positions with the open orders. Finds shares that have lost their
//! stop, and exits that have lost their shares.
//!
//! A list of positions may lag or be empty, so an exit is cut only as far as trades confirm it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rust_decimal::Decimal;

use super::{OrderBook, positions::MAX_POSITION_UPDATE_LAG_MS};
use crate::order::{ExcessExit, ExitRemedy, ListedOrder, Order, OrderEvent, OrderState};

/// Minimum time between the two lists of positions that must both show an excess.
const EXCESS_CONFIRMATION_MS: u64 = 4_000;
/// Longest wait for trading in a symbol to settle. After that, the user is told of the excess.
const MAX_SETTLING_MS: u64 = 2 * MAX_POSITION_UPDATE_LAG_MS;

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
    /// The last position other than zero that was listed, and when it appeared.
    pub(crate) last_listed: HashMap<String, SharesAt>,
    pub(crate) external_orders: Vec<ListedOrder>,
    /// `None` unless they have just been read. Exits are judged only then.
    pub(crate) external_trades: Option<HashMap<String, Vec<SharesAt>>>,
    /// Whether a trade may be missing, in which case no exit is changed.
    pub(crate) may_lack_trades: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ProtectionReview {
    /// Events to journal, with their order ids.
    pub(crate) events: Vec<(String, OrderEvent)>,
    /// Whether the review must be repeated soon.
    pub(crate) is_pending: bool,
}

/// A symbol, and the sign of the position in it that exits close.
pub(super) type PositionKey = (String, Decimal);

/// A resting order that closes a position, or a pair of which only one can fill.
struct Exit<'a> {
    /// The stop, in a pair.
    order: &'a Order,
    quantity: Decimal,
    /// Time from which a trade can have taken its shares.
    since: u64,
    /// False if the order may be meant to open a position, or its entry may fill further.
    may_change: bool,
}

/// A trade in the symbol of an exit.
struct Trade {
    /// Shares by which it reduced the position. Negative if it added to it.
    closed: Decimal,
    at: u64,
    /// Earliest possible time, since `at` may be rounded, or be that of a poll.
    earliest: u64,
    /// False for the trader's brackets and close-only orders, which have shares of their own.
    affects_exits: bool,
}

impl OrderBook {
    /// Compares positions with open orders, and decides what to warn of, reduce or cancel.
    pub(crate) fn review_protection(&mut self, view: &BrokerView, now: u64) -> ProtectionReview {
        let mut review = ProtectionReview::default();
        let lost = self.ended_stops_with_open_position(now);
        let lost = lost
            .filter(|(at, ..)| *at <= now)
            .map(|(_, stop, quantity)| {
                (
                    stop.id.clone(),
                    quantity,
                    self.position_without_stop(stop, view),
                )
            });
        for (id, quantity, held) in lost.collect::<Vec<_>>() {
            let event = self.on_ended_stop_position_check(&id, quantity, held, now);
            review.events.extend(event.map(|event| (id, event)));
        }
        let Some(external) = &view.external_trades else {
            return review;
        };
        let mut shortfalls = BTreeMap::new();
        for (key, exits) in self.exits_by_position() {
            let trades = self.trades_in(&key, external);
            let shortfall = self.review_exits(&key, &exits, &trades, view, now, &mut review);
            shortfalls.extend(shortfall.map(|it| (key, it)));
        }
        self.shortfalls = shortfalls;
        review
    }

    /// Returns the symbols whose positions a review needs.
    pub(crate) fn symbols_to_review(&self, view: &BrokerView, now: u64) -> BTreeSet<String> {
        let lost = self.ended_stops_with_open_position(now);
        let mut symbols: BTreeSet<_> = lost.map(|(_, it, _)| it.request.symbol.clone()).collect();
        if let Some(external) = &view.external_trades {
            for (key, exits) in self.exits_by_position() {
                let trades = self.trades_in(&key, external);
                if exits.iter().any(|exit| exit.may_have_lost_shares(&trades)) {
                    symbols.insert(key.0);
                }
            }
        }
        symbols
    }

    pub(crate) fn has_closing_trade_since(
        &self,
        order: &Order,
        external: &HashMap<String, Vec<SharesAt>>,
    ) -> bool {
        let (symbol, sign) = position_key(order);
        let is_entry = order.request.bracket_exits.is_some();
        let trades = self.trades_in(&(symbol, if is_entry { -sign } else { sign }), external);
        trades
            .iter()
            .any(|it| it.at >= order.created_at && it.closed > Decimal::ZERO)
    }

    pub(crate) fn has_exits(&self) -> bool {
        !self.exits_by_position().is_empty()
    }

    /// Returns whether the last review found a position smaller than its exits.
    pub(crate) fn has_shortfall(&self) -> bool {
        !self.shortfalls.is_empty()
    }

    /// Returns the working order that forms a pair with the stop `id`.
    pub(super) fn take_profit_of(&self, id: &str) -> Option<&Order> {
        let entry = self.entry_of(self.orders.get(id)?)?;
        let profit = match entry.request.oco_stop {
            Some(_) => entry,
            None => self.orders.get(&format!("{}.profit", entry.id))?,
        };
        (profit.id != id && is_resting(profit)).then_some(profit)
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
        if exits.iter().any(|it| it.order.is_reducing()) {
            review.is_pending = true;
            return None;
        }
        let total: Decimal = exits.iter().map(|it| it.quantity).sum();
        let listed = view.held.get(symbol).map(|it| it * sign);
        let traded = || affected().map(|it| it.net_closed(trades)).max();
        let held = listed
            .or_else(|| Some(total - traded()?))?
            .max(Decimal::ZERO);
        if held >= total {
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
        // Shares that were listed once are still there unless trades explain their absence.
        let last_listed = view.last_listed.get(symbol);
        let unexplained = last_listed.map_or(Decimal::ZERO, |last| {
            // Once one trade is missing from the listing, so are all later ones.
            let later = trades.iter().skip_while(|it| !it.follows_listing(last.at));
            last.quantity * sign - later.map(|it| it.closed).sum::<Decimal>()
        });
        // Without such a position, a stop that is not close-only is an entry.
        let was_held = last_listed.is_some_and(|it| it.quantity * sign > Decimal::ZERO);
        let certain = exits
            .iter()
            .filter(|it| it.may_change)
            .map(|it| it.quantity);
        let proven = certain.sum::<Decimal>() - held.max(unexplained);
        let mut assigned = Decimal::ZERO;
        for exit in affected().filter(|it| was_held || it.order.is_close_only()) {
            let excess = exit.quantity.min(total - held - assigned);
            if excess <= Decimal::ZERO {
                break;
            }
            let same = self.orders.values().filter(|it| closes(it, key));
            let cut: Decimal = same.map(|it| it.quantity_cut_since(exit.since)).sum();
            // A stop may precede its purchase, which `unexplained` then accounts for.
            let later = exit.later_trades(trades);
            let closed: Decimal = later.skip_while(|it| was_held && *it < Decimal::ZERO).sum();
            let confirmed = proven.min(closed - cut) - assigned;
            let remedy = match is_settled && exit.may_change && confirmed >= excess {
                true => self.remedy_for(exit, excess),
                false => ExitRemedy::Notify,
            };
            if remedy == ExitRemedy::Cancel || !exit.order.was_excess_reported(excess) {
                let event = OrderEvent::ExcessExit(ExcessExit { excess, remedy });
                review.events.push((exit.order.id.clone(), event));
            }
            if exit.may_change {
                assigned += excess;
            }
        }
        Some(shortfall)
    }

    fn remedy_for(&self, exit: &Exit<'_>, excess: Decimal) -> ExitRemedy {
        let left = exit.quantity - excess;
        let mut legs = self
            .take_profit_of(&exit.order.id)
            .into_iter()
            .chain([exit.order]);
        if left.is_zero() {
            ExitRemedy::Cancel
        } else if legs.all(|it| it.is_reducible_to(left)) {
            ExitRemedy::ReduceTo(left)
        } else {
            ExitRemedy::Notify
        }
    }

    /// Returns the exits in the sequence in which they are cut: stops last, and the newest first.
    fn exits_by_position(&self) -> BTreeMap<PositionKey, Vec<Exit<'_>>> {
        let resting = || self.active_orders().filter(|it| is_resting(it));
        let paired = resting().filter_map(|it| Some(&self.take_profit_of(&it.id)?.id));
        let paired: BTreeSet<_> = paired.collect();
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for order in resting().filter(|it| !paired.contains(&it.id)) {
            if let Some(exit) = self.as_exit(order) {
                all.entry(position_key(order)).or_default().push(exit);
            }
        }
        for exits in all.values_mut() {
            exits.sort_by_key(|it| (it.order.request.order_type.is_stop(), u64::MAX - it.since));
        }
        all
    }

    fn as_exit<'a>(&self, order: &'a Order) -> Option<Exit<'a>> {
        let kind = order.request.order_type;
        let is_exit = kind.is_stop() || order.is_close_only() && kind.limit_price().is_some();
        let mut exit = Exit {
            order,
            quantity: order.remaining_quantity(),
            since: order.created_at,
            may_change: order.is_close_only(),
        };
        if let Some(entry) = self.entry_of(order) {
            exit.quantity = exit
                .quantity
                .min(self.open_quantity_and_exits(&entry.id)?.0);
            exit.since = entry.created_at;
            match entry.request.oco_stop {
                Some(_) => exit.may_change = entry.request.close_only != Some(false),
                None => exit.may_change = entry.state.is_final(),
            }
        }
        (is_exit && order.request.bracket_exits.is_none() && exit.quantity > Decimal::ZERO)
            .then_some(exit)
    }

    fn entry_of(&self, exit: &Order) -> Option<&Order> {
        let (entry, _) = exit.id.rsplit_once('.').filter(|_| exit.is_exit_leg)?;
        self.orders.get(entry)
    }

    fn trades_in(
        &self,
        (symbol, sign): &PositionKey,
        external: &HashMap<String, Vec<SharesAt>>,
    ) -> Vec<Trade> {
        let is_match = |it: &&Order| !it.filled_quantity.is_zero() && it.request.symbol == *symbol;
        let own = self.orders.values().filter(is_match).map(|order| Trade {
            closed: order.filled_quantity * order.request.side.sign_of_position_to_close() * sign,
            at: order
                .last_broker_report
                .as_ref()
                .and_then(|it| it.filled_at)
                .or(order.ended_at())
                .unwrap_or(order.updated_at),
            earliest: order
                .last_broker_report
                .as_ref()
                .and_then(|it| it.filled_at)
                .unwrap_or(order.sent_at),
            affects_exits: !order.is_close_only() && !order.has_exit_legs(),
        });
        let external = external.get(symbol).into_iter().flatten().map(|it| Trade {
            closed: -it.quantity * sign,
            // Some brokers round times down to the second.
            at: it.at + if it.at.is_multiple_of(1_000) { 999 } else { 0 },
            earliest: it.at,
            affects_exits: true,
        });
        let mut trades: Vec<_> = own.chain(external).collect();
        trades.sort_by_key(|it| it.at);
        trades
    }

    /// Returns the position of the stop `lost`, less the shares that other open stops protect.
    fn position_without_stop(&self, lost: &Order, view: &BrokerView) -> Option<Decimal> {
        let key = position_key(lost);
        let own = self
            .active_orders()
            .filter(|it| is_resting(it) && closes(it, &key) && it.request.order_type.is_stop());
        let own = own.filter_map(|it| Some(self.as_exit(it)?.quantity));
        // A linked stop may be waiting for its entry.
        let external = view.external_orders.iter().filter(|it| {
            let is_same = it.symbol == key.0 && it.parsed_side() == Some(lost.request.side);
            let is_plain = it.oco_group_id.is_none() && it.report.raw_status != "held";
            is_same && is_plain && it.instrument.is_tradable() && it.stop_price.is_some()
        });
        let external = external.map(|it| it.quantity - it.report.filled_quantity);
        Some(view.held.get(&key.0)? - own.chain(external).sum::<Decimal>() * key.1)
    }
}

impl Trade {
    /// Returns whether a position that appeared at `listed_at` lacks this trade. A purchase from
    /// about that time is what made it appear.
    fn follows_listing(&self, listed_at: u64) -> bool {
        let is_cause = self.closed < Decimal::ZERO
            && self.earliest <= listed_at
            && self.at < listed_at + MAX_POSITION_UPDATE_LAG_MS;
        self.at > listed_at && !is_cause
    }
}

impl Exit<'_> {
    fn later_trades(&self, trades: &[Trade]) -> impl Iterator<Item = Decimal> {
        let later = trades
            .iter()
            .filter(|it| it.affects_exits && it.at > self.since);
        later.map(|it| it.closed)
    }

    fn may_have_lost_shares(&self, trades: &[Trade]) -> bool {
        self.later_trades(trades).any(|it| it > Decimal::ZERO)
    }

    fn net_closed(&self, trades: &[Trade]) -> Decimal {
        self.later_trades(trades).sum()
    }
}

fn is_resting(order: &Order) -> bool {
    order.state == OrderState::Working && !order.is_cancel_requested
}

fn position_key(order: &Order) -> PositionKey {
    (
        order.request.symbol.clone(),
        order.request.side.sign_of_position_to_close(),
    )
}

fn closes(order: &Order, (symbol, sign): &PositionKey) -> bool {
    order.request.symbol == *symbol && order.request.side.sign_of_position_to_close() == *sign
}
