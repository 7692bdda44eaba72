//! Sessions, made and ended by a backend.

use std::time::Duration;

use super::{Api, emit::Outcome, fields::Fields, response::JsonAnswer};
use crate::{app::accounts::SessionView, clock::now_ms};

const FIELDS: [&str; 3] = ["userId", "ttl", "sessionID"];

/// Makes a session.
pub(super) async fn create(api: &Api, body: &[u8]) -> Outcome {
    let fields = Fields::parse(body, &FIELDS)?;
    let user = fields.required("userId")?;
    let ttl: Option<u64> = fields.read("ttl", "a whole number of seconds")?;
    let id = fields.text("sessionID")?;
    let ttl = ttl.map(Duration::from_secs);
    let session = api
        .accounts
        .create_session(&user, ttl, id, now_ms())
        .await?;
    Ok(JsonAnswer::created(&SessionView::from(&session)))
}

/// Shows a session.
pub(super) async fn show(api: &Api, id: &str) -> Outcome {
    let session = api.accounts.session(id, now_ms()).await?;
    Ok(JsonAnswer::ok(&SessionView::from(&session)))
}

/// Ends a session and its sockets.
pub(super) async fn delete(api: &Api, id: &str) -> Outcome {
    let gone = api.accounts.revoke_session(id, now_ms()).await?;
    Ok(JsonAnswer::ended(&gone.silent))
}

/// Ends all sessions of a user and their sockets.
pub(super) async fn delete_all(api: &Api, user: &str) -> Outcome {
    let gone = api.accounts.revoke_user(user, now_ms()).await?;
    Ok(JsonAnswer::ended(&gone.silent))
}
