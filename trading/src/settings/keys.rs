//! The trader's API keys and their scopes.

use std::{collections::BTreeMap, path::PathBuf};

use hyper::Method;
use serde::Deserialize;
use subtle::ConstantTimeEq;
use tidings_common::secret::Secret;

use super::{
    SettingsError,
    secret::{SecretSource, resolve_required_secret},
};

/// Minimum length of a key; shorter ones could be guessed.
pub(super) const MIN_KEY_LEN: usize = 32;

/// Permission that can be granted to an API key.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ApiKeyScope {
    /// Read accounts, orders and metrics.
    Read,
    /// Place, replace and cancel orders, and flatten accounts.
    Trade,
    /// Halt and resume trading.
    Halt,
    /// Start and finish broker logins.
    Login,
    /// Add, change, disconnect and remove accounts.
    #[serde(rename = "accounts")]
    ManageAccounts,
}

impl ApiKeyScope {
    /// Returns the scope required for a route below `/api/v1`, or `None` if only the main `api_key`
    /// may use it.
    pub(crate) fn required_for_route(method: &Method, path: &[&str]) -> Option<Self> {
        match path {
            _ if *method == Method::GET => Some(Self::Read),
            ["halt" | "resume"] => Some(Self::Halt),
            ["login"] | ["accounts", _, "login"] => Some(Self::Login),
            ["accounts"] | ["accounts", _] | ["accounts", _, "disconnect"] => {
                Some(Self::ManageAccounts)
            }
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
            Self::ManageAccounts => "accounts",
        }
    }
}

/// A scoped key as written in the settings file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with key and scopes")]
pub(super) struct ScopedKeyFileSection {
    key: Option<SecretSource>,
    key_file: Option<PathBuf>,
    scopes: Vec<ApiKeyScope>,
}

/// All API keys that the trader accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiKeys {
    /// The `api_key`, which allows everything.
    main_key: Secret,
    scoped_keys: Vec<(Secret, Vec<ApiKeyScope>)>,
}

/// Result of checking a request's API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthorizationResult {
    Granted,
    /// The key is missing or unknown.
    UnknownKey,
    /// The key is valid but lacks the required scope.
    MissingScope,
}

impl ApiKeys {
    pub(super) fn new(
        main_key: Secret,
        scoped: BTreeMap<String, ScopedKeyFileSection>,
    ) -> Result<Self, SettingsError> {
        let scoped = scoped.into_iter().map(|(name, file)| {
            let name = format!("api_keys.{name}.key");
            let key = resolve_required_secret(&name, file.key, file.key_file)?;
            match key.expose().len() < MIN_KEY_LEN {
                true => Err(SettingsError::KeyTooShort(name)),
                false => Ok((key, file.scopes)),
            }
        });
        let scoped_keys = scoped.collect::<Result<_, _>>()?;
        Ok(Self {
            main_key,
            scoped_keys,
        })
    }

    /// Checks `key` against the required scope. `None` requires the main key.
    pub(crate) fn authorize(
        &self,
        key: &str,
        required: Option<ApiKeyScope>,
    ) -> AuthorizationResult {
        // Compare all keys in constant time, to avoid a timing side channel.
        let is_match = |known: &Secret| bool::from(known.expose().as_bytes().ct_eq(key.as_bytes()));
        let mut found = match is_match(&self.main_key) {
            true => AuthorizationResult::Granted,
            false => AuthorizationResult::UnknownKey,
        };
        for (known, scopes) in &self.scoped_keys {
            let is_enough = required.is_some_and(|required| scopes.contains(&required));
            found = match (is_match(known), found) {
                (true, _) if is_enough => AuthorizationResult::Granted,
                (true, AuthorizationResult::UnknownKey) => AuthorizationResult::MissingScope,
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
            main_key: Secret::new("main"),
            scoped_keys: vec![
                (Secret::new("screen"), vec![ApiKeyScope::Read]),
                (Secret::new("button"), vec![ApiKeyScope::Halt]),
            ],
        };
        let authorize = |key: &str, method: Method, path: &[&str]| {
            keys.authorize(key, ApiKeyScope::required_for_route(&method, path))
        };
        let (orders, cancel) = (["accounts", "ann", "orders"], ["orders", "1"]);
        assert_eq!(
            authorize("screen", Method::GET, &orders),
            AuthorizationResult::Granted
        );
        assert_eq!(
            authorize("screen", Method::POST, &orders),
            AuthorizationResult::MissingScope
        );
        assert_eq!(
            authorize("screen", Method::DELETE, &cancel),
            AuthorizationResult::MissingScope
        );
        assert_eq!(
            authorize("button", Method::POST, &["halt"]),
            AuthorizationResult::Granted
        );
        assert_eq!(
            authorize("button", Method::GET, &orders),
            AuthorizationResult::MissingScope
        );
        // Routes without a scope are for the main key only.
        for key in ["screen", "button"] {
            assert_eq!(
                authorize(key, Method::POST, &["reload"]),
                AuthorizationResult::MissingScope
            );
        }
        assert_eq!(
            authorize("main", Method::POST, &["reload"]),
            AuthorizationResult::Granted
        );
        for other in ["", "mai", "main2"] {
            assert_eq!(
                authorize(other, Method::GET, &orders),
                AuthorizationResult::UnknownKey
            );
        }
    }
}
