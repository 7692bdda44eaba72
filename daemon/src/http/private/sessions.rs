//! API routes with which a backend creates and revokes sessions.

use std::time::Duration;

use super::{Api, emit::ApiResult, fields::Fields, response::JsonResponse};
use crate::{app::accounts::SessionView, clock::now_ms};

const CREATE_FIELDS: [&str; 3] = ["userId", "ttl", "sessionID"];

/// Creates a session.
pub(super) async fn create(api: &Api, body: &[u8]) -> ApiResult {
    let fields = Fields::parse(body, &CREATE_FIELDS)?;
    let user = fields.required_string("userId")?;
    let ttl: Option<u64> = fields.read("ttl", "a whole number of seconds")?;
    let id = fields.string("sessionID")?;
    let ttl = ttl.map(Duration::from_secs);
    let session = api
        .accounts
        .create_session(&user, ttl, id, now_ms())
        .await?;
    Ok(JsonResponse::created(&SessionView::from(&session)))
}

/// Returns a session by id.
pub(super) async fn get(api: &Api, id: &str) -> ApiResult {
    let session = api.accounts.session(id, now_ms()).await?;
    Ok(JsonResponse::ok(&SessionView::from(&session)))
}

/// Revokes a session and disconnects its sockets.
pub(super) async fn delete(api: &Api, id: &str) -> ApiResult {
    let revoked = api.accounts.revoke_session(id, now_ms()).await?;
    Ok(JsonResponse::revoked(&revoked.unreachable_nodes))
}

/// Revokes all sessions of a user and disconnects their sockets.
pub(super) async fn delete_all(api: &Api, user: &str) -> ApiResult {
    let revoked = api.accounts.revoke_user(user, now_ms()).await?;
    Ok(JsonResponse::revoked(&revoked.unreachable_nodes))
}
