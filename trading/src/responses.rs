//! PURE: response bodies, which the API writes and the command line reads.
//!
//! Fields are written in the order of their declaration. Missing fields are read as defaults,
//! because the running trader may be older than the command.

use std::fmt;

use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidings_trading_common::instrument::{AssetClass, Instrument};

mod accounts;
mod health;
mod orders;
mod statement;

pub(crate) use accounts::{
    AccountBody, AccountDiscordBody, AccountState, AccountWithPortfolioBody,
    DisconnectedAccountBody, HaltBody, LimitsBody, LoginFinishedBody, LoginStartedBody,
    PortfolioBody, PositionBody, RemovedAccountBody, UnfinishedOrders,
};
pub(crate) use health::{DetailedHealthBody, HealthBody, HealthStatus, WebhookBody};
pub(crate) use orders::{
    ExternalOrderBody, FlattenJobBody, FlattenState, ListedOrderBody, OrderBody, OrderEventBody,
    OrderHead, OrderHistoryBody,
};
pub(crate) use statement::{ChargeBody, StatementBody, TotalsBody, TradeBody};

/// A price, quantity or sum of money, as a JSON number.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Amount(f64);

/// An instrument other than a US stock.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct InstrumentBody {
    pub(crate) id: Option<String>,
    pub(crate) asset_class: AssetClass,
    pub(crate) currency: Option<String>,
    pub(crate) multiplier: Option<Amount>,
}

impl From<Decimal> for Amount {
    fn from(number: Decimal) -> Self {
        // JSON has `null` for NaN.
        Self(number.to_f64().unwrap_or(f64::NAN))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(to_json(self).to_string().trim_end_matches(".0"))
    }
}

impl InstrumentBody {
    pub(crate) fn unless_us_stock(instrument: &Instrument) -> Option<Self> {
        (!instrument.is_tradable()).then(|| Self {
            id: instrument.id.clone(),
            asset_class: instrument.asset_class,
            currency: instrument.currency.clone(),
            multiplier: instrument.contract_multiplier.map(Amount::from),
        })
    }
}

/// Converts a body to JSON, keeping the order of its fields.
pub(crate) fn to_json(body: impl Serialize) -> Value {
    serde_json::to_value(body).expect("a body has only string keys")
}

/// Returns the name that a state has in the API.
pub(crate) fn state_name(state: impl Serialize) -> String {
    to_json(state).as_str().unwrap_or_default().to_owned()
}
