//! Admission: authenticates a CONNECT and finds its recovery record.
//!
//! The handler decides whether to accept the client and as which user. A client that presents a
//! `pid` then takes over its record, if that still belongs to the same user.

use serde_json::value::RawValue;
use tidings_storage::json;

use crate::{
    handler::{AdmittedClient, ConnectError, ConnectRequest},
    recovery::socket_state::RecoveryStartMode,
    shard::context::DataPlane,
};

/// Decides on a CONNECT. Runs on the control plane.
pub(super) async fn admit_client(
    plane: &DataPlane,
    request: ConnectRequest,
) -> Result<(AdmittedClient, RecoveryStartMode), ConnectError> {
    let namespace = request.namespace.clone();
    let recovery_request = RecoveryRequest::from_connect_packet(plane, &request);
    let admission = plane.client_handler.authorize_connect(request).await?;
    let start = match recovery_request {
        RecoveryRequest::Disabled => RecoveryStartMode::NoRecovery,
        RecoveryRequest::Enabled {
            recovery_id,
            offset,
        } => {
            let recovery = &plane.recovery_service;
            let start =
                recovery.take_over_or_create_record(&namespace, &admission, recovery_id, offset);
            match start.await? {
                RecoveryStartMode::ResumeFromRecord(returning) => {
                    let handler = &*plane.client_handler;
                    let start = recovery.recheck_permissions(returning, handler).await?;
                    recovery
                        .recheck_room_classes(start, handler, &plane.peers)
                        .await
                }
                start => start,
            }
        }
    };
    Ok((admission, start))
}

/// Decides on a CONNECT without leaving the shard. Returns `None` if the handler or a record lookup
/// would have to wait; use `admit_client` then.
pub(super) fn try_admit_without_waiting(
    plane: &DataPlane,
    request: &ConnectRequest,
) -> Option<Result<(AdmittedClient, RecoveryStartMode), ConnectError>> {
    let start = match RecoveryRequest::from_connect_packet(plane, request) {
        RecoveryRequest::Disabled => RecoveryStartMode::NoRecovery,
        RecoveryRequest::Enabled {
            recovery_id: Some(_),
            ..
        } => return None,
        RecoveryRequest::Enabled {
            recovery_id: None,
            offset,
        } => plane.recovery_service.start_new_recovery_record(offset),
    };
    let decided = plane.client_handler.try_authorize_connect(request)?;
    Some(decided.map(|admission| (admission, start)))
}

/// The additions to the protocol that a client has asked for.
#[derive(Clone, Copy)]
pub(super) struct Extensions {
    pub(super) wants_room_names: bool,
    pub(super) sends_requests: bool,
    pub(super) is_sse: bool,
}

/// Reads `withRooms` and `withRequests`. In a linked namespace, `auth` is the application's.
pub(super) fn requested_extensions(plane: &DataPlane, request: &ConnectRequest) -> Extensions {
    let auth = request
        .auth_payload
        .as_deref()
        .map_or("null", RawValue::get);
    let members = json::extract_object_members(auth, ["withRooms", "withRequests"]);
    let [with_rooms, sends_requests] = members.unwrap_or_default().map(|value| {
        value.is_some_and(|it| it.get() == "true")
            && !plane.client_handler.is_namespace_linked(&request.namespace)
    });
    Extensions {
        wants_room_names: with_rooms || sends_requests,
        sends_requests,
        is_sse: request.handshake.is_sse,
    }
}

/// The recovery parameters of a CONNECT.
enum RecoveryRequest {
    /// The namespace has no recovery, or the client opted out.
    Disabled,
    Enabled {
        recovery_id: Option<String>,
        offset: Option<String>,
    },
}

impl RecoveryRequest {
    fn from_connect_packet(plane: &DataPlane, request: &ConnectRequest) -> Self {
        let recoverable = plane
            .client_handler
            .namespace_rules(&request.namespace)
            .is_some_and(|rules| rules.has_recoverable_rooms);
        if !recoverable || !request.handshake.accepts_recovery {
            return RecoveryRequest::Disabled;
        }
        // The rest of the payload belongs to the handler.
        let auth = request
            .auth_payload
            .as_deref()
            .map_or("null", RawValue::get);
        let found = json::extract_object_members(auth, ["pid", "offset", "recovery"]);
        let [pid, offset, recovery] = found.unwrap_or_default();
        if recovery.is_some_and(|recovery| recovery.get() == "false") {
            return RecoveryRequest::Disabled;
        }
        RecoveryRequest::Enabled {
            recovery_id: pid.and_then(parse_json_string),
            offset: offset.and_then(parse_json_string),
        }
    }
}

/// Returns the value of a JSON string, or `None` for other types. A string with a lone surrogate
/// yields its raw JSON, which matches no `pid` or offset.
fn parse_json_string(member: &RawValue) -> Option<String> {
    let json = member.get();
    let is_string = json.starts_with('"');
    is_string.then(|| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}
