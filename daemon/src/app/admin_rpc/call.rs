//! What can be asked about a node's accounts, and how it travels over the admin socket.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

/// One request about accounts. The daemon's admin socket and the command line that opens the
/// store itself both perform it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AdminCall {
    /// All of them.
    People(People),
    /// Adds somebody.
    Add {
        of: People,
        name: String,
        password: String,
    },
    /// Changes a password and ends the sessions of its owner.
    SetPassword {
        of: People,
        name: String,
        password: String,
    },
    /// Removes somebody and ends the sessions.
    Remove { of: People, name: String },
    /// A page of sessions.
    Sessions {
        /// Only this user's.
        user: Option<String>,
        after: Option<String>,
    },
    /// Makes a session.
    CreateSession {
        user: String,
        /// How many seconds it lasts, if not as long as the configuration says.
        ttl: Option<u64>,
    },
    /// Ends a session.
    RevokeSession { id: String },
    /// All API keys.
    Keys,
    /// Makes an API key.
    CreateKey {
        /// What it is for.
        name: String,
        scopes: Vec<String>,
    },
    /// Ends an API key.
    RevokeKey { id: String },
}

/// Whose accounts are meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum People {
    /// The clients'.
    Users,
    /// Of those who may use the admin page.
    Admins,
}

impl People {
    /// What they are called in paths and in answers.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Admins => "admins",
        }
    }

    fn named(name: &str) -> Self {
        match name {
            "users" => Self::Users,
            _ => Self::Admins,
        }
    }
}

/// Why a request over the admin socket is no [`AdminCall`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// No such route.
    #[error("there is no {0}")]
    NotFound(String),
    /// The body lacks something.
    #[error("the body must be {0}")]
    Body(&'static str),
}

/// All but the unreserved characters of RFC 3986.
pub(crate) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

impl AdminCall {
    /// The HTTP method, the path with its query, and the body.
    pub(crate) fn to_http(&self) -> (&'static str, String, Option<Value>) {
        match self {
            Self::People(of) => ("GET", format!("/admin/{}", of.name()), None),
            Self::Add { of, name, password } => {
                let body = json!({"name": name, "password": password});
                ("POST", format!("/admin/{}", of.name()), Some(body))
            }
            Self::SetPassword { of, name, password } => {
                let path = format!("/admin/{}/{}/password", of.name(), escaped(name));
                ("PUT", path, Some(json!({"password": password})))
            }
            Self::Remove { of, name } => {
                let path = format!("/admin/{}/{}", of.name(), escaped(name));
                ("DELETE", path, None)
            }
            Self::Sessions { user, after } => {
                let query = query(&[("user", user), ("after", after)]);
                ("GET", format!("/admin/sessions{query}"), None)
            }
            Self::CreateSession { user, ttl } => {
                let mut body = Map::from_iter([("userId".to_owned(), json!(user))]);
                body.extend(ttl.map(|ttl| ("ttl".to_owned(), json!(ttl))));
                ("POST", "/admin/sessions".into(), Some(Value::Object(body)))
            }
            Self::RevokeSession { id } => {
                ("DELETE", format!("/admin/sessions/{}", escaped(id)), None)
            }
            Self::Keys => ("GET", "/admin/keys".into(), None),
            Self::CreateKey { name, scopes } => {
                let body = json!({"name": name, "scopes": scopes});
                ("POST", "/admin/keys".into(), Some(body))
            }
            Self::RevokeKey { id } => ("DELETE", format!("/admin/keys/{}", escaped(id)), None),
        }
    }

    /// Whether it changes what nodes of earlier releases do not share: users, admins and keys.
    pub(super) fn changes_node(&self) -> bool {
        match self {
            Self::Add { .. }
            | Self::SetPassword { .. }
            | Self::Remove { .. }
            | Self::CreateKey { .. }
            | Self::RevokeKey { .. } => true,
            Self::People(_)
            | Self::Sessions { .. }
            | Self::CreateSession { .. }
            | Self::RevokeSession { .. }
            | Self::Keys => false,
        }
    }

    /// The call that a request over the admin socket makes. `path` may have a query.
    pub(crate) fn from_http(method: &str, path: &str, body: &[u8]) -> Result<Self, CallError> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let steps: Vec<_> = path.split('/').map(unescaped).collect();
        let steps: Vec<_> = steps.iter().map(|step| &**step).collect();
        match (method, &steps[..]) {
            ("GET", ["", "admin", of @ ("users" | "admins")]) => {
                Ok(Self::People(People::named(of)))
            }
            ("POST", ["", "admin", of @ ("users" | "admins")]) => {
                let Account { name, password } = read(body, r#"{"name", "password"}"#)?;
                let of = People::named(of);
                Ok(Self::Add { of, name, password })
            }
            ("PUT", ["", "admin", of @ ("users" | "admins"), name, "password"]) => {
                let Password { password } = read(body, r#"{"password"}"#)?;
                let (of, name) = (People::named(of), (*name).to_owned());
                Ok(Self::SetPassword { of, name, password })
            }
            ("DELETE", ["", "admin", of @ ("users" | "admins"), name]) => Ok(Self::Remove {
                of: People::named(of),
                name: (*name).to_owned(),
            }),
            ("GET", ["", "admin", "sessions"]) => Ok(Self::Sessions {
                user: asked(query, "user"),
                after: asked(query, "after"),
            }),
            ("POST", ["", "admin", "sessions"]) => {
                let needed = r#"{"userId", "ttl"? in whole seconds}"#;
                let NewSession { user, ttl } = read(body, needed)?;
                Ok(Self::CreateSession { user, ttl })
            }
            ("DELETE", ["", "admin", "sessions", id]) => Ok(Self::RevokeSession {
                id: (*id).to_owned(),
            }),
            ("GET", ["", "admin", "keys"]) => Ok(Self::Keys),
            ("POST", ["", "admin", "keys"]) => {
                let NewKey { name, scopes } = read(body, r#"{"name", "scopes": [ … ]}"#)?;
                Ok(Self::CreateKey { name, scopes })
            }
            ("DELETE", ["", "admin", "keys", id]) => Ok(Self::RevokeKey {
                id: (*id).to_owned(),
            }),
            _ => Err(CallError::NotFound(format!("{method} {path}"))),
        }
    }
}

#[derive(Deserialize)]
struct Account {
    name: String,
    password: String,
}

#[derive(Deserialize)]
struct Password {
    password: String,
}

#[derive(Deserialize)]
struct NewSession {
    #[serde(rename = "userId", deserialize_with = "tidings_base::id::deserialize")]
    user: String,
    ttl: Option<u64>,
}

#[derive(Deserialize)]
struct NewKey {
    name: String,
    scopes: Vec<String>,
}

/// What is no JSON object has no members; `needed` says what it lacks.
fn read<T: DeserializeOwned>(body: &[u8], needed: &'static str) -> Result<T, CallError> {
    let object: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    serde_json::from_value(object.into()).map_err(|_| CallError::Body(needed))
}

fn escaped(step: &str) -> impl std::fmt::Display {
    utf8_percent_encode(step, ESCAPED)
}

fn unescaped(step: &str) -> Cow<'_, str> {
    percent_decode_str(step).decode_utf8_lossy()
}

fn query(pairs: &[(&str, &Option<String>)]) -> String {
    let pairs = pairs
        .iter()
        .filter_map(|(name, value)| Some((name, value.as_ref()?)));
    let pairs: Vec<_> = pairs
        .map(|(name, value)| format!("{name}={}", escaped(value)))
        .collect();
    if pairs.is_empty() {
        String::new()
    } else {
        format!("?{}", pairs.join("&"))
    }
}

fn asked(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(key, _)| *key == name)
        .map(|(_, value)| unescaped(value).into_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};

    use super::*;
    use crate::test_table::cases;

    fn calls() -> impl Strategy<Value = AdminCall> {
        let word = any::<String>;
        let of = || prop_oneof![Just(People::Users), Just(People::Admins)];
        prop_oneof![
            Just(AdminCall::Keys),
            of().prop_map(AdminCall::People),
            (of(), word(), word()).prop_map(|(of, name, password)| AdminCall::Add {
                of,
                name,
                password
            }),
            (of(), word(), word()).prop_map(|(of, name, password)| AdminCall::SetPassword {
                of,
                name,
                password
            }),
            (of(), word()).prop_map(|(of, name)| AdminCall::Remove { of, name }),
            any::<(Option<String>, Option<String>)>()
                .prop_map(|(user, after)| AdminCall::Sessions { user, after }),
            any::<(String, Option<u64>)>()
                .prop_map(|(user, ttl)| AdminCall::CreateSession { user, ttl }),
            word().prop_map(|id| AdminCall::RevokeSession { id }),
            any::<(String, Vec<String>)>()
                .prop_map(|(name, scopes)| AdminCall::CreateKey { name, scopes }),
            word().prop_map(|id| AdminCall::RevokeKey { id }),
        ]
    }

    proptest! {
        #[test]
        fn arrives_as_it_was_sent(call in calls()) {
            let (method, path, body) = call.to_http();
            let body = body.map(|body| body.to_string()).unwrap_or_default();
            prop_assert_eq!(AdminCall::from_http(method, &path, body.as_bytes()), Ok(call));
        }

        #[test]
        fn never_panics(method in ".*", path in ".*", body in any::<Vec<u8>>()) {
            let _ = AdminCall::from_http(&method, &path, &body);
        }
    }

    #[test]
    fn says_what_a_body_lacks() {
        for (request, lacking) in cases(
            r#"
            POST /admin/users {"name":"a"} => {"name", "password"}
            PUT /admin/users/a/password [] => {"password"}
            POST /admin/sessions {"userId":"a","ttl":"8h"} => {"userId", "ttl"? in whole seconds}
            POST /admin/keys {"name":"a","scopes":[1]} => {"name", "scopes": [ … ]}
            "#,
        ) {
            let parts: Vec<_> = request.split(' ').collect();
            let &[method, path, body] = &parts[..] else {
                panic!("{request}");
            };
            let error = AdminCall::from_http(method, path, body.as_bytes());
            assert_eq!(error, Err(CallError::Body(lacking)));
        }
        let error = AdminCall::from_http("PATCH", "/admin/users?x=1", b"");
        assert_eq!(error, Err(CallError::NotFound("PATCH /admin/users".into())));
    }
}
