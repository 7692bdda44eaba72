//! Accounts, their logins and their portfolios.

use serde::{Deserialize, Serialize};

use super::{Amount, InstrumentBody, ListedOrderBody};

/// Status of an account.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct AccountBody {
    pub(crate) name: String,
    pub(crate) user: String,
    pub(crate) broker: String,
    pub(crate) environment: String,
    pub(crate) state: AccountState,
    pub(crate) has_traded: bool,
    #[serde(rename = "isShown")]
    pub(crate) has_gateway_latest_portfolio: bool,
    pub(crate) limits: Option<LimitsBody>,
    #[serde(rename = "flattening")]
    pub(crate) is_flattening: bool,
    /// Description of anything that a recent flatten job left open.
    pub(crate) flatten_result: Option<String>,
    /// Why the account is not working.
    pub(crate) reason: Option<String>,
    pub(crate) number: Option<String>,
    pub(crate) restriction: Option<String>,
    pub(crate) unreadable_rows: Vec<String>,
    #[serde(rename = "loginEnds")]
    pub(crate) login_expires_at: Option<String>,
    pub(crate) discord: AccountDiscordBody,
}

/// Whether an account can trade.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AccountState {
    #[default]
    #[serde(rename = "asked")]
    Unconfirmed,
    Disconnected,
    #[serde(rename = "wrong")]
    CredentialsMismatch,
    Trouble,
    Halted,
    Ok,
}

/// An account's risk limits.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LimitsBody {
    pub(crate) order_shares: Option<Amount>,
    pub(crate) order_value: Option<Amount>,
    pub(crate) day_loss: Option<Amount>,
    pub(crate) price_percent: Option<Amount>,
    pub(crate) symbols: Option<Vec<String>>,
    pub(crate) no_symbols: Option<Vec<String>>,
}

/// Delivery of an account's Discord messages.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct AccountDiscordBody {
    #[serde(rename = "configured")]
    pub(crate) is_configured: bool,
    #[serde(rename = "own")]
    pub(crate) has_own_webhook: bool,
    pub(crate) sent: u64,
    #[serde(rename = "trouble")]
    pub(crate) last_error: Option<String>,
}

/// Status of an account, and its portfolio if it is connected.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccountWithPortfolioBody {
    #[serde(flatten)]
    pub(crate) account: AccountBody,
    pub(crate) portfolio: Option<PortfolioBody>,
}

/// An account's balances and positions.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PortfolioBody {
    pub(crate) account: String,
    pub(crate) cash: Option<Amount>,
    pub(crate) buying_power: Option<Amount>,
    pub(crate) total: Option<Amount>,
    pub(crate) day_change: Option<Amount>,
    pub(crate) positions: Vec<PositionBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) currency: Option<String>,
}

/// A position in a portfolio.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PositionBody {
    pub(crate) symbol: String,
    pub(crate) quantity: Amount,
    pub(crate) price: Option<Amount>,
    pub(crate) value: Option<Amount>,
    pub(crate) change: Option<Amount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) currency: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) instrument: Option<InstrumentBody>,
}

/// The page at which the user logs in to the broker.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LoginStartedBody {
    pub(crate) url: String,
}

/// Status of an account after a login.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LoginFinishedBody {
    #[serde(flatten)]
    pub(crate) account: AccountBody,
    /// Account numbers to choose from, if the login has several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) choices: Vec<String>,
}

/// Unfinished orders of an account that was disconnected or removed.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct UnfinishedOrders {
    /// Orders that stay open at the broker.
    #[serde(rename = "openOrders")]
    pub(crate) open_at_broker: Vec<ListedOrderBody>,
    /// Ids of unsent orders, which were canceled.
    #[serde(rename = "canceledOrders")]
    pub(crate) canceled_order_ids: Vec<String>,
}

/// Result of disconnecting an account.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DisconnectedAccountBody {
    #[serde(flatten)]
    pub(crate) account: AccountBody,
    #[serde(flatten)]
    pub(crate) orders: UnfinishedOrders,
}

/// Result of removing an account.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RemovedAccountBody {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) orders: UnfinishedOrders,
}

/// Result of a halt or resume request.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct HaltBody {
    #[serde(rename = "halted")]
    pub(crate) is_halted: bool,
    #[serde(rename = "canceling")]
    pub(crate) is_canceling: bool,
    /// Accounts that have a halt of their own.
    pub(crate) halted_accounts: Vec<String>,
}
