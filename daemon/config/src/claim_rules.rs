//! The `require` setting: claims that a login must have.

use std::collections::BTreeMap;
use std::fmt;

/// For each claim, the values of which a login must have at least one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequiredClaims(pub(super) BTreeMap<String, Vec<String>>);

impl RequiredClaims {
    /// Returns whether nothing is required.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns requirements that no login meets, and that no settings file can express.
    pub(super) fn impossible() -> Self {
        Self([(String::new(), Vec::new())].into())
    }

    /// Returns whether no login meets the requirements.
    pub(super) fn is_impossible(&self) -> bool {
        self.0.values().any(Vec::is_empty)
    }

    /// Returns whether every login that meets these requirements also meets `other`.
    pub(super) fn implies(&self, other: &Self) -> bool {
        other.0.iter().all(|(name, allowed)| {
            self.0
                .get(name)
                .is_some_and(|own| own.iter().all(|it| allowed.contains(it)))
        })
    }

    /// Returns the name of the first claim that has none of its required values. `has_claim` takes a
    /// claim's name and a value.
    pub fn first_unmet(&self, has_claim: impl Fn(&str, &str) -> bool) -> Option<&str> {
        let mut claims = self.0.iter();
        let unmet = claims.find(|(name, values)| !values.iter().any(|it| has_claim(name, it)));
        unmet.map(|(name, _)| name.as_str())
    }
}

impl fmt::Display for RequiredClaims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe =
            |(name, values): (_, &Vec<String>)| format!("{name} = {}", values.join(" or "));
        f.write_str(&self.0.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}
