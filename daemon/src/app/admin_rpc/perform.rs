//! What each call does to the accounts, wherever they are.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_storage::Session;

use super::call::{AdminCall, People};
use crate::app::{
    accounts::{AccountError, Accounts, Gone, SessionView},
    keys::{Scope, Scopes, wrong_scopes},
};

/// Says in an answer that nodes of an earlier release know nothing of it.
pub(crate) const HERE_ONLY: &str = "thisNodeOnly";

/// Sessions in one answer.
const PAGE: usize = 500;

/// Performs a call, and returns the answer.
pub(crate) async fn perform(
    accounts: &Accounts,
    call: AdminCall,
    now_ms: u64,
) -> Result<Value, AccountError> {
    let is_of_node = accounts.has_legacy_peers() && call.changes_node();
    let mut answer = answer(accounts, call, now_ms).await?;
    if is_of_node {
        answer[HERE_ONLY] = Value::Bool(true);
    }
    Ok(answer)
}

async fn answer(accounts: &Accounts, call: AdminCall, now_ms: u64) -> Result<Value, AccountError> {
    use People::{Admins, Users};
    let (keys, admins) = (accounts.keys(), accounts.admins());
    let answer = match call {
        AdminCall::People(of) => {
            let all = match of {
                Users => accounts.users().await?,
                Admins => admins.list().await?,
            };
            json!({of.name(): all})
        }
        AdminCall::Add { of, name, password } => json!(match of {
            Users => accounts.add_user(&name, &password, now_ms).await?,
            Admins => admins.add(&name, &password, now_ms).await?,
        }),
        AdminCall::SetPassword { of, name, password } => match of {
            Users => ended(&accounts.set_password(&name, &password, now_ms).await?),
            Admins => json!({"sessionsEnded": admins.set_password(&name, &password).await?}),
        },
        AdminCall::Remove { of, name } => match of {
            Users => ended(&accounts.remove_user(&name, now_ms).await?),
            Admins => json!({"sessionsEnded": admins.remove(&name).await?}),
        },
        AdminCall::Sessions {
            user: Some(user), ..
        } => {
            json!({"sessions": views(&accounts.sessions_of(&user, now_ms).await?)})
        }
        AdminCall::Sessions { user: None, after } => {
            page(&accounts.sessions(after, PAGE, now_ms).await?)
        }
        AdminCall::CreateSession { user, ttl } => {
            let ttl = ttl.map(Duration::from_secs);
            let session = accounts.create_session(&user, ttl, None, now_ms).await?;
            json!(SessionView::from(&session))
        }
        AdminCall::RevokeSession { id } => ended(&accounts.revoke_session(&id, now_ms).await?),
        AdminCall::Keys => json!({"keys": keys.list().await?}),
        AdminCall::CreateKey { name, scopes } => {
            let key = keys.create(&name, known(&scopes)?, now_ms).await?;
            let mut answer = json!(key.view);
            answer["key"] = Value::String(key.token);
            answer
        }
        AdminCall::RevokeKey { id } => {
            keys.revoke(&id).await?;
            json!({})
        }
    };
    Ok(answer)
}

fn ended(gone: &Gone) -> Value {
    let mut answer = json!({"sessionsEnded": gone.sessions.len()});
    if !gone.silent.is_empty() {
        answer["unreachable"] = json!(gone.silent);
    }
    answer
}

fn page(sessions: &[Session]) -> Value {
    let mut answer = json!({"sessions": views(sessions)});
    if let Some(last) = sessions.last().filter(|_| sessions.len() == PAGE) {
        answer["next"] = Value::String(last.id.clone());
    }
    answer
}

fn views(sessions: &[Session]) -> Vec<SessionView> {
    sessions.iter().map(SessionView::from).collect()
}

/// A scope that does not exist is refused: left out, it would be missed later.
fn known(names: &[String]) -> Result<Scopes, AccountError> {
    let scopes: Option<Scopes> = names.iter().map(|name| Scope::from_name(name)).collect();
    scopes.map_or_else(wrong_scopes, Ok)
}
