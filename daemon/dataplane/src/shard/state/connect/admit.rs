//! Admission: authenticates a CONNECT and finds its recovery record.
//!
//! The handler decides whether to accept the client and as which user. A client that presents a
//! `pid` then takes over its record, if that still belongs to the same user.

use serde_json::value::RawValue;
use tidings_storage::json;

use crate::{
    handler::{Admission, ConnectError, ConnectRequest},
    recovery::socket_state::SocketStart,
    shard::context::DataPlane,
};

/// Decides on a CONNECT. Runs on the control plane.
pub(super) async fn admit(
    plane: &DataPlane,
    request: ConnectRequest,
) -> Result<(Admission, SocketStart), ConnectError> {
    let namespace = request.namespace.clone();
    let recovery_request = RecoveryRequest::from_connect(plane, &request);
    let admission = plane.handler.connect(request).await?;
    let start = match recovery_request {
        RecoveryRequest::Disabled => SocketStart::NoRecovery,
        RecoveryRequest::Enabled { pid, offset } => {
            let recovery = &plane.recovery;
            recovery.open(&namespace, &admission, pid, offset).await?
        }
    };
    Ok((admission, start))
}

/// Fast path for `admit`. Returns `None` if the handler or a record lookup would have to wait.
pub(super) fn admit_now(
    plane: &DataPlane,
    request: &ConnectRequest,
) -> Option<Result<(Admission, SocketStart), ConnectError>> {
    let start = match RecoveryRequest::from_connect(plane, request) {
        RecoveryRequest::Disabled => SocketStart::NoRecovery,
        RecoveryRequest::Enabled { pid: Some(_), .. } => return None,
        RecoveryRequest::Enabled { pid: None, offset } => plane.recovery.new_record(offset),
    };
    let decided = plane.handler.connect_now(request)?;
    Some(decided.map(|admission| (admission, start)))
}

/// The recovery parameters of a CONNECT.
enum RecoveryRequest {
    /// The namespace has no recovery, or the client opted out.
    Disabled,
    Enabled {
        pid: Option<String>,
        offset: Option<String>,
    },
}

impl RecoveryRequest {
    fn from_connect(plane: &DataPlane, request: &ConnectRequest) -> Self {
        let recoverable = plane
            .handler
            .namespace(&request.namespace)
            .is_some_and(|rules| rules.recoverable);
        if !recoverable || !request.handshake.recovery {
            return RecoveryRequest::Disabled;
        }
        // The rest of the payload belongs to the handler.
        let auth = request.auth.as_deref().map_or("null", RawValue::get);
        let found = json::members(auth, ["pid", "offset", "recovery"]);
        let [pid, offset, recovery] = found.unwrap_or_default();
        if recovery.is_some_and(|recovery| recovery.get() == "false") {
            return RecoveryRequest::Disabled;
        }
        RecoveryRequest::Enabled {
            pid: pid.and_then(string_value),
            offset: offset.and_then(string_value),
        }
    }
}

/// Returns the value of a JSON string, or `None` for other types. A string with a lone surrogate
/// yields its raw JSON, which matches no `pid` or offset.
fn string_value(member: &RawValue) -> Option<String> {
    let json = member.get();
    let is_string = json.starts_with('"');
    is_string.then(|| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}
