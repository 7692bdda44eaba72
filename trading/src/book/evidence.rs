//! PURE: matches the trades in a symbol with the positions that the broker has listed, to tell how
//! many shares are certainly gone.
//!
//! That takes at least five seconds, and 30 s after a purchase. A sale after which the position
//! still covered its exits is no evidence later, as in a split.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{
    OrderBook, SharesAt,
    exits::{PositionKey, position_key},
    positions::MAX_POSITION_UPDATE_LAG_MS,
};
use crate::order::Order;

/// Age from which every listing includes a trade.
const CERTAINLY_LISTED_MS: u64 = 10 * MAX_POSITION_UPDATE_LAG_MS;

/// A trade in the symbol of an exit.
pub(super) struct Trade {
    /// Shares by which it reduced the position. Negative if it added to it.
    pub(super) closed: Decimal,
    pub(super) at: u64,
    /// Earliest possible time, since `at` may be rounded, or be that of a poll.
    earliest: u64,
    /// False for the trader's brackets and close-only orders, which have shares of their own.
    pub(super) affects_exits: bool,
}

/// Conclusions from the listings of a position that is now smaller than its exits.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Shares that were listed, and whose absence no trade explains.
    pub(super) unexplained: Decimal,
    /// Time at which the position last grew without a trade, as in a split. Growth before the last
    /// listing that covered the exits is left out.
    pub(super) grown_at: u64,
}

impl Evidence {
    /// Evaluates `listings`, which end with the current one, for exits of `total` shares.
    ///
    /// Only trades after the last listing that covered the exits can explain the shortfall.
    pub(super) fn new(listings: &[SharesAt], mut trades: &[Trade], total: Decimal) -> Self {
        let closed = |trades: &[Trade]| trades.iter().map(|it| it.closed).sum::<Decimal>();
        let (mut previous, mut grown_at) = (Decimal::ZERO, 0);
        // The position according to the trades. A purchase that fills in parts counts as one trade,
        // so the listings can differ from it for a while.
        let mut expected = Decimal::ZERO;
        let mut unlisted = closed(trades);
        let (mut from_covering, mut from_last) = (Decimal::ZERO, Decimal::ZERO);
        for listing in listings {
            // Shares may be older than the trades, so no later one explains a first listing.
            let possible = trades
                .iter()
                .take_while(|it| !previous.is_zero() || it.earliest <= listing.at);
            let possible = &trades[..possible.count()];
            let exact = [previous, expected]
                .into_iter()
                .find_map(|start| count_leading_to(possible, start, *listing));
            let earlier = || {
                trades
                    .iter()
                    .take_while(|it| !it.follows_listing(listing.at))
                    .count()
            };
            let included;
            (included, trades) = trades.split_at(exact.unwrap_or_else(earlier));
            unlisted -= closed(included);
            expected -= closed(included);
            if listing.quantity >= total {
                (from_covering, grown_at) = (listing.quantity - unlisted, 0);
            }
            if !listing.quantity.is_zero() {
                from_last = listing.quantity - unlisted;
            }
            let has_grown = exact.is_none()
                && listing.quantity > expected
                && trades.iter().all(|it| it.closed > Decimal::ZERO);
            if has_grown && !previous.is_zero() {
                grown_at = listing.at;
            }
            if has_grown || exact.is_some() {
                expected = listing.quantity;
            }
            previous = listing.quantity;
        }
        Self {
            unexplained: from_covering.max(from_last),
            grown_at,
        }
    }
}

impl OrderBook {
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

    /// Returns the own and external trades in a symbol, oldest first.
    pub(super) fn trades_in(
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

/// Returns how many of `trades` lead from the position `start` to `listing`, if any number does.
fn count_leading_to(trades: &[Trade], start: Decimal, listing: SharesAt) -> Option<usize> {
    // The broker's clock may be ahead.
    let latest = listing.at + MAX_POSITION_UPDATE_LAG_MS;
    let possible = trades.iter().take_while(|it| it.earliest <= latest);
    let positions = possible.scan(start, |held, trade| {
        *held -= trade.closed;
        Some(*held)
    });
    let old = trades.partition_point(|it| it.at + CERTAINLY_LISTED_MS < listing.at);
    let mut positions = [start].into_iter().chain(positions).skip(old);
    Some(old + positions.position(|it| it == listing.quantity)?)
}
