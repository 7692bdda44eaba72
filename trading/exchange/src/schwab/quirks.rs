//! PURE: Schwab behaviours that only some logins encounter. Tests enable them per login.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

/// Quirks enabled for one login.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, deny_unknown_fields)]
pub(in super::super) struct LoginQuirks {
    /// Seconds by which the broker's clock is ahead.
    #[serde(rename = "clock")]
    pub(super) clock_skew_secs: i64,
    /// Number of additional accounts, listed before the login's own. Users of Schwab-AutoTrader and
    /// schwab-api have accidentally traded their pension accounts this way.
    #[serde(rename = "more_accounts")]
    pub(super) extra_account_count: u8,
    #[serde(rename = "names")]
    pub(super) location_header: LocationHeaderTarget,
    /// Accepts only orders that close a position, like `isClosingOnlyRestricted` in Schwab's
    /// OpenAPI description.
    #[serde(rename = "closing_only")]
    pub(super) is_closing_only: bool,
    /// Whether the login was revoked before its seven-day refresh token expired, as after a
    /// password change.
    #[serde(rename = "ended")]
    pub(super) is_revoked: bool,
    /// Days that an order list may reach back, if fewer than a year. schwab-py's documentation says 60.
    pub(super) order_history_days: Option<u16>,
}

/// Order that the `Location` header of a placement response points to. A missing header and a wrong
/// order were both reported for the TD Ameritrade API, which Schwab took over
/// (studerw/td-ameritrade-client#54).
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(super) enum LocationHeaderTarget {
    #[default]
    #[serde(rename = "it")]
    NewOrder,
    /// No header, as when the order was filled immediately.
    #[serde(rename = "nothing")]
    Missing,
    /// A different order of the account, as when that one triggered at the same time.
    #[serde(rename = "another")]
    OtherOrder,
}

impl LoginQuirks {
    /// Converts a time to the broker's skewed clock.
    pub(super) fn to_broker_time(&self, at: SystemTime) -> SystemTime {
        let skew = Duration::from_secs(self.clock_skew_secs.unsigned_abs());
        match self.clock_skew_secs < 0 {
            true => at - skew,
            false => at + skew,
        }
    }

    /// Returns the keys of all accounts of a login, in the order that the broker lists them.
    pub(super) fn account_keys(&self, key: &str) -> Vec<String> {
        let more = (1..=self.extra_account_count).map(|number| format!("{key}#{number}"));
        more.chain([key.to_owned()]).collect()
    }
}
