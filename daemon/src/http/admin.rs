//! Routes of the admin socket, which manage users, sessions and keys. Write access to the socket is
//! the only authorization. The calls are defined by `AdminCall`, which the command line also uses.

use std::time::Duration;

use hyper::StatusCode;
use serde_json::{Value, json};

use super::{
    health,
    private::{Api, JsonResponse, cluster, slots, status::detailed_json as detailed},
};
use crate::{
    app::admin_rpc::{
        AdminCall, BAD_SETTINGS_CODE, CLUSTER_PATH, CallError, DETAILED_HEALTH_PATH,
        FORGET_PATH_PREFIX, HEALTH_PATH, RELOAD_PATH, RENEW_PATH, SLOTS_PATH, perform,
    },
    clock::now_ms,
};

/// Time that a command waits for a joining node to copy the cluster's accounts.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);

/// HTTP status, error code and message.
type AdminError = (u16, &'static str, String);

/// Handles a request on the admin socket. `path` may include a query.
pub(super) async fn handle(api: &Api, method: &str, path: &str, body: &[u8]) -> JsonResponse {
    let result = match (method, path) {
        ("GET", CLUSTER_PATH) => Ok(cluster::to_json(&api.node).await),
        ("GET", SLOTS_PATH) => Ok(slots::to_json(&api.node).await),
        ("GET", HEALTH_PATH) => Ok(json!(health::report(&api.node))),
        ("GET", DETAILED_HEALTH_PATH) => Ok(detailed(api).await.0),
        ("POST", RELOAD_PATH) => match api.reload().await {
            Ok(reloaded) => Ok(json!(reloaded)),
            Err(message) => Err((422, BAD_SETTINGS_CODE, message)),
        },
        ("POST", RENEW_PATH) => renew(api),
        ("POST", path) if path.starts_with(FORGET_PATH_PREFIX) => {
            let result = slots::forget_node(api, &path[FORGET_PATH_PREFIX.len()..]).await;
            return result.unwrap_or_else(|error| error.to_json_response());
        }
        _ => handle_accounts(api, method, path, body).await,
    };
    let (status, body) = match result {
        Ok(body) => (200, body),
        Err((status, code, message)) => {
            let error = json!({ "code": code, "message": message });
            (status, json!({ "error": error }))
        }
    };
    let status = StatusCode::from_u16(status).expect("all status codes above are valid");
    JsonResponse::new(status, body.to_string())
}

fn renew(api: &Api) -> Result<Value, AdminError> {
    let Some(acme) = &api.node.acme else {
        let message = "this node does not get its certificate from a CA: [acme] is not configured";
        return Err((409, "conflict", message.to_owned()));
    };
    acme.renew();
    Ok(json!({}))
}

async fn handle_accounts(
    api: &Api,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<Value, AdminError> {
    let call = AdminCall::from_http(method, path, body).map_err(|error| match error {
        CallError::NotFound(_) => (404, "not_found", error.to_string()),
        CallError::InvalidBody(_) => (400, "invalid_params", error.to_string()),
    })?;
    // Until the copy is complete, a name that exists in the cluster could seem free and be
    // overwritten.
    if api.node.relay().is_still_copying(COPY_TIMEOUT).await {
        let message = "this node is still copying the cluster's users, keys and sessions; \
                       retry when it is ready";
        return Err((503, "unavailable", message.to_owned()));
    }
    let result = perform(&api.accounts, call, now_ms()).await;
    result.map_err(|error| (error.status(), error.code(), error.to_string()))
}
