//! The trader's API keys and their scopes.

use std::{collections::BTreeMap, path::PathBuf};

use hyper::Method;
use serde::Deserialize;
use subtle::ConstantTimeEq;

use super::{
    SettingsError,
    secret::{Secret, SecretSource, required_secret},
};

/// Minimum length of a key; shorter ones could be guessed.
pub(super) const MIN_KEY_LEN: usize = 32;

/// Permission that can be granted to an API key.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Scope {
    /// Read accounts, orders and metrics.
    Read,
    /// Place, replace and cancel orders, and flatten accounts.
    Trade,
    /// Halt and resume trading.
    Halt,
    /// Start and finish broker logins.
    Login,
    /// Add, change, disconnect and remove accounts.
    Accounts,
}

impl Scope {
    /// Returns the scope required for a route below `/api/v1`, or `None` if only the main `api_key`
    /// may use it.
    pub(crate) fn required_for(method: &Method, path: &[&str]) -> Option<Self> {
        match path {
            _ if *method == Method::GET => Some(Self::Read),
            ["halt" | "resume"] => Some(Self::Halt),
            ["login"] | ["accounts", _, "login"] => Some(Self::Login),
            ["accounts"] | ["accounts", _] | ["accounts", _, "disconnect"] => Some(Self::Accounts),
            ["orders", ..] | ["accounts", _, "orders" | "flatten", ..] => Some(Self::Trade),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Trade => "trade",
            Self::Halt => "halt",
            Self::Login => "login",
            Self::Accounts => "accounts",
        }
    }
}

/// A scoped key as written in the settings file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with key and scopes")]
pub(super) struct KeyFile {
    key: Option<SecretSource>,
    key_file: Option<PathBuf>,
    scopes: Vec<Scope>,
}

/// All API keys that the trader accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiKeys {
    /// The `api_key`, which allows everything.
    main: Secret,
    scoped: Vec<(Secret, Vec<Scope>)>,
}

/// Result of checking a request's API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Authorization {
    Granted,
    /// The key is missing or unknown.
    UnknownKey,
    /// The key is valid but lacks the required scope.
    MissingScope,
}

impl ApiKeys {
    pub(super) fn new(
        main: Secret,
        scoped: BTreeMap<String, KeyFile>,
    ) -> Result<Self, SettingsError> {
        let scoped = scoped.into_iter().map(|(name, file)| {
            let name = format!("api_keys.{name}.key");
            let key = required_secret(&name, file.key, file.key_file)?;
            match key.expose().len() < MIN_KEY_LEN {
                true => Err(SettingsError::KeyTooShort(name)),
                false => Ok((key, file.scopes)),
            }
        });
        let scoped = scoped.collect::<Result<_, _>>()?;
        Ok(Self { main, scoped })
    }

    /// Checks `key` against the required scope. `None` requires the main key.
    pub(crate) fn authorize(&self, key: &str, required: Option<Scope>) -> Authorization {
        // Compare all keys in constant time, to avoid a timing side channel.
        let is_match = |known: &Secret| bool::from(known.expose().as_bytes().ct_eq(key.as_bytes()));
        let mut found = match is_match(&self.main) {
            true => Authorization::Granted,
            false => Authorization::UnknownKey,
        };
        for (known, scopes) in &self.scoped {
            let is_enough = required.is_some_and(|required| scopes.contains(&required));
            found = match (is_match(known), found) {
                (true, _) if is_enough => Authorization::Granted,
                (true, Authorization::UnknownKey) => Authorization::MissingScope,
                _ => found,
            };
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scoped_keys_are_restricted_and_main_key_is_not() {
        let keys = ApiKeys {
            main: Secret::new("main"),
            scoped: vec![
                (Secret::new("screen"), vec![Scope::Read]),
                (Secret::new("button"), vec![Scope::Halt]),
            ],
        };
        let authorize = |key: &str, method: Method, path: &[&str]| {
            keys.authorize(key, Scope::required_for(&method, path))
        };
        let (orders, cancel) = (["accounts", "ann", "orders"], ["orders", "1"]);
        assert_eq!(
            authorize("screen", Method::GET, &orders),
            Authorization::Granted
        );
        assert_eq!(
            authorize("screen", Method::POST, &orders),
            Authorization::MissingScope
        );
        assert_eq!(
            authorize("screen", Method::DELETE, &cancel),
            Authorization::MissingScope
        );
        assert_eq!(
            authorize("button", Method::POST, &["halt"]),
            Authorization::Granted
        );
        assert_eq!(
            authorize("button", Method::GET, &orders),
            Authorization::MissingScope
        );
        // Routes without a scope are for the main key only.
        for key in ["screen", "button"] {
            assert_eq!(
                authorize(key, Method::POST, &["reload"]),
                Authorization::MissingScope
            );
        }
        assert_eq!(
            authorize("main", Method::POST, &["reload"]),
            Authorization::Granted
        );
        for other in ["", "mai", "main2"] {
            assert_eq!(
                authorize(other, Method::GET, &orders),
                Authorization::UnknownKey
            );
        }
    }
}
