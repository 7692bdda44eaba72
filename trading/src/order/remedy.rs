//! PURE: the trader's own cancel or reduction of an exit whose shares were sold elsewhere.
//!
//! A remedy stays provisional until the broker has carried it out. Each request needs a review's
//! confirmation, and each new finding replaces the remedy.

use std::time::Duration;

use rust_decimal::Decimal;
use tidings_common::backoff::Backoff;

use super::{
    ExcessExit, ExitRemedy, Order, OrderEvent, OrderNotification, OrderState, ReplaceRequest,
};

/// Time within which the broker must reduce an exit. After that, the user is told that it has not.
const REDUCTION_TIMEOUT_MS: u64 = 30_000;
/// Delays before a failed reduction is tried again.
const REDUCTION_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// Time for which a review's confirmation allows a request.
const CONFIRMATION_TTL_MS: u64 = 15_000;

#[derive(Clone, Debug, Default)]
pub(super) struct RemedyState {
    /// Times and quantities of the cuts for shares closed elsewhere, so that no trade counts twice.
    cuts: Vec<(u64, Decimal)>,
    /// The last excess that the user was told about.
    reported_excess: Option<Decimal>,
    /// Whether the pending replacement is the trader's own reduction, which never cancels.
    pub(super) is_reducing: bool,
    /// Whether only the trader has asked for the cancel.
    pub(super) is_canceling: bool,
    failed_reduction: Option<FailedReduction>,
    /// Time at which the order was last seen to grow, as in a split.
    enlarged_at: u64,
    /// The smallest quantity from which the order has grown, and the last one to which it has.
    growth: Option<(Decimal, Decimal)>,
    /// Time at which a review last found the remedy right. Not persisted.
    confirmed_at: u64,
    /// Whether that confirmation is still unused. Not persisted.
    is_confirmed: bool,
}

#[derive(Clone, Copy, Debug)]
struct FailedReduction {
    quantity: Decimal,
    count: u32,
    failed_at: u64,
}

impl Order {
    /// Returns the remedy that the broker has not carried out yet.
    pub(crate) fn pending_remedy(&self) -> Option<ExitRemedy> {
        if self.state != OrderState::Working || self.is_canceled_by_user() {
            return None;
        }
        if self.remedy.is_canceling {
            return Some(ExitRemedy::Cancel);
        }
        let terms = self.pending_replacement.as_ref()?;
        self.remedy
            .is_reducing
            .then_some(ExitRemedy::ReduceTo(terms.quantity))
    }

    /// Returns whether the trader is reducing this exit in place.
    pub(crate) fn is_reducing(&self) -> bool {
        self.remedy.is_reducing && self.pending_replacement.is_some()
    }

    pub(crate) fn is_canceled_by_trader(&self) -> bool {
        self.remedy.is_canceling
    }

    /// Returns whether a cancel was requested that no review can withdraw.
    pub(crate) fn is_canceled_by_user(&self) -> bool {
        self.is_cancel_requested && !self.remedy.is_canceling
    }

    /// Allows one request for the remedy.
    pub(crate) fn confirm_remedy(&mut self, now: u64) {
        (self.remedy.is_confirmed, self.remedy.confirmed_at) = (true, now);
    }

    pub(crate) fn revoke_confirmation(&mut self) {
        self.remedy.is_confirmed = false;
    }

    pub(crate) fn remedy_confirmed_at(&self) -> u64 {
        self.remedy.confirmed_at
    }

    pub(super) fn awaits_confirmation(&self, now: u64) -> bool {
        let is_fresh = now < self.remedy.confirmed_at + CONFIRMATION_TTL_MS;
        self.pending_remedy().is_some() && !(self.remedy.is_confirmed && is_fresh)
    }

    /// Returns whether the order can be reduced in place. Brokers modify only whole shares, and a
    /// modification would restart a trailing stop.
    pub(crate) fn is_reducible_to(&self, quantity: Decimal) -> bool {
        quantity.is_integer()
            && quantity < self.request.quantity
            && self.request.quantity.is_integer()
            && self.filled_quantity.is_zero()
            && (self.pending_replacement.is_none() || self.is_reducing())
            && self.request.order_type.trail_offset().is_none()
    }

    /// Returns when `remedy` may be tried again, if it has failed before.
    pub(crate) fn remedy_retry_at(&self, remedy: ExitRemedy) -> Option<u64> {
        let failed = self.remedy.failed_reduction?;
        let delay = REDUCTION_BACKOFF.nth_delay(failed.count - 1).as_millis() as u64;
        (remedy == ExitRemedy::ReduceTo(failed.quantity)).then_some(failed.failed_at + delay)
    }

    /// Returns by how many shares completed remedies have cut this exit since time `since`.
    pub(crate) fn quantity_cut_since(&self, since: u64) -> Decimal {
        let pending = usize::from(self.pending_remedy().is_some());
        let cuts = self.remedy.cuts.iter().rev().skip(pending);
        cuts.filter(|(at, _)| *at >= since).map(|(_, it)| it).sum()
    }

    pub(crate) fn reported_excess(&self) -> Option<Decimal> {
        self.remedy.reported_excess
    }

    pub(crate) fn enlarged_at(&self) -> u64 {
        self.remedy.enlarged_at
    }

    pub(crate) fn growth(&self) -> Option<(Decimal, Decimal)> {
        self.remedy.growth
    }

    /// Outdates what was decided for the order's former quantity.
    pub(super) fn on_resized(&mut self, before: Decimal, at: u64) {
        (self.remedy.is_confirmed, self.remedy.failed_reduction) = (false, None);
        if self.request.quantity > before {
            self.remedy.enlarged_at = at;
            let smallest = self.growth().map_or(before, |(from, _)| from.min(before));
            self.remedy.growth = Some((smallest, self.request.quantity));
        }
    }

    /// Ends a pending reduction. Returns how often it has failed, or zero if there is none.
    pub(super) fn record_failed_reduction(&mut self, failed_at: u64) -> u32 {
        let Some(ExitRemedy::ReduceTo(quantity)) = self.pending_remedy() else {
            return 0;
        };
        let earlier = self
            .remedy
            .failed_reduction
            .filter(|it| it.quantity == quantity);
        let count = earlier.map_or(1, |it| it.count + 1);
        self.remedy.failed_reduction = Some(FailedReduction {
            quantity,
            count,
            failed_at,
        });
        self.remedy.reported_excess = Some(self.remaining_quantity() - quantity);
        self.withdraw_remedy();
        count
    }

    pub(super) fn withdraw_remedy(&mut self) {
        if let Some(remedy) = self.pending_remedy() {
            self.remedy.cuts.pop();
            match remedy {
                ExitRemedy::Cancel => {
                    (self.is_cancel_requested, self.remedy.is_canceling) = (false, false)
                }
                _ => self.pending_replacement = None,
            }
            self.cancel_sent_at = 0;
        }
        self.remedy.is_reducing = false;
    }

    /// Applies a finding. A retry gives no notice, nor does the end of an excess without a remedy.
    pub(super) fn apply_excess(
        &mut self,
        found: &ExcessExit,
        at: u64,
    ) -> Option<OrderNotification> {
        let is_over = found.excess.is_zero();
        let is_silent = self.remedy_retry_at(found.remedy).is_some()
            || is_over && self.pending_remedy().is_none();
        self.apply_remedy(found.remedy, at);
        self.remedy.reported_excess = None;
        match found.remedy {
            ExitRemedy::Notify if is_over => self.remedy.failed_reduction = None,
            ExitRemedy::Notify => self.remedy.reported_excess = Some(found.excess),
            _ => self.remedy.cuts.push((at, found.excess)),
        }
        // Silent findings are numbered too, so that the ids in older journals stay the same.
        let notice = self.build_notice("exit", found.to_string(), at);
        (!is_silent).then_some(notice)
    }

    pub(crate) fn apply_remedy(&mut self, remedy: ExitRemedy, at: u64) {
        self.withdraw_remedy();
        match remedy {
            ExitRemedy::Cancel => {
                self.apply_event(&OrderEvent::CancelRequested, at);
                self.remedy.is_canceling = true;
            }
            ExitRemedy::ReduceTo(quantity) if quantity < self.request.quantity => {
                let terms = ReplaceRequest {
                    order_type: self.request.order_type,
                    quantity,
                    send_deadline_ms: at + REDUCTION_TIMEOUT_MS,
                };
                self.apply_event(&OrderEvent::ReplaceRequested(terms), at);
                self.remedy.is_reducing = true;
                self.coverage.wanted_and_smaller_quantity = Some((self.request.quantity, quantity));
            }
            ExitRemedy::ReduceTo(_) | ExitRemedy::Notify => {}
        }
    }
}
