//! Finds what keeps a flatten job from sending a closing order. The position's stops stay meanwhile.

use std::collections::HashSet;

use tidings_trading_common::timestamp::now_ms;

use super::{
    Flattener,
    decide::has_recent_fill,
    plan::PlannedPositionClose,
    step::{FlattenProgress, is_or_cancels_stop_order},
    stops::SavedStopOrder,
};
use crate::{
    order::{ListedOrder, Order, OrderState},
    settings::BrokerName,
};

/// Number of steps for which a job waits for an unreadable order.
const MAX_STEPS_WITH_UNREADABLE_ORDER: u32 = if cfg!(test) { 1 } else { 15 };

/// Orders that must not be canceled yet, because a stop would end with them.
#[derive(Default)]
pub(super) struct DeferredCancels {
    pub(super) own_ids: HashSet<String>,
    pub(super) external_ids: HashSet<String>,
}

impl Flattener {
    /// Selects the protective orders of the positions that could not be closed once those have ended.
    pub(super) fn defer_cancels(
        &self,
        targets: &[PlannedPositionClose],
        own: &[Order],
        external: &[ListedOrder],
    ) -> DeferredCancels {
        let mut deferred = DeferredCancels::default();
        for target in targets
            .iter()
            .filter(|it| it.position.instrument.is_tradable())
        {
            let (symbol, side) = (&target.position.symbol, target.position.closing_side());
            let (own_stops, own_others): (Vec<_>, Vec<_>) = own
                .iter()
                .filter(|it| it.request.symbol == *symbol)
                .partition(|it| {
                    is_or_cancels_stop_order(it)
                        && (it.request.side == side || !it.filled_quantity.is_zero())
                });
            let reduces = |it: &ListedOrder| {
                target.is_reduced_by_order(&it.symbol, &it.instrument, it.parsed_side())
            };
            let stops =
                SavedStopOrder::from_external_orders(external, self.groups_have_stops(), &reduces);
            let (external_stops, external_others): (Vec<_>, Vec<_>) = external
                .iter()
                .filter(|it| it.symbol == *symbol && it.instrument.is_tradable())
                .partition(|it| {
                    // Interactive Brokers does not show which orders form a pair.
                    self.broker_name == BrokerName::Ibkr && reduces(it)
                        || stops.iter().any(|stop| stop.ends_with_order(it, external))
                });
            if !own_others.is_empty() || !external_others.is_empty() || self.is_unsettled(symbol) {
                deferred
                    .own_ids
                    .extend(own_stops.iter().map(|it| it.id.clone()));
                deferred
                    .external_ids
                    .extend(external_stops.iter().map(|it| it.report.id.clone()));
            }
        }
        deferred
    }

    /// Returns whether the state of a symbol's orders or of its position is still uncertain.
    fn is_unsettled(&self, symbol: &str) -> bool {
        let (book, now) = (self.orders.order_book(), now_ms());
        let mut orders = book.orders().filter(|it| it.request.symbol == symbol);
        book.is_reconciling()
            || orders.any(|order| match order.state {
                OrderState::SentUnconfirmed | OrderState::NeedsReview => true,
                state if state.is_final() => has_recent_fill(order, now),
                _ => book.has_last_poll_failed(&order.id),
            })
    }

    /// Removes and returns the unreadable orders that the job no longer waits for. Their positions
    /// stay open, because such an order may still trade.
    pub(super) fn abandon_unreadable_orders(
        &self,
        own: &mut Vec<Order>,
        targets: &mut [PlannedPositionClose],
        progress: &mut FlattenProgress,
    ) -> Vec<Order> {
        let (book, steps) = (
            self.orders.order_book(),
            &mut progress.steps_by_unreadable_order,
        );
        steps.retain(|id, _| book.is_unreadable(id));
        for order in own.iter().filter(|it| book.is_unreadable(&it.id)) {
            *steps.entry(order.id.clone()).or_default() += 1;
        }
        let abandoned: Vec<_> = own
            .extract_if(.., |it| {
                steps.get(&it.id) > Some(&MAX_STEPS_WITH_UNREADABLE_ORDER)
            })
            .collect();
        for target in targets {
            if abandoned
                .iter()
                .any(|it| it.request.symbol == target.position.symbol)
            {
                target.closable_quantity = 0.into();
                target.keep_open_reason = Some("an order for them cannot be read");
            }
        }
        abandoned
    }

    /// Keeps the stops of an account that would accept neither a sale nor a restored stop. The other
    /// brokers' restrictions, unlike Alpaca's, may allow closing orders.
    pub(super) async fn keep_stops_if_restricted(
        &self,
        targets: &mut [PlannedPositionClose],
        progress: &mut FlattenProgress,
    ) {
        if self.broker_name != BrokerName::Alpaca {
            return;
        }
        if !std::mem::replace(&mut progress.has_checked_restriction, true) {
            self.connection.refresh_trading_restriction().await;
        }
        if self.connection.trading_restriction().is_some() {
            for target in targets {
                target
                    .keep_open_reason
                    .get_or_insert("the broker has restricted the account");
            }
        }
    }
}
