//! PURE: fills, as a broker's own record of executions lists them.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::{instrument::Instrument, order_types::Side};

/// One execution of an order, whoever has placed it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Fill {
    /// The broker's id of the execution.
    pub(crate) id: String,
    /// The broker's id of the order. Empty if the broker omits it, but never in the log.
    pub(crate) order: String,
    /// The client's id of the order, where the broker repeats it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client_id: Option<String>,
    /// The broker's time, in ms since 1970.
    pub(crate) at: u64,
    pub(crate) symbol: String,
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) price: Decimal,
}

/// A page of fills. Later pages have later fills.
#[derive(Debug, Default)]
pub(crate) struct FillPage {
    pub(crate) fills: Vec<Fill>,
    /// The token of the next page, unless this is the last.
    pub(crate) next: Option<String>,
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "fill").assert_round_trip::<Fill>();
    }
}
