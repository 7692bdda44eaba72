//! Routes of the admin socket, which manage users, sessions and keys. Write access to the socket is
//! the only authorization. The calls are defined by `AdminCall`, which the command line also uses.

use std::time::Duration;

use hyper::StatusCode;
use tidings_common::clock::now_ms;

use super::{
    bodies::ErrorBody,
    health,
    private::{
        JsonResponse, PrivateApi, cluster, rebalance, slots,
        status::detailed_health_body as detailed, tail,
    },
};
use crate::auth::accounts::AccountError;
use crate::auth::admin_rpc::{
    AdminCall, BAD_SETTINGS_ERROR_CODE, CLUSTER_SLOTS_PATH, CLUSTER_STATUS_PATH, CallDecodeError,
    DETAILED_HEALTH_PATH, FORGET_NODE_PATH_PREFIX, HEALTH_PATH, REBALANCE_PATH, RELOAD_PATH,
    RENEW_CERTIFICATE_PATH, TAIL_PATH, perform_admin_call, response::EmptyBody,
};

/// Time that an admin command waits for this node, while it joins a cluster, to copy the cluster's
/// users, keys and sessions.
const ACCOUNT_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// HTTP status, error code and message.
type AdminError = (u16, &'static str, String);

/// Handles a request on the admin socket. `path` may include a query.
pub(super) async fn handle_request(
    api: &PrivateApi,
    method: &str,
    path: &str,
    body: &[u8],
) -> JsonResponse {
    let result = match (method, path) {
        ("GET", CLUSTER_STATUS_PATH) => {
            Ok(JsonResponse::ok(&cluster::status_body(&api.node).await))
        }
        ("GET", CLUSTER_SLOTS_PATH) => Ok(JsonResponse::ok(&slots::status_body(&api.node).await)),
        ("GET", HEALTH_PATH) => Ok(JsonResponse::ok(&health::build_report(&api.node).to_body())),
        ("GET", DETAILED_HEALTH_PATH) => Ok(JsonResponse::ok(&detailed(api).await.0)),
        ("POST", RELOAD_PATH) => match api.reload_settings().await {
            Ok(reloaded) => Ok(JsonResponse::ok(&reloaded)),
            Err(message) => Err((422, BAD_SETTINGS_ERROR_CODE, message)),
        },
        ("POST", TAIL_PATH) => {
            let result = tail::poll(api, None, body).await;
            return result.unwrap_or_else(|error| error.to_json_response());
        }
        ("GET" | "POST" | "DELETE", REBALANCE_PATH) => {
            let result = rebalance::handle_request(api, method, body).await;
            return result.unwrap_or_else(|error| error.to_json_response());
        }
        ("POST", RENEW_CERTIFICATE_PATH) => request_certificate_renewal(api),
        ("POST", path) if path.starts_with(FORGET_NODE_PATH_PREFIX) => {
            let result =
                slots::remove_cluster_member(api, &path[FORGET_NODE_PATH_PREFIX.len()..]).await;
            return result.unwrap_or_else(|error| error.to_json_response());
        }
        _ => handle_account_request(api, method, path, body).await,
    };
    result.unwrap_or_else(|(status, code, message)| {
        let status = StatusCode::from_u16(status).expect("all status codes above are valid");
        JsonResponse::with_status(status, &ErrorBody::new(code, &message))
    })
}

fn request_certificate_renewal(api: &PrivateApi) -> Result<JsonResponse, AdminError> {
    let Some(acme) = &api.node.acme_client else {
        let message = "this node does not get its certificate from a CA: [acme] is not configured";
        return Err((409, "conflict", message.to_owned()));
    };
    acme.renew_now();
    Ok(JsonResponse::ok(&EmptyBody {}))
}

async fn handle_account_request(
    api: &PrivateApi,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<JsonResponse, AdminError> {
    let call = AdminCall::from_http_request(method, path, body).map_err(|error| match error {
        CallDecodeError::UnknownRoute(_) => (404, "not_found", error.to_string()),
        CallDecodeError::InvalidBody(_) => (400, "invalid_params", error.to_string()),
    })?;
    // Until the copy is complete, a name that exists in the cluster could seem free and be
    // overwritten.
    if api
        .node
        .relay()
        .replicator
        .catch_up_wait_times_out(ACCOUNT_SYNC_TIMEOUT)
        .await
    {
        let message = "this node is still copying the cluster's users, keys and sessions; \
                       retry when it is ready";
        return Err((503, "unavailable", message.to_owned()));
    }
    let result = perform_admin_call(&api.accounts, call, now_ms()).await;
    let is_synchronized = api.node.relay().replicator.is_store_synchronized();
    result.map(|body| JsonResponse::ok(&body)).map_err(|error| match error {
        AccountError::NotFound(what) if !is_synchronized => {
            let message = format!("this node cannot tell whether that {what} exists until it has joined its cluster");
            (503, "unavailable", message)
        }
        error => (error.http_status(), error.code(), error.to_string()),
    })
}
