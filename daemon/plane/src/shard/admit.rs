//! Admission: what the control plane decides over a CONNECT before the shard lets a client in.
//!
//! The handler says whether and as whom; then a client that comes back under a `pid` gets its
//! record, if it is still that user's and the history can prove what was missed.

use serde_json::value::RawValue;
use tidings_storage::json;

use super::context::DataPlane;
use crate::{
    handler::{Admission, ConnectError, ConnectRequest},
    recovery::socket_state::SocketStart,
};

/// Decides over a CONNECT.
pub(crate) async fn admit(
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

/// Decides over a CONNECT at once, where neither the handler nor a record must be waited for.
pub(crate) fn admit_now(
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

/// Whether a client may recover, and what it presents for it.
enum RecoveryRequest {
    /// It may not, or does not want to.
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
        // All else of the payload is the handler's.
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

/// What a string says; of one that was cut within a character, which is nobody's `pid` and proves
/// nothing as an offset, the JSON.
fn string_value(member: &RawValue) -> Option<String> {
    let json = member.get();
    let is_string = json.starts_with('"');
    is_string.then(|| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}
