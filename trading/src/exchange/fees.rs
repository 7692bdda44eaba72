//! PURE: fees of trades, and when they are charged: later than the trades are made, unless somebody
//! has them charged at once.
//!
//! The rates are those that brokers and authorities published in 2026.

use std::time::{Duration, SystemTime};

use rust_decimal::{Decimal, RoundingStrategy};
use time::{OffsetDateTime, Time};

use super::{account::Trade, order::Order};
use crate::{
    hours::{from_new_york, to_new_york},
    order_types::Side,
};

/// Fees that are told for a trade are known so long after it.
const FEE_REPORT_DELAY: Duration = Duration::from_secs(10);

/// When fees were charged on demand, the first time first.
#[derive(Debug, Default)]
pub(super) struct FeeSchedule(Vec<SystemTime>);

impl FeeSchedule {
    /// Charges what all trades until now cost.
    pub(super) fn charge_now(&mut self, now: SystemTime) {
        self.0.push(now);
    }

    /// Whether the fee is known that is told for a trade.
    pub(super) fn is_fee_reported(&self, traded_at: SystemTime, now: SystemTime) -> bool {
        self.charge_time(traded_at, traded_at + FEE_REPORT_DELAY) <= now
    }

    /// When the day ends to which a trade belongs, and its fees are booked. Alpaca does so at five past eight in the
    /// evening in New York, as recorded on paper in November 2026.
    pub(super) fn booking_time(&self, traded_at: SystemTime) -> SystemTime {
        let hour = Time::from_hms(20, 5, 0).unwrap_or(Time::MIDNIGHT);
        let at = to_new_york(OffsetDateTime::from(traded_at));
        let evening = from_new_york(at.date(), hour);
        let evening = match at < evening {
            true => evening,
            false => from_new_york(at.date().next_day().unwrap_or(at.date()), hour),
        };
        self.charge_time(traded_at, evening.into())
    }

    /// The usual time, or an earlier one.
    fn charge_time(&self, traded_at: SystemTime, default_at: SystemTime) -> SystemTime {
        let mut demanded = self.0.iter().copied();
        let first = demanded.find(|at| *at >= traded_at);
        first.map_or(default_at, |at| at.min(default_at))
    }
}

/// What Interactive Brokers take for a trade: half a cent for each share, at least a dollar for the order and at most a
/// hundredth of its value, and what authorities take.
pub(super) fn commission(order: &Order, trade: &Trade) -> Decimal {
    let cumulative_fee = |quantity: Decimal, value: Decimal| {
        let fee = (quantity * Decimal::new(5, 3)).max(Decimal::ONE);
        fee.min(value / Decimal::ONE_HUNDRED)
    };
    // The value of what was filled before is reckoned by this price: it says how much of the dollar is left.
    let (now, before) = (
        trade.cumulative_quantity,
        trade.cumulative_quantity - trade.quantity,
    );
    let broker_fee =
        cumulative_fee(now, now * trade.price) - cumulative_fee(before, before * trade.price);
    let regulatory_fees = match order.side {
        Side::Buy => Decimal::ZERO,
        Side::Sell => {
            sec_section_31_fee(trade.quantity * trade.price) + finra_taf_fee(trade.quantity)
        }
    };
    (broker_fee + regulatory_fees).round_dp(2)
}

/// What the SEC takes for sales worth so much.
pub(super) fn sec_section_31_fee(value: Decimal) -> Decimal {
    value * Decimal::new(278, 7)
}

/// What FINRA takes for so many shares that were sold.
pub(super) fn finra_taf_fee(shares: Decimal) -> Decimal {
    (shares * Decimal::new(166, 6)).min(Decimal::new(830, 2))
}

/// What the Consolidated Audit Trail takes for so many shares that changed hands.
pub(super) fn cat_fee(shares: Decimal) -> Decimal {
    shares * Decimal::new(46, 6)
}

/// To the next cent.
pub(super) fn round_up_to_cent(fee: Decimal) -> Decimal {
    fee.round_dp_with_strategy(2, RoundingStrategy::AwayFromZero)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timestamp;

    fn at(text: &str) -> SystemTime {
        timestamp::parse_rfc3339(text).unwrap().into()
    }

    #[test]
    fn fees_are_charged_later_or_on_demand() {
        let mut schedule = FeeSchedule::default();
        let traded_at = at("2026-11-24T15:00:00Z");
        let soon = traded_at + Duration::from_secs(1);
        assert!(
            !schedule.is_fee_reported(traded_at, soon)
                && schedule.is_fee_reported(traded_at, traded_at + FEE_REPORT_DELAY)
        );
        assert_eq!(schedule.booking_time(traded_at), at("2026-11-25T01:05:00Z"));
        let night = at("2026-11-25T02:00:00Z");
        assert_eq!(schedule.booking_time(night), at("2026-11-26T01:05:00Z"));
        schedule.charge_now(soon);
        assert!(schedule.is_fee_reported(traded_at, soon));
        assert_eq!(schedule.booking_time(traded_at), soon);
        assert_eq!(schedule.booking_time(night), at("2026-11-26T01:05:00Z"));
    }
}
