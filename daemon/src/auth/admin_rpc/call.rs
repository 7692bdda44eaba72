//! Account management calls and their HTTP encoding on the admin socket.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::json::to_json;

/// An account management request, performed by the daemon or directly on the store by the CLI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AdminCall {
    /// List all users or admins.
    ListAccounts(AccountKind),
    /// Add a user or admin.
    AddAccount {
        kind: AccountKind,
        name: String,
        password: String,
    },
    /// Change a password and revoke the account's sessions.
    SetPassword {
        kind: AccountKind,
        name: String,
        password: String,
    },
    /// Remove an account and revoke its sessions.
    RemoveAccount { kind: AccountKind, name: String },
    /// List one page of sessions.
    ListSessions {
        /// Restricts the list to this user.
        user: Option<String>,
        after_session_id: Option<String>,
    },
    /// Create a session.
    CreateSession {
        user: String,
        /// Lifetime in seconds. Defaults to `auth.session_ttl`.
        ttl_secs: Option<u64>,
    },
    /// Revoke a session.
    RevokeSession { id: String },
    /// Get the time at which a user was last logged out everywhere.
    GetLastLogout { user: String },
    /// List all API keys.
    ListApiKeys,
    /// Create an API key.
    CreateApiKey {
        /// Label that describes the key's purpose.
        name: String,
        scopes: Vec<String>,
    },
    /// Revoke an API key.
    RevokeApiKey { id: String },
}

/// Kind of account that a call applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccountKind {
    /// Users who log in as clients.
    Users,
    /// Users of the admin page.
    Admins,
}

impl AccountKind {
    /// Returns the name used in paths and responses.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Admins => "admins",
        }
    }

    fn from_name(name: &str) -> Self {
        match name {
            "users" => Self::Users,
            _ => Self::Admins,
        }
    }
}

/// Error from decoding an [`AdminCall`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallDecodeError {
    /// The route does not exist.
    #[error("no such route: {0}")]
    UnknownRoute(String),
    /// The body does not have the expected shape.
    #[error("the body must be {0}")]
    InvalidBody(&'static str),
}

/// Characters to percent-encode: all but the unreserved characters of RFC 3986.
pub(crate) const URL_ESCAPE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

impl AdminCall {
    /// Encodes the call as an HTTP method, a path with query, and an optional body.
    pub(crate) fn to_http_request(&self) -> (&'static str, String, Option<Value>) {
        match self {
            Self::ListAccounts(kind) => ("GET", format!("/admin/{}", kind.name()), None),
            Self::AddAccount {
                kind,
                name,
                password,
            } => {
                let body = to_json(AddAccountBody {
                    name: name.clone(),
                    password: password.clone(),
                });
                ("POST", format!("/admin/{}", kind.name()), Some(body))
            }
            Self::SetPassword {
                kind,
                name,
                password,
            } => {
                let path = format!("/admin/{}/{}/password", kind.name(), percent_escape(name));
                let password = password.clone();
                ("PUT", path, Some(to_json(SetPasswordBody { password })))
            }
            Self::RemoveAccount { kind, name } => {
                let path = format!("/admin/{}/{}", kind.name(), percent_escape(name));
                ("DELETE", path, None)
            }
            Self::ListSessions {
                user,
                after_session_id,
            } => {
                let query = build_query_string(&[("user", user), ("after", after_session_id)]);
                ("GET", format!("/admin/sessions{query}"), None)
            }
            Self::CreateSession { user, ttl_secs } => {
                let body = to_json(CreateSessionBody {
                    user: user.clone(),
                    ttl: *ttl_secs,
                });
                ("POST", "/admin/sessions".into(), Some(body))
            }
            Self::RevokeSession { id } => (
                "DELETE",
                format!("/admin/sessions/{}", percent_escape(id)),
                None,
            ),
            Self::GetLastLogout { user } => (
                "GET",
                format!("/admin/logouts/{}", percent_escape(user)),
                None,
            ),
            Self::ListApiKeys => ("GET", "/admin/keys".into(), None),
            Self::CreateApiKey { name, scopes } => {
                let body = to_json(CreateKeyBody {
                    name: name.clone(),
                    scopes: scopes.clone(),
                });
                ("POST", "/admin/keys".into(), Some(body))
            }
            Self::RevokeApiKey { id } => (
                "DELETE",
                format!("/admin/keys/{}", percent_escape(id)),
                None,
            ),
        }
    }

    /// Returns whether the call changes shared state.
    pub(crate) fn is_change(&self) -> bool {
        match self {
            Self::AddAccount { .. }
            | Self::SetPassword { .. }
            | Self::RemoveAccount { .. }
            | Self::CreateApiKey { .. }
            | Self::RevokeApiKey { .. }
            | Self::CreateSession { .. }
            | Self::RevokeSession { .. } => true,
            Self::ListAccounts(_)
            | Self::ListSessions { .. }
            | Self::GetLastLogout { .. }
            | Self::ListApiKeys => false,
        }
    }

    /// Decodes a call from an HTTP request. `path` may include a query.
    pub(crate) fn from_http_request(
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Self, CallDecodeError> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let segments: Vec<_> = path.split('/').map(percent_unescape).collect();
        let segments: Vec<_> = segments.iter().map(|segment| &**segment).collect();
        match (method, &segments[..]) {
            ("GET", ["", "admin", kind @ ("users" | "admins")]) => {
                Ok(Self::ListAccounts(AccountKind::from_name(kind)))
            }
            ("POST", ["", "admin", kind @ ("users" | "admins")]) => {
                let AddAccountBody { name, password } =
                    parse_body(body, r#"{"name", "password"}"#)?;
                let kind = AccountKind::from_name(kind);
                Ok(Self::AddAccount {
                    kind,
                    name,
                    password,
                })
            }
            ("PUT", ["", "admin", kind @ ("users" | "admins"), name, "password"]) => {
                let SetPasswordBody { password } = parse_body(body, r#"{"password"}"#)?;
                let (kind, name) = (AccountKind::from_name(kind), (*name).to_owned());
                Ok(Self::SetPassword {
                    kind,
                    name,
                    password,
                })
            }
            ("DELETE", ["", "admin", kind @ ("users" | "admins"), name]) => {
                Ok(Self::RemoveAccount {
                    kind: AccountKind::from_name(kind),
                    name: (*name).to_owned(),
                })
            }
            ("GET", ["", "admin", "sessions"]) => Ok(Self::ListSessions {
                user: query_param(query, "user"),
                after_session_id: query_param(query, "after"),
            }),
            ("POST", ["", "admin", "sessions"]) => {
                let expected_shape = r#"{"userId", "ttl"? in whole seconds}"#;
                let CreateSessionBody {
                    user,
                    ttl: ttl_secs,
                } = parse_body(body, expected_shape)?;
                Ok(Self::CreateSession { user, ttl_secs })
            }
            ("DELETE", ["", "admin", "sessions", id]) => Ok(Self::RevokeSession {
                id: (*id).to_owned(),
            }),
            ("GET", ["", "admin", "logouts", user]) => Ok(Self::GetLastLogout {
                user: (*user).to_owned(),
            }),
            ("GET", ["", "admin", "keys"]) => Ok(Self::ListApiKeys),
            ("POST", ["", "admin", "keys"]) => {
                let CreateKeyBody { name, scopes } =
                    parse_body(body, r#"{"name", "scopes": [ … ]}"#)?;
                Ok(Self::CreateApiKey { name, scopes })
            }
            ("DELETE", ["", "admin", "keys", id]) => Ok(Self::RevokeApiKey {
                id: (*id).to_owned(),
            }),
            _ => Err(CallDecodeError::UnknownRoute(format!("{method} {path}"))),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct AddAccountBody {
    name: String,
    password: String,
}

#[derive(Serialize, Deserialize)]
struct SetPasswordBody {
    password: String,
}

#[derive(Serialize, Deserialize)]
struct CreateSessionBody {
    #[serde(
        rename = "userId",
        deserialize_with = "tidings_common::id::deserialize"
    )]
    user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct CreateKeyBody {
    name: String,
    scopes: Vec<String>,
}

/// Parses a JSON object body. Any other input is treated as an empty object.
fn parse_body<T: DeserializeOwned>(
    body: &[u8],
    expected_shape: &'static str,
) -> Result<T, CallDecodeError> {
    let object: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    serde_json::from_value(object.into()).map_err(|_| CallDecodeError::InvalidBody(expected_shape))
}

fn percent_escape(segment: &str) -> impl std::fmt::Display {
    utf8_percent_encode(segment, URL_ESCAPE_SET)
}

fn percent_unescape(segment: &str) -> Cow<'_, str> {
    percent_decode_str(segment).decode_utf8_lossy()
}

fn build_query_string(pairs: &[(&str, &Option<String>)]) -> String {
    let pairs = pairs
        .iter()
        .filter_map(|(name, value)| Some((name, value.as_ref()?)));
    let pairs: Vec<_> = pairs
        .map(|(name, value)| format!("{name}={}", percent_escape(value)))
        .collect();
    if pairs.is_empty() {
        String::new()
    } else {
        format!("?{}", pairs.join("&"))
    }
}

fn query_param(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(key, _)| *key == name)
        .map(|(_, value)| percent_unescape(value).into_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};

    use super::*;
    use crate::test_table::parse_test_cases;

    fn arbitrary_admin_call() -> impl Strategy<Value = AdminCall> {
        let string = any::<String>;
        let kind = || prop_oneof![Just(AccountKind::Users), Just(AccountKind::Admins)];
        prop_oneof![
            Just(AdminCall::ListApiKeys),
            kind().prop_map(AdminCall::ListAccounts),
            (kind(), string(), string()).prop_map(|(kind, name, password)| AdminCall::AddAccount {
                kind,
                name,
                password
            }),
            (kind(), string(), string()).prop_map(|(kind, name, password)| {
                AdminCall::SetPassword {
                    kind,
                    name,
                    password,
                }
            }),
            (kind(), string()).prop_map(|(kind, name)| AdminCall::RemoveAccount { kind, name }),
            any::<(Option<String>, Option<String>)>().prop_map(|(user, after_session_id)| {
                AdminCall::ListSessions {
                    user,
                    after_session_id,
                }
            }),
            any::<(String, Option<u64>)>()
                .prop_map(|(user, ttl_secs)| AdminCall::CreateSession { user, ttl_secs }),
            string().prop_map(|id| AdminCall::RevokeSession { id }),
            string().prop_map(|user| AdminCall::GetLastLogout { user }),
            any::<(String, Vec<String>)>()
                .prop_map(|(name, scopes)| AdminCall::CreateApiKey { name, scopes }),
            string().prop_map(|id| AdminCall::RevokeApiKey { id }),
        ]
    }

    proptest! {
        #[test]
        fn calls_round_trip_over_http(call in arbitrary_admin_call()) {
            let (method, path, body) = call.to_http_request();
            let body = body.map(|body| body.to_string()).unwrap_or_default();
            prop_assert_eq!(AdminCall::from_http_request(method, &path, body.as_bytes()), Ok(call));
        }

        #[test]
        fn parsing_never_panics(method in ".*", path in ".*", body in any::<Vec<u8>>()) {
            let _ = AdminCall::from_http_request(&method, &path, &body);
        }
    }

    #[test]
    fn invalid_body_error_states_expected_shape() {
        for (request, expected_shape) in parse_test_cases(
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
            let error = AdminCall::from_http_request(method, path, body.as_bytes());
            assert_eq!(error, Err(CallDecodeError::InvalidBody(expected_shape)));
        }
        let error = AdminCall::from_http_request("PATCH", "/admin/users?x=1", b"");
        assert_eq!(
            error,
            Err(CallDecodeError::UnknownRoute("PATCH /admin/users".into()))
        );
    }
}
