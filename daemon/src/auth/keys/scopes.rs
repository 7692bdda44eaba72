//! Scopes of API keys.

use clap::ValueEnum;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::{self, Display, Formatter};

/// A permission of an API key. No scope implies another. The variants' docs appear in `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Emit events
    Emit,
    /// Inspect rooms, sockets and users
    Read,
    /// Create and revoke sessions; move and disconnect sockets
    Admin,
    /// Handle clients as a linked Socket.IO server
    Backend,
}

/// A set of scopes, displayed and serialized as a list of names.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Scopes(u8);

impl Scope {
    /// All scopes.
    pub const ALL: [Self; 4] = [Self::Emit, Self::Read, Self::Admin, Self::Backend];

    /// Returns the name used in storage and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Emit => "emit",
            Self::Read => "read",
            Self::Admin => "admin",
            Self::Backend => "backend",
        }
    }

    /// Parses a scope name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scope| scope.as_str() == name)
    }
}

impl Scopes {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The set of all scopes.
    pub const ALL: Self = Self(0b1111);

    /// Returns whether the set contains `scope`.
    pub fn contains(self, scope: Scope) -> bool {
        self.0 & (1 << scope as u8) != 0
    }

    /// Iterates over the scopes in declaration order.
    pub fn iter(self) -> impl Iterator<Item = Scope> {
        Scope::ALL
            .into_iter()
            .filter(move |&scope| self.contains(scope))
    }

    /// Parses scope names, ignoring unknown ones such as those from a later version.
    pub fn from_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        names
            .into_iter()
            .filter_map(|name| Scope::from_name(name.as_ref()))
            .collect()
    }
}

impl FromIterator<Scope> for Scopes {
    fn from_iter<I: IntoIterator<Item = Scope>>(scopes: I) -> Self {
        Self(
            scopes
                .into_iter()
                .fold(0, |bits, scope| bits | 1 << scope as u8),
        )
    }
}

impl Display for Scope {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Display for Scopes {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.iter().map(Scope::as_str).collect();
        f.write_str(&names.join(","))
    }
}

impl fmt::Debug for Scopes {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Scopes({self})")
    }
}

impl Serialize for Scopes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(Scope::as_str))
    }
}

impl<'de> Deserialize<'de> for Scopes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<String>::deserialize(deserializer).map(Self::from_names)
    }
}

#[cfg(test)]
mod tests {
    use super::{Scope, Scopes};

    #[test]
    fn scope_sets_round_trip() {
        for bits in 0..16_u8 {
            let chosen: Vec<Scope> = Scope::ALL
                .into_iter()
                .filter(|&scope| bits & (1 << scope as u8) != 0)
                .collect();
            let scopes: Scopes = chosen.iter().copied().collect();
            assert_eq!(scopes.iter().collect::<Vec<_>>(), chosen);
            let names: Vec<&str> = chosen.iter().map(|scope| scope.as_str()).collect();
            assert_eq!(Scopes::from_names(&names), scopes);
            assert_eq!(
                serde_json::to_value(scopes).unwrap(),
                serde_json::json!(names)
            );
            assert_eq!(scopes.to_string(), names.join(","));
        }
        assert_eq!(Scopes::ALL, Scope::ALL.into_iter().collect());
        assert_eq!(Scopes::from_names(["Emit", "all", ""]), Scopes::NONE);
    }
}
