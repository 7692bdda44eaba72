//! PURE: the responses to account management calls.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::auth::{accounts::UserView, keys::ApiKeyView};

/// A response, with the outcome of replicating the change that it reports.
#[derive(Serialize, Deserialize)]
pub(crate) struct Replicated<T> {
    #[serde(flatten)]
    pub(crate) body: T,
    /// The nodes that keep the change from being confirmed. They get it later.
    #[serde(rename = "cutOffFrom", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nodes_out_of_contact: Vec<Arc<str>>,
}

/// An object without fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct EmptyBody {}

/// All accounts of the requested kind.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AccountList {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) users: Option<Vec<UserView>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) admins: Option<Vec<UserView>>,
}

/// The sessions that a call ended.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Revocation {
    pub(crate) sessions_ended: usize,
    /// Nodes that apply the revocation once they are reachable.
    #[serde(rename = "unreachable", skip_serializing_if = "Vec::is_empty")]
    pub(crate) unreachable_nodes: Vec<Arc<str>>,
    /// Set if sessions in MongoDB may still be valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

/// One page of sessions. A reader that prints them whole keeps them as JSON values.
#[derive(Serialize, Deserialize)]
pub(crate) struct SessionPage<S> {
    pub(crate) sessions: Vec<S>,
    /// The id after which the next page starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// The time at which a user was last logged out everywhere.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LastLogout {
    pub(crate) logout_ms: Option<u64>,
}

/// All API keys, without their secrets.
#[derive(Serialize, Deserialize)]
pub(crate) struct ApiKeyList {
    pub(crate) keys: Vec<ApiKeyView>,
}

/// A new API key, with the only copy of its token.
#[derive(Serialize, Deserialize)]
pub(crate) struct CreatedApiKey {
    #[serde(flatten)]
    pub(crate) metadata: ApiKeyView,
    #[serde(rename = "key")]
    pub(crate) token: String,
}
