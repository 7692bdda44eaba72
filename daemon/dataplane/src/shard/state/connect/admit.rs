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
    recovery_request: RecoveryRequest,
) -> Result<(AdmittedClient, RecoveryStartMode), ConnectError> {
    let namespace = request.namespace.clone();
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
            let (mut start, handler) = (start.await?, &*plane.client_handler);
            if let RecoveryStartMode::ResumeFromRecord(returning) = start {
                let rechecking = recovery.recheck_room_classes(returning, handler, &plane.peers);
                start = rechecking.await?;
            }
            if let RecoveryStartMode::ResumeFromRecord(returning) = start {
                start = recovery.recheck_permissions(returning, handler).await?;
            }
            start
        }
    };
    Ok((admission, start))
}

/// Decides on a CONNECT without leaving the shard. Returns `None` if the handler or a record lookup
/// would have to wait; use `admit_client` then.
pub(super) fn try_admit_without_waiting(
    plane: &DataPlane,
    request: &ConnectRequest,
    recovery_request: &RecoveryRequest,
) -> Option<Result<(AdmittedClient, RecoveryStartMode), ConnectError>> {
    let start = match recovery_request {
        RecoveryRequest::Disabled => RecoveryStartMode::NoRecovery,
        RecoveryRequest::Enabled {
            recovery_id: Some(_),
            ..
        } => return None,
        RecoveryRequest::Enabled {
            recovery_id: None,
            offset,
        } => plane
            .recovery_service
            .start_new_recovery_record(offset.clone()),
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

/// The recovery parameters of a CONNECT.
pub(super) enum RecoveryRequest {
    /// The namespace has no recovery, or the client opted out.
    Disabled,
    Enabled {
        recovery_id: Option<String>,
        offset: Option<String>,
    },
}

impl RecoveryRequest {
    /// Returns whether the client asks to resume from a record.
    pub(super) fn has_recovery_id(&self) -> bool {
        matches!(
            self,
            Self::Enabled {
                recovery_id: Some(_),
                ..
            }
        )
    }
}

/// Reads the node's own members of a CONNECT's `auth`. The rest belongs to the handler.
pub(super) fn parse_connect_options(
    plane: &DataPlane,
    request: &ConnectRequest,
) -> (Extensions, RecoveryRequest) {
    let auth = request
        .auth_payload
        .as_deref()
        .map_or("null", RawValue::get);
    let names = ["withRooms", "withRequests", "pid", "offset", "recovery"];
    let [with_rooms, with_requests, pid, offset, recovery] =
        json::extract_object_members(auth, names).unwrap_or_default();
    let handler = &plane.client_handler;
    // In a linked namespace, these two names are the application's.
    let [with_rooms, sends_requests] = [with_rooms, with_requests].map(|value| {
        parse_flag(value) == Some(true) && !handler.is_namespace_linked(&request.namespace)
    });
    let extensions = Extensions {
        wants_room_names: with_rooms || sends_requests,
        sends_requests,
        is_sse: request.handshake.is_sse,
    };
    let rules = handler.namespace_rules(&request.namespace);
    let can_recover = rules.is_some_and(|rules| rules.has_recoverable_rooms)
        && request.handshake.accepts_recovery
        && parse_flag(recovery) != Some(false);
    let recovery_request = match can_recover {
        true => RecoveryRequest::Enabled {
            recovery_id: pid.and_then(parse_json_string).filter(|it| !it.is_empty()),
            offset: offset.and_then(parse_offset),
        },
        false => RecoveryRequest::Disabled,
    };
    (extensions, recovery_request)
}

/// Returns the value of a boolean, which may be quoted because Java's `auth` holds only strings.
fn parse_flag(member: Option<&RawValue>) -> Option<bool> {
    match member?.get() {
        "true" | r#""true""# => Some(true),
        "false" | r#""false""# => Some(false),
        _ => None,
    }
}

/// Returns the text of an offset. A value of another type is the page's own, and has replaced the
/// client's offset. It yields its raw JSON, which is malformed as an offset.
fn parse_offset(member: &RawValue) -> Option<String> {
    let json = member.get();
    parse_json_string(member).or_else(|| (json != "null").then(|| json.to_owned()))
}

/// Returns the value of a JSON string, or `None` for other types. A string with a lone surrogate
/// yields its raw JSON, which matches no `pid` or offset.
fn parse_json_string(member: &RawValue) -> Option<String> {
    let json = member.get();
    let is_string = json.starts_with('"');
    is_string.then(|| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))
}
