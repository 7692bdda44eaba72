//! Executes an `AdminCall` against the accounts.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_storage::Session;

use super::call::{AccountKind, AdminCall};
use crate::app::{
    accounts::{AccountError, Accounts, RevokedSessions, SessionView},
    keys::{Scope, Scopes, invalid_scopes_error},
};

/// Response field that is set when peers on an older release did not receive the change.
pub(crate) const NOT_REPLICATED_FIELD_NAME: &str = "thisNodeOnly";

/// Maximum number of sessions per response.
const SESSION_PAGE_SIZE: usize = 500;

/// Performs a call and returns its JSON response.
pub(crate) async fn perform_admin_call(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    let is_partially_replicated =
        accounts.has_peers_on_older_release() && call.modifies_accounts_or_keys();
    let mut response = dispatch_admin_call(accounts, call, now_ms).await?;
    if is_partially_replicated {
        response[NOT_REPLICATED_FIELD_NAME] = Value::Bool(true);
    }
    Ok(response)
}

async fn dispatch_admin_call(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    use AccountKind::{Admins, Users};
    let (keys, admins) = (accounts.api_keys(), accounts.admins());
    let response = match call {
        AdminCall::ListAccounts(of) => {
            let all = match of {
                Users => accounts.list_users().await?,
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
            json!({"sessions": to_session_views(&accounts.list_user_sessions(&user, now_ms).await?)})
        }
        AdminCall::ListSessions {
            user: None,
            after_session_id,
        } => session_page_response(
            &accounts
                .list_sessions_page(after_session_id, SESSION_PAGE_SIZE, now_ms)
                .await?,
        ),
        AdminCall::CreateSession { user, ttl_secs } => {
            let ttl = ttl_secs.map(Duration::from_secs);
            let session = accounts.create_session(&user, ttl, None, now_ms).await?;
            json!(SessionView::from(&session))
        }
        AdminCall::RevokeSession { id } => {
            revocation_response(&accounts.revoke_session(&id, now_ms).await?)
        }
        AdminCall::GetLastLogout { user } => json!({"logoutMs": accounts.last_logout_ms(&user)}),
        AdminCall::ListApiKeys => json!({"keys": keys.list().await?}),
        AdminCall::CreateApiKey { name, scopes } => {
            let key = keys.create(&name, parse_scopes(&scopes)?, now_ms).await?;
            let mut response = json!(key.metadata);
            response["key"] = Value::String(key.token);
            response
        }
        AdminCall::RevokeApiKey { id } => {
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

fn session_page_response(sessions: &[Session]) -> Value {
    let mut response = json!({"sessions": to_session_views(sessions)});
    if let Some(last) = sessions
        .last()
        .filter(|_| sessions.len() == SESSION_PAGE_SIZE)
    {
        response["next"] = Value::String(last.id.clone());
    }
    response
}

fn to_session_views(sessions: &[Session]) -> Vec<SessionView> {
    sessions.iter().map(SessionView::from).collect()
}

/// Parses scope names. An unknown name is an error, since ignoring it would silently weaken the
/// key.
fn parse_scopes(names: &[String]) -> Result<Scopes, AccountError> {
    let scopes: Option<Scopes> = names.iter().map(|name| Scope::from_name(name)).collect();
    scopes.map_or_else(invalid_scopes_error, Ok)
}
