//! Executes an `AdminCall` against the accounts.

use std::{sync::Arc, time::Duration};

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
    let is_change = call.is_change();
    // First, because a node that returns during the call is not sent the change.
    let mut nodes_out_of_contact = match is_change {
        true => accounts.find_nodes_out_of_contact().await,
        false => Vec::new(),
    };
    let (body, unacknowledged) = dispatch_admin_call(accounts, call, now_ms).await?;
    if is_change {
        nodes_out_of_contact.extend(unacknowledged);
        nodes_out_of_contact.extend(accounts.find_nodes_out_of_contact().await);
        nodes_out_of_contact.sort();
        nodes_out_of_contact.dedup();
    }
    Ok(to_json(Replicated {
        body,
        nodes_out_of_contact,
    }))
}

/// Returns the response's body, and the nodes that did not acknowledge a change.
async fn dispatch_admin_call(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<(Value, Vec<Arc<str>>), AccountError> {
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
        } => {
            let (account, unacknowledged) = match kind {
                Users => accounts.add_user(&name, &password, now_ms).await?,
                Admins => admins.add(&name, &password, now_ms).await?,
            };
            return Ok((to_json(account), unacknowledged));
        }
        AdminCall::SetPassword {
            kind,
            name,
            password,
        } => {
            return Ok(match kind {
                Users => {
                    revocation_response(accounts.set_password(&name, &password, now_ms).await?)
                }
                Admins => admin_revocation_response(admins.set_password(&name, &password).await?),
            });
        }
        AdminCall::RemoveAccount { kind, name } => {
            return Ok(match kind {
                Users => revocation_response(accounts.remove_user(&name, now_ms).await?),
                Admins => admin_revocation_response(admins.remove(&name).await?),
            });
        }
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
            let created = accounts.create_session_with_claims(&user, ttl, None, None, now_ms);
            let (session, unreachable) = created.await?;
            return Ok((to_json(SessionView::from(&session)), unreachable));
        }
        AdminCall::RevokeSession { id } => {
            return Ok(revocation_response(
                accounts.revoke_session(&id, now_ms).await?,
            ));
        }
        AdminCall::GetLastLogout { user } => to_json(LastLogout {
            logout_ms: accounts.last_logout_ms(&user),
        }),
        AdminCall::ListApiKeys => to_json(ApiKeyList {
            keys: keys.list().await?,
        }),
        AdminCall::CreateApiKey { name, scopes } => {
            let key = keys.create(&name, parse_scopes(&scopes)?, now_ms).await?;
            let body = to_json(CreatedApiKey {
                metadata: key.metadata,
                token: key.token,
            });
            return Ok((body, key.unacknowledged_by));
        }
        AdminCall::RevokeApiKey { id } => {
            return Ok((to_json(EmptyBody {}), keys.revoke(&id).await?));
        }
    };
    Ok((response, Vec::new()))
}

fn revocation_response(revoked: RevokedSessions) -> (Value, Vec<Arc<str>>) {
    let body = to_json(Revocation {
        sessions_ended: revoked.sessions.len(),
        unreachable_nodes: revoked.unreachable_nodes.clone(),
        warning: revoked.warning.map(str::to_owned),
    });
    (body, revoked.unreachable_nodes)
}

fn admin_revocation_response(
    (sessions_ended, unacknowledged): (usize, Vec<Arc<str>>),
) -> (Value, Vec<Arc<str>>) {
    let body = to_json(Revocation {
        sessions_ended,
        ..Revocation::default()
    });
    (body, unacknowledged)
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
