//! API routes that disconnect sockets, or make them join or leave rooms.

use hyper::StatusCode;
use serde::Serialize;
use tidings_dataplane::{
    event::RoomName,
    ingress::relay::ClusterQueryResult,
    shard::target::{SocketAction, SocketSelector},
};

use super::{
    PrivateApi,
    emit::ApiResult,
    emit_command::{MAX_TARGETS_PER_EMIT, parse_application},
    error::ApiError,
    fields::{JsonBodyFields, format_backticked_list},
    inspect::{no_such_socket, require_socket_id},
    response::JsonResponse,
};

const SOCKET_SELECTOR_FIELDS: [&str; 3] = ["users", "sockets", "rooms"];

/// The number of sockets that an action applied to.
#[derive(Serialize)]
struct AffectedBody {
    sockets: usize,
}

/// Disconnects one socket.
pub(super) async fn disconnect_socket(api: &PrivateApi, id: &str, body: &[u8]) -> ApiResult {
    let action = parse_disconnect_action(body)?;
    require_socket_id(id)?;
    let mut target = SocketSelector::for_socket(id);
    // A room can have the same name as a socket id, and its other members stay.
    let queries = &api.node.relay().queries;
    let found = queries.list_sockets(&api.node, target.clone()).await;
    let ids = found.merged_value.iter().map(|it| it.id.to_string());
    target.except = ids.filter(|it| it != id).collect();
    // A socket that was not found may be offline, or connected to an unreachable node.
    let result = api
        .node
        .new_sender()
        .apply_action(target, action)
        .await?
        .await;
    match result.merged_value == 0 && result.unresponsive_peers.is_empty() {
        true => Err(no_such_socket()),
        false => Ok(affected_response(&result)),
    }
}

/// Disconnects all sockets of a user.
pub(super) async fn disconnect_user(api: &PrivateApi, user: &str, body: &[u8]) -> ApiResult {
    apply_socket_action(
        api,
        SocketSelector::for_user(user),
        parse_disconnect_action(body)?,
    )
    .await
}

/// Adds the selected sockets to a room.
pub(super) async fn join_room(api: &PrivateApi, room: &str, body: &[u8]) -> ApiResult {
    RoomName::validate(room).map_err(|error| ApiError::invalid_params(error.to_string()))?;
    let (target, action) = parse_room_action(body, SocketAction::Join(vec![room.to_owned()]))?;
    apply_socket_action(api, target, action).await
}

/// Removes the selected sockets from a room.
pub(super) async fn leave_room(api: &PrivateApi, room: &str, body: &[u8]) -> ApiResult {
    let (target, action) = parse_room_action(body, SocketAction::Leave(vec![room.to_owned()]))?;
    apply_socket_action(api, target, action).await
}

async fn apply_socket_action(
    api: &PrivateApi,
    target: SocketSelector,
    action: SocketAction,
) -> ApiResult {
    if let Some(namespace) = &target.namespace {
        api.node.require_namespace(namespace)?;
    }
    let confirmed = api.node.new_sender().apply_action(target, action).await?;
    Ok(affected_response(&confirmed.await))
}

fn affected_response(result: &ClusterQueryResult<usize>) -> JsonResponse {
    let body = AffectedBody {
        sockets: result.merged_value,
    };
    JsonResponse::cluster_result(StatusCode::ACCEPTED, body, &result.unresponsive_peers)
}

fn parse_disconnect_action(body: &[u8]) -> Result<SocketAction, ApiError> {
    let fields = JsonBodyFields::parse_or_empty(body, &["close"])?;
    Ok(SocketAction::Disconnect {
        close: fields.bool_or_false("close")?,
    })
}

fn parse_room_action(
    body: &[u8],
    mut action: SocketAction,
) -> Result<(SocketSelector, SocketAction), ApiError> {
    let fields = JsonBodyFields::parse(
        body,
        &["users", "sockets", "rooms", "namespace", "application"],
    )?;
    let mut target = parse_socket_selector(&fields)?;
    if let Some(name) = fields.optional_string("application")? {
        target.restrict(&mut action, parse_application(&name)?);
    }
    Ok((target, action))
}

fn parse_socket_selector(fields: &JsonBodyFields<'_>) -> Result<SocketSelector, ApiError> {
    if !SOCKET_SELECTOR_FIELDS
        .iter()
        .any(|name| fields.has_non_null_field(name))
    {
        let message = format!(
            "at least one of {} must be given",
            format_backticked_list(&SOCKET_SELECTOR_FIELDS)
        );
        return Err(ApiError::invalid_params(message));
    }
    let list = |name| {
        Ok::<_, ApiError>(
            fields
                .bounded_string_list(name, MAX_TARGETS_PER_EMIT)?
                .unwrap_or_default(),
        )
    };
    let mut rooms = list("sockets")?;
    rooms.extend(list("rooms")?);
    Ok(SocketSelector {
        namespace: Some(
            fields
                .optional_string("namespace")?
                .unwrap_or_else(|| "/".to_owned()),
        ),
        rooms,
        users: list("users")?,
        ..SocketSelector::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_table::parse_test_cases;

    #[test]
    fn socket_selector_must_name_users_sockets_or_rooms() {
        let parse = |body| parse_room_action(body, SocketAction::CloseTransport);
        let (target, _) = parse(br#"{"users":["a"],"sockets":["s"],"rooms":["r"]}"#).unwrap();
        assert_eq!(
            (target.users, target.rooms),
            (vec!["a".into()], vec!["s".into(), "r".into()])
        );
        assert_eq!(target.namespace.as_deref(), Some("/"));
        assert!(!target.everybody);
        for (body, message) in parse_test_cases(
            r#"
            {} => at least one of `users`, `sockets`, `rooms` must be given
            {"users":[]} => `users` has 0 items; it must have 1 to 1000
            {"users":"a"} => `users` is a string; it must be a list of strings
            {"user":"a"} => unknown field `user`; allowed fields: `users`, `sockets`, `rooms`, `namespace`, `application`
            "#,
        ) {
            assert_eq!(parse(body.as_bytes()).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn disconnect_body_is_optional() {
        for (body, closes) in [("", false), ("{}", false), (r#"{"close":true}"#, true)] {
            let action = parse_disconnect_action(body.as_bytes()).unwrap();
            assert!(
                matches!(action, SocketAction::Disconnect { close } if close == closes),
                "{body}"
            );
        }
        let error = parse_disconnect_action(br#"{"close":1}"#).unwrap_err();
        assert_eq!(
            error.to_string(),
            "`close` is a number; it must be true or false"
        );
    }
}
