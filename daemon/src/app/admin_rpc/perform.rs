//! Executes an `AdminCall` against the accounts.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_storage::Session;

use super::call::{AccountKind, AdminCall};
use crate::app::{
    accounts::{AccountError, Accounts, RevokedSessions, SessionView},
    keys::{Scope, Scopes, invalid_scopes},
};

/// Response field that is set when peers on an older release did not receive the change.
pub(crate) const THIS_NODE_ONLY_FIELD: &str = "thisNodeOnly";

/// Maximum number of sessions per response.
const SESSION_PAGE_SIZE: usize = 500;

/// Performs a call and returns its JSON response.
pub(crate) async fn perform(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    let is_partially_replicated = accounts.has_legacy_peers() && call.changes_accounts_or_keys();
    let mut response = dispatch(accounts, call, now_ms).await?;
    if is_partially_replicated {
        response[THIS_NODE_ONLY_FIELD] = Value::Bool(true);
    }
    Ok(response)
}

async fn dispatch(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    use AccountKind::{Admins, Users};
    let (keys, admins) = (accounts.keys(), accounts.admins());
    let response = match call {
        AdminCall::ListAccounts(of) => {
            let all = match of {
                Users => accounts.users().await?,
                Admins => admins.list().await?,
            };
            json!({of.name(): all})
        }
        AdminCall::AddAccount {
            kind,
            name,
            password,
        } => json!(match kind {
            Users => accounts.add_user(&name, &password, now_ms).await?,
            Admins => admins.add(&name, &password, now_ms).await?,
        }),
        AdminCall::SetPassword {
            kind,
            name,
            password,
        } => match kind {
            Users => revocation_response(&accounts.set_password(&name, &password, now_ms).await?),
            Admins => json!({"sessionsEnded": admins.set_password(&name, &password).await?}),
        },
        AdminCall::RemoveAccount { kind, name } => match kind {
            Users => revocation_response(&accounts.remove_user(&name, now_ms).await?),
            Admins => json!({"sessionsEnded": admins.remove(&name).await?}),
        },
        AdminCall::ListSessions {
            user: Some(user), ..
        } => {
            json!({"sessions": session_views(&accounts.sessions_of(&user, now_ms).await?)})
        }
        AdminCall::ListSessions { user: None, after } => {
            session_page(&accounts.sessions(after, SESSION_PAGE_SIZE, now_ms).await?)
        }
        AdminCall::CreateSession { user, ttl } => {
            let ttl = ttl.map(Duration::from_secs);
            let session = accounts.create_session(&user, ttl, None, now_ms).await?;
            json!(SessionView::from(&session))
        }
        AdminCall::RevokeSession { id } => {
            revocation_response(&accounts.revoke_session(&id, now_ms).await?)
        }
        AdminCall::ListKeys => json!({"keys": keys.list().await?}),
        AdminCall::CreateKey { name, scopes } => {
            let key = keys.create(&name, parse_scopes(&scopes)?, now_ms).await?;
            let mut response = json!(key.view);
            response["key"] = Value::String(key.token);
            response
        }
        AdminCall::RevokeKey { id } => {
            keys.revoke(&id).await?;
            json!({})
        }
    };
    Ok(response)
}

fn revocation_response(revoked: &RevokedSessions) -> Value {
    let mut response = json!({"sessionsEnded": revoked.sessions.len()});
    if !revoked.unreachable_nodes.is_empty() {
        response["unreachable"] = json!(revoked.unreachable_nodes);
    }
    response
}

fn session_page(sessions: &[Session]) -> Value {
    let mut response = json!({"sessions": session_views(sessions)});
    if let Some(last) = sessions
        .last()
        .filter(|_| sessions.len() == SESSION_PAGE_SIZE)
    {
        response["next"] = Value::String(last.id.clone());
    }
    response
}

fn session_views(sessions: &[Session]) -> Vec<SessionView> {
    sessions.iter().map(SessionView::from).collect()
}

/// Parses scope names. An unknown name is an error, since ignoring it would silently weaken the
/// key.
fn parse_scopes(names: &[String]) -> Result<Scopes, AccountError> {
    let scopes: Option<Scopes> = names.iter().map(|name| Scope::from_name(name)).collect();
    scopes.map_or_else(invalid_scopes, Ok)
}
