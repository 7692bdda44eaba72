//! PURE: manners of the broker that not every login meets. Each is switched on for one login.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

/// How the broker deals with a login.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, deny_unknown_fields)]
pub(in super::super) struct Quirks {
    /// How far its clock is ahead, in s.
    #[serde(rename = "clock")]
    pub(super) clock_skew_secs: i64,
    /// The login has so many more accounts, and the one that it opened comes last. Users of Schwab-AutoTrader and of
    /// schwab-api have had their pension traded so.
    #[serde(rename = "more_accounts")]
    pub(super) extra_accounts: u8,
    /// What the answer to a new order names.
    #[serde(rename = "names")]
    pub(super) location_header: LocationHeader,
    /// The broker takes only orders that close a position, as `isClosingOnlyRestricted` says in its OpenAPI.
    pub(super) closing_only: bool,
    /// The login has ended before its week was over, as after a new password.
    #[serde(rename = "ended")]
    pub(super) is_revoked: bool,
}

/// What the answer to a new order names. Both other ways are reported of the API that Schwab took over
/// (studerw/td-ameritrade-client#54).
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(super) enum LocationHeader {
    #[default]
    #[serde(rename = "it")]
    NewOrder,
    /// Nothing, as when it was filled at once.
    #[serde(rename = "nothing")]
    Missing,
    /// Another order of the account, as when that was triggered at the moment.
    #[serde(rename = "another")]
    OtherOrder,
}

impl Quirks {
    /// A time, as this broker's clock has it.
    pub(super) fn broker_time(&self, at: SystemTime) -> SystemTime {
        let skew = Duration::from_secs(self.clock_skew_secs.unsigned_abs());
        match self.clock_skew_secs < 0 {
            true => at - skew,
            false => at + skew,
        }
    }

    /// The keys of all accounts that a login reaches, as the broker lists them.
    pub(super) fn account_keys(&self, key: &str) -> Vec<String> {
        let more = (1..=self.extra_accounts).map(|number| format!("{key}#{number}"));
        more.chain([key.to_owned()]).collect()
    }
}
