//! PURE: fees of trades, and when they are charged: later than the trades are made, unless somebody
//! has them charged at once.
//!
//! The rates are those that brokers and authorities published in 2026.

use std::time::{Duration, SystemTime};

use rust_decimal::{Decimal, RoundingStrategy};
use time::{OffsetDateTime, Time};

use super::{account::Trade, order::Order};
use crate::{
    hours::{in_new_york, new_york},
    order_types::Side,
};

/// Fees that are told for a trade are known so long after it.
const LATE: Duration = Duration::from_secs(10);

/// When fees were charged on demand, the first time first.
#[derive(Debug, Default)]
pub(super) struct Charging(Vec<SystemTime>);

impl Charging {
    /// Charges what all trades until now cost.
    pub(super) fn charge(&mut self, now: SystemTime) {
        self.0.push(now);
    }

    /// Whether the fee is known that is told for a trade.
    pub(super) fn knows(&self, traded: SystemTime, now: SystemTime) -> bool {
        self.charged(traded, traded + LATE) <= now
    }

    /// When the day ends to which a trade belongs, and its fees are booked. Alpaca does so at five past eight in the
    /// evening in New York, as recorded on paper in November 2026.
    pub(super) fn evening(&self, traded: SystemTime) -> SystemTime {
        let hour = Time::from_hms(20, 5, 0).unwrap_or(Time::MIDNIGHT);
        let at = in_new_york(OffsetDateTime::from(traded));
        let evening = new_york(at.date(), hour);
        let evening = match at < evening {
            true => evening,
            false => new_york(at.date().next_day().unwrap_or(at.date()), hour),
        };
        self.charged(traded, evening.into())
    }

    /// The usual time, or an earlier one.
    fn charged(&self, traded: SystemTime, usually: SystemTime) -> SystemTime {
        let mut demanded = self.0.iter().copied();
        let first = demanded.find(|at| *at >= traded);
        first.map_or(usually, |at| at.min(usually))
    }
}

/// What Interactive Brokers take for a trade: half a cent for each share, at least a dollar for the order and at most a
/// hundredth of its value, and what authorities take.
pub(super) fn commission(order: &Order, trade: &Trade) -> Decimal {
    let upto = |quantity: Decimal, value: Decimal| {
        let fee = (quantity * Decimal::new(5, 3)).max(Decimal::ONE);
        fee.min(value / Decimal::ONE_HUNDRED)
    };
    // The value of what was filled before is reckoned by this price: it says how much of the dollar is left.
    let (now, before) = (trade.filled, trade.filled - trade.quantity);
    let own = upto(now, now * trade.price) - upto(before, before * trade.price);
    let authorities = match order.side {
        Side::Buy => Decimal::ZERO,
        Side::Sell => section_31(trade.quantity * trade.price) + activity(trade.quantity),
    };
    (own + authorities).round_dp(2)
}

/// What the SEC takes for sales worth so much.
pub(super) fn section_31(value: Decimal) -> Decimal {
    value * Decimal::new(278, 7)
}

/// What FINRA takes for so many shares that were sold.
pub(super) fn activity(shares: Decimal) -> Decimal {
    (shares * Decimal::new(166, 6)).min(Decimal::new(830, 2))
}

/// What the Consolidated Audit Trail takes for so many shares that changed hands.
pub(super) fn audit_trail(shares: Decimal) -> Decimal {
    shares * Decimal::new(46, 6)
}

/// To the next cent.
pub(super) fn up(fee: Decimal) -> Decimal {
    fee.round_dp_with_strategy(2, RoundingStrategy::AwayFromZero)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timestamp;

    fn at(text: &str) -> SystemTime {
        timestamp::read(text).unwrap().into()
    }

    #[test]
    fn fees_are_charged_later_or_on_demand() {
        let mut charging = Charging::default();
        let traded = at("2026-11-24T15:00:00Z");
        let soon = traded + Duration::from_secs(1);
        assert!(!charging.knows(traded, soon) && charging.knows(traded, traded + LATE));
        assert_eq!(charging.evening(traded), at("2026-11-25T01:05:00Z"));
        let night = at("2026-11-25T02:00:00Z");
        assert_eq!(charging.evening(night), at("2026-11-26T01:05:00Z"));
        charging.charge(soon);
        assert!(charging.knows(traded, soon));
        assert_eq!(charging.evening(traded), soon);
        assert_eq!(charging.evening(night), at("2026-11-26T01:05:00Z"));
    }
}
