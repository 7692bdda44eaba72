//! PURE: manners of the broker that not every login meets. Each is switched on for one login.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

/// How the broker deals with a login.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, deny_unknown_fields)]
pub(in super::super) struct Manners {
    /// How far its clock is ahead, in s.
    pub(super) clock: i64,
    /// The login has so many more accounts, and the one that it opened comes last. Users of Schwab-AutoTrader and of
    /// schwab-api have had their pension traded so.
    pub(super) more_accounts: u8,
    /// What the answer to a new order names.
    pub(super) names: Names,
    /// The broker takes only orders that close a position, as `isClosingOnlyRestricted` says in its OpenAPI.
    pub(super) closing_only: bool,
    /// The login has ended before its week was over, as after a new password.
    pub(super) ended: bool,
}

/// What the answer to a new order names. Both other ways are reported of the API that Schwab took over
/// (studerw/td-ameritrade-client#54).
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(super) enum Names {
    #[default]
    It,
    /// Nothing, as when it was filled at once.
    Nothing,
    /// Another order of the account, as when that was triggered at the moment.
    Another,
}

impl Manners {
    /// A time, as this broker's clock has it.
    pub(super) fn theirs(&self, at: SystemTime) -> SystemTime {
        let by = Duration::from_secs(self.clock.unsigned_abs());
        match self.clock < 0 {
            true => at - by,
            false => at + by,
        }
    }

    /// The keys of all accounts that a login reaches, as the broker lists them.
    pub(super) fn keys(&self, key: &str) -> Vec<String> {
        let more = (1..=self.more_accounts).map(|number| format!("{key}#{number}"));
        more.chain([key.to_owned()]).collect()
    }
}
