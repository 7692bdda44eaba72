//! PURE: fills, as listed in a broker's record of executions.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tidings_trading_common::{instrument::Instrument, order_types::Side};

/// One execution of an own or external order.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Fill {
    /// The broker's execution id.
    pub(crate) id: String,
    /// The broker's order id. Empty if the broker omits it, but always set in the log.
    #[serde(rename = "order")]
    pub(crate) broker_order_id: String,
    /// The order's client id, if the broker reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client_id: Option<String>,
    /// Execution time by the broker's clock, in Unix ms.
    #[serde(rename = "at")]
    pub(crate) executed_at: u64,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) price: Decimal,
}

/// A row of the broker's record of executions that could not be read.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct UnreadableFill {
    /// The id that the fill would have, if the row has one.
    pub(crate) id: Option<String>,
    pub(crate) description: String,
}

/// A page of fills. Later pages have later fills.
#[derive(Debug, Default)]
pub(crate) struct FillPage {
    pub(crate) fills: Vec<Fill>,
    pub(crate) unreadable: Vec<UnreadableFill>,
    /// Token of the next page, or `None` on the last page.
    pub(crate) next_page_token: Option<String>,
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "fill").assert_round_trip::<Fill>();
    }
}
