//! PURE: trading fees, and when they are charged: some time after the trade, or earlier on request
//! of the control API.
//!
//! The rates are those that brokers and regulators published in 2026.

use std::time::{Duration, SystemTime};

use rust_decimal::{Decimal, RoundingStrategy};
use tidings_trading_common::{
    hours::{from_new_york_time, to_new_york_time},
    order_types::Side,
};
use time::{OffsetDateTime, Time};

use super::{account::Trade, order::Order};

/// Delay between a trade and the report of its fee.
const FEE_REPORT_DELAY: Duration = Duration::from_secs(10);

/// Schedule that determines when trading fees are charged. Holds the times at which the control API
/// asked for an immediate charge, oldest first.
#[derive(Debug, Default)]
pub(super) struct FeeChargeTimes(Vec<SystemTime>);

impl FeeChargeTimes {
    /// Charges the fees of all trades up to `now`.
    pub(super) fn charge_now(&mut self, now: SystemTime) {
        self.0.push(now);
    }

    /// Returns whether a trade's fee has been reported by `now`.
    pub(super) fn is_fee_reported(&self, traded_at: SystemTime, now: SystemTime) -> bool {
        self.fee_charged_at(traded_at, traded_at + FEE_REPORT_DELAY) <= now
    }

    /// Returns when the daily fees for a trade are booked. Alpaca books them at 20:05 New York
    /// time, as recorded on a paper account in November 2026.
    pub(super) fn daily_fee_booking_time(&self, traded_at: SystemTime) -> SystemTime {
        let hour = Time::from_hms(20, 5, 0).unwrap_or(Time::MIDNIGHT);
        let at = to_new_york_time(OffsetDateTime::from(traded_at));
        let evening = from_new_york_time(at.date(), hour);
        let evening = match at < evening {
            true => evening,
            false => from_new_york_time(at.date().next_day().unwrap_or(at.date()), hour),
        };
        self.fee_charged_at(traded_at, evening.into())
    }

    /// Returns `default_at`, or the first on-demand charge after the trade if that is earlier.
    fn fee_charged_at(&self, traded_at: SystemTime, default_at: SystemTime) -> SystemTime {
        let mut demanded = self.0.iter().copied();
        let first = demanded.find(|at| *at >= traded_at);
        first.map_or(default_at, |at| at.min(default_at))
    }
}

/// Returns Interactive Brokers' commission for a fill: $0.005 per share, at least $1 per order and
/// at most 1 % of its value, plus regulatory fees.
pub(super) fn ibkr_commission(order: &Order, trade: &Trade) -> Decimal {
    let cumulative_fee = |quantity: Decimal, value: Decimal| {
        let fee = (quantity * Decimal::new(5, 3)).max(Decimal::ONE);
        fee.min(value / Decimal::ONE_HUNDRED)
    };
    // Value earlier fills at this fill's price, to work out how much of the $1 minimum remains.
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

/// Returns the SEC Section 31 fee on sales of this value.
pub(super) fn sec_section_31_fee(value: Decimal) -> Decimal {
    value * Decimal::new(278, 7)
}

/// Returns FINRA's Trading Activity Fee on this many shares sold.
pub(super) fn finra_taf_fee(shares: Decimal) -> Decimal {
    (shares * Decimal::new(166, 6)).min(Decimal::new(830, 2))
}

/// Returns the Consolidated Audit Trail fee on this many shares traded.
pub(super) fn consolidated_audit_trail_fee(shares: Decimal) -> Decimal {
    shares * Decimal::new(46, 6)
}

pub(super) fn round_up_to_cent(fee: Decimal) -> Decimal {
    fee.round_dp_with_strategy(2, RoundingStrategy::AwayFromZero)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_trading_common::timestamp;

    fn parse_time(text: &str) -> SystemTime {
        timestamp::parse_rfc3339(text).unwrap().into()
    }

    #[test]
    fn fees_are_charged_later_or_on_demand() {
        let mut schedule = FeeChargeTimes::default();
        let traded_at = parse_time("2026-11-24T15:00:00Z");
        let soon = traded_at + Duration::from_secs(1);
        assert!(
            !schedule.is_fee_reported(traded_at, soon)
                && schedule.is_fee_reported(traded_at, traded_at + FEE_REPORT_DELAY)
        );
        assert_eq!(
            schedule.daily_fee_booking_time(traded_at),
            parse_time("2026-11-25T01:05:00Z")
        );
        let night = parse_time("2026-11-25T02:00:00Z");
        assert_eq!(
            schedule.daily_fee_booking_time(night),
            parse_time("2026-11-26T01:05:00Z")
        );
        schedule.charge_now(soon);
        assert!(schedule.is_fee_reported(traded_at, soon));
        assert_eq!(schedule.daily_fee_booking_time(traded_at), soon);
        assert_eq!(
            schedule.daily_fee_booking_time(night),
            parse_time("2026-11-26T01:05:00Z")
        );
    }
}
