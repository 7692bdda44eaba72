//! API keys of programs, and what each key allows.

use std::{collections::BTreeMap, path::PathBuf};

use hyper::Method;
use serde::Deserialize;
use subtle::ConstantTimeEq;

use super::{
    SettingsError,
    secret::{Secret, SecretSource, one},
};

/// Fewer characters could be guessed.
pub(super) const SHORTEST: usize = 32;

/// Something that a key may allow.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Scope {
    /// Looking at accounts, orders and figures.
    Read,
    /// Placing, replacing and ending orders.
    Trade,
    /// Halting, and going on.
    Halt,
    /// Beginning and ending logins at brokers.
    Login,
    /// Adding, changing, disconnecting and removing accounts.
    Accounts,
}

impl Scope {
    /// What a request needs below `/api/v1`; none, if it is for the `api_key` alone.
    pub(crate) fn needed(method: &Method, path: &[&str]) -> Option<Self> {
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

/// A further key, as it is written.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with key and scopes")]
pub(super) struct KeyFile {
    key: Option<SecretSource>,
    key_file: Option<PathBuf>,
    scopes: Vec<Scope>,
}

/// Who may ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    /// It opens everything.
    main: Secret,
    more: Vec<(Secret, Vec<Scope>)>,
}

/// Whether a request is let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Granted,
    /// The key is another one's, or none.
    Unknown,
    /// The key is known, and not for this.
    Lacking,
}

impl Keys {
    pub(super) fn new(
        main: Secret,
        more: BTreeMap<String, KeyFile>,
    ) -> Result<Self, SettingsError> {
        let more = more.into_iter().map(|(name, file)| {
            let name = format!("api_keys.{name}.key");
            let key = one(&name, file.key, file.key_file)?;
            match key.expose().len() < SHORTEST {
                true => Err(SettingsError::Short(name)),
                false => Ok((key, file.scopes)),
            }
        });
        let more = more.collect::<Result<_, _>>()?;
        Ok(Self { main, more })
    }

    /// Whether a key opens what needs this scope, or else the `api_key`.
    pub(crate) fn admit(&self, key: &str, needed: Option<Scope>) -> Admission {
        // Each is compared to its end, so that the time tells nothing.
        let is_it = |known: &Secret| bool::from(known.expose().as_bytes().ct_eq(key.as_bytes()));
        let mut found = match is_it(&self.main) {
            true => Admission::Granted,
            false => Admission::Unknown,
        };
        for (known, scopes) in &self.more {
            let is_enough = needed.is_some_and(|needed| scopes.contains(&needed));
            found = match (is_it(known), found) {
                (true, _) if is_enough => Admission::Granted,
                (true, Admission::Unknown) => Admission::Lacking,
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
    fn a_key_opens_what_its_scopes_say_and_the_first_one_everything() {
        let keys = Keys {
            main: Secret::new("main"),
            more: vec![
                (Secret::new("screen"), vec![Scope::Read]),
                (Secret::new("button"), vec![Scope::Halt]),
            ],
        };
        let asks = |key: &str, method: Method, path: &[&str]| {
            keys.admit(key, Scope::needed(&method, path))
        };
        let (orders, cancel) = (["accounts", "ann", "orders"], ["orders", "1"]);
        assert_eq!(asks("screen", Method::GET, &orders), Admission::Granted);
        assert_eq!(asks("screen", Method::POST, &orders), Admission::Lacking);
        assert_eq!(asks("screen", Method::DELETE, &cancel), Admission::Lacking);
        assert_eq!(asks("button", Method::POST, &["halt"]), Admission::Granted);
        assert_eq!(asks("button", Method::GET, &orders), Admission::Lacking);
        // What nobody has thought of is for the first key alone.
        for key in ["screen", "button"] {
            assert_eq!(asks(key, Method::POST, &["reload"]), Admission::Lacking);
        }
        assert_eq!(asks("main", Method::POST, &["reload"]), Admission::Granted);
        for other in ["", "mai", "main2"] {
            assert_eq!(asks(other, Method::GET, &orders), Admission::Unknown);
        }
    }
}
