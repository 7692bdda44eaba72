//! PURE: fees as brokers report them, and the fee of a trade.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

/// A fee as reported by a broker.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct BrokerCharge {
    /// The broker's id for the charge. A later charge with the same id supersedes this one.
    pub(crate) id: String,
    /// Time of the execution, or noon of the day charged, in Unix ms.
    #[serde(rename = "at")]
    pub(crate) charged_at: u64,
    /// Amount paid by the account; negative for a rebate. `None` until the broker reports it.
    pub(crate) fee: Option<Decimal>,
    #[serde(rename = "for")]
    pub(crate) kind: ChargeKind,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChargeKind {
    /// Fee for one execution of an order.
    #[serde(rename = "shares")]
    PerExecution {
        /// The broker's order id.
        #[serde(rename = "order")]
        broker_order_id: Option<String>,
        /// The order's client id.
        #[serde(rename = "name")]
        client_id: Option<String>,
        quantity: Decimal,
    },
    /// Fee that is not tied to one trade, such as a day's regulatory fees.
    #[serde(rename = "account")]
    AccountLevel {
        /// The broker's name for the fee type.
        #[serde(rename = "kind")]
        fee_type: String,
        symbol: Option<String>,
    },
}

/// All fees recorded for an account.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordedAccountFees {
    pub(crate) charges: Vec<BrokerCharge>,
    /// Time of the last fee poll, if the broker charges per day rather than per trade.
    pub(crate) daily_fees_polled_at: Option<u64>,
}

/// Fee attributed to a trade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TradeFee {
    /// The broker has not reported the fee.
    #[default]
    Unknown,
    Reported(Decimal),
    /// The broker charges per day, so the trade's fee is part of that day's account-level charge.
    IncludedInDailyCharge,
}

impl TradeFee {
    /// Returns the amount to count against the trade itself, if known.
    pub(crate) fn amount_charged_to_trade(self) -> Option<Decimal> {
        match self {
            Self::Unknown => None,
            Self::Reported(fee) => Some(fee),
            Self::IncludedInDailyCharge => Some(Decimal::ZERO),
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "fee")
            .assert_round_trip::<BrokerCharge>()
            .assert_covers_fields_and_variants::<ChargeKind>();
    }
}
