//! API routes with which a backend creates and revokes sessions.

use std::{sync::Arc, time::Duration};

use hyper::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use tidings_common::clock::now_ms;

use super::{PrivateApi, emit::ApiResult, fields::JsonBodyFields, response::JsonResponse};
use crate::auth::accounts::{RevokedSessions, SessionView};

const CREATE_SESSION_FIELDS: [&str; 4] = ["userId", "ttl", "sessionID", "claims"];

/// The body of a logout that is not complete.
#[derive(Serialize)]
struct IncompleteLogout<'a> {
    /// Present even if empty, because generated clients require it.
    unreachable: &'a [Arc<str>],
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

/// Creates a session.
pub(super) async fn create(api: &PrivateApi, body: &[u8]) -> ApiResult {
    let fields = JsonBodyFields::parse(body, &CREATE_SESSION_FIELDS)?;
    let user = fields.required_string("userId")?;
    let ttl: Option<u64> = fields.deserialize_field("ttl", "a whole number of seconds")?;
    let id = fields.optional_string("sessionID")?;
    let ttl = ttl.map(Duration::from_secs);
    let claims = fields.raw_value("claims").map(RawValue::get);
    let claims = claims.filter(|claims| *claims != "null");
    let (session, unreachable) = api
        .accounts
        .create_session_with_claims(&user, ttl, id, claims, now_ms())
        .await?;
    Ok(JsonResponse::cluster_result(
        StatusCode::CREATED,
        SessionView::from(&session),
        &unreachable,
    ))
}

/// Returns a session by id.
pub(super) async fn get(api: &PrivateApi, id: &str) -> ApiResult {
    let session = api.accounts.require_valid_session(id, now_ms()).await?;
    let unreachable = api.accounts.find_nodes_without_session(id).await;
    Ok(JsonResponse::cluster_result(
        StatusCode::OK,
        SessionView::from(&session),
        &unreachable,
    ))
}

/// Revokes a session and disconnects its sockets.
pub(super) async fn delete(api: &PrivateApi, id: &str) -> ApiResult {
    let revoked = api.accounts.revoke_session(id, now_ms()).await?;
    Ok(logout_response(&revoked))
}

/// Revokes all sessions and tokens of a user, and disconnects their sockets.
pub(super) async fn delete_user_sessions(api: &PrivateApi, user: &str) -> ApiResult {
    let revoked = api.accounts.revoke_user_sessions(user, now_ms()).await?;
    Ok(logout_response(&revoked))
}

/// Revokes the tokens of one device, and disconnects its sockets.
pub(super) async fn log_out_device(api: &PrivateApi, user: &str, device: &str) -> ApiResult {
    let revoked = api.accounts.log_out_device(user, device, now_ms()).await?;
    Ok(logout_response(&revoked))
}

fn logout_response(revoked: &RevokedSessions) -> JsonResponse {
    match (&revoked.unreachable_nodes[..], revoked.warning) {
        ([], None) => JsonResponse::no_content(),
        (unreachable, warning) => JsonResponse::ok(&IncompleteLogout {
            unreachable,
            warning,
        })
        .close_connection_if(!unreachable.is_empty()),
    }
}
