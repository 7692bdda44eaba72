//! Executes an `AdminCall` against the accounts.

use std::time::Duration;

use serde_json::Value;
use tidings_storage::Session;

use super::{
    call::{AccountKind, AdminCall},
    response::{
        AccountList, ApiKeyList, CreatedApiKey, EmptyBody, LastLogout, Replicated, Revocation,
        SessionPage,
    },
};
use crate::{
    auth::{
        accounts::{AccountError, Accounts, RevokedSessions, SessionView},
        keys::{Scope, Scopes, invalid_scopes_error},
    },
    json::to_json,
};

/// Maximum number of sessions per response.
const SESSION_PAGE_SIZE: usize = 500;

/// Performs a call and returns its JSON response.
pub(crate) async fn perform_admin_call(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    let is_change = call.modifies_accounts_or_keys();
    let is_partially_replicated = is_change && accounts.has_peers_on_older_release();
    let body = dispatch_admin_call(accounts, call, now_ms).await?;
    // By now, the push has waited for longer than it takes to notice a partition.
    let nodes_out_of_contact = match is_change {
        true => accounts.find_nodes_out_of_contact().await,
        false => Vec::new(),
    };
    Ok(to_json(Replicated {
        body,
        is_partially_replicated,
        nodes_out_of_contact,
    }))
}

async fn dispatch_admin_call(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    use AccountKind::{Admins, Users};
    let (keys, admins) = (accounts.api_keys(), accounts.admins());
    let response = match call {
        AdminCall::ListAccounts(Users) => to_json(AccountList {
            users: Some(accounts.list_users().await?),
            admins: None,
        }),
        AdminCall::ListAccounts(Admins) => to_json(AccountList {
            users: None,
            admins: Some(admins.list().await?),
        }),
        AdminCall::AddAccount {
            kind,
            name,
            password,
        } => to_json(match kind {
            Users => accounts.add_user(&name, &password, now_ms).await?,
            Admins => admins.add(&name, &password, now_ms).await?,
        }),
        AdminCall::SetPassword {
            kind,
            name,
            password,
        } => match kind {
            Users => revocation_response(&accounts.set_password(&name, &password, now_ms).await?),
            Admins => admin_revocation_response(admins.set_password(&name, &password).await?),
        },
        AdminCall::RemoveAccount { kind, name } => match kind {
            Users => revocation_response(&accounts.remove_user(&name, now_ms).await?),
            Admins => admin_revocation_response(admins.remove(&name).await?),
        },
        AdminCall::ListSessions {
            user: Some(user), ..
        } => to_json(SessionPage {
            sessions: to_session_views(&accounts.list_user_sessions(&user, now_ms).await?),
            next: None,
        }),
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
            to_json(SessionView::from(&session))
        }
        AdminCall::RevokeSession { id } => {
            revocation_response(&accounts.revoke_session(&id, now_ms).await?)
        }
        AdminCall::GetLastLogout { user } => to_json(LastLogout {
            logout_ms: accounts.last_logout_ms(&user),
        }),
        AdminCall::ListApiKeys => to_json(ApiKeyList {
            keys: keys.list().await?,
        }),
        AdminCall::CreateApiKey { name, scopes } => {
            let key = keys.create(&name, parse_scopes(&scopes)?, now_ms).await?;
            to_json(CreatedApiKey {
                metadata: key.metadata,
                token: key.token,
            })
        }
        AdminCall::RevokeApiKey { id } => {
            keys.revoke(&id).await?;
            to_json(EmptyBody {})
        }
    };
    Ok(response)
}

fn revocation_response(revoked: &RevokedSessions) -> Value {
    to_json(Revocation {
        sessions_ended: revoked.sessions.len(),
        unreachable_nodes: revoked.unreachable_nodes.clone(),
        warning: revoked.warning.map(str::to_owned),
    })
}

fn admin_revocation_response(sessions_ended: usize) -> Value {
    to_json(Revocation {
        sessions_ended,
        ..Revocation::default()
    })
}

fn session_page_response(sessions: &[Session]) -> Value {
    let is_full = sessions.len() == SESSION_PAGE_SIZE;
    to_json(SessionPage {
        sessions: to_session_views(sessions),
        next: sessions.last().filter(|_| is_full).map(|it| it.id.clone()),
    })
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
