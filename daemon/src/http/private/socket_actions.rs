//! API routes that disconnect sockets, or make them join or leave rooms.

use serde_json::json;

use super::{
    Api,
    emit::ApiResult,
    emit_command::MAX_TARGETS,
    error::ApiError,
    fields::{Fields, quoted},
    response::{JsonResponse, with_unreachable},
};
use crate::{
    event::RoomName,
    shard::target::{SocketAction, Target},
};

const TARGET_FIELDS: [&str; 3] = ["users", "sockets", "rooms"];

/// Disconnects one socket.
pub(super) async fn disconnect_socket(api: &Api, id: &str, body: &[u8]) -> ApiResult {
    let action = parse_disconnect(body)?;
    let found = api
        .node
        .relay()
        .sockets(&api.node, Target::socket(id))
        .await;
    if !found.value.iter().any(|socket| *socket.id == *id) {
        return Err(ApiError::not_found("there is no such socket"));
    }
    apply(api, Target::socket(id), action).await
}

/// Disconnects all sockets of a user.
pub(super) async fn disconnect_user(api: &Api, user: &str, body: &[u8]) -> ApiResult {
    apply(api, Target::user(user), parse_disconnect(body)?).await
}

/// Adds the selected sockets to a room.
pub(super) async fn join(api: &Api, room: &str, body: &[u8]) -> ApiResult {
    RoomName::check(room).map_err(|error| ApiError::invalid_params(error.to_string()))?;
    apply(
        api,
        parse_target(body)?,
        SocketAction::Join(vec![room.to_owned()]),
    )
    .await
}

/// Removes the selected sockets from a room.
pub(super) async fn leave(api: &Api, room: &str, body: &[u8]) -> ApiResult {
    apply(
        api,
        parse_target(body)?,
        SocketAction::Leave(vec![room.to_owned()]),
    )
    .await
}

async fn apply(api: &Api, target: Target, action: SocketAction) -> ApiResult {
    let result = api
        .node
        .relay()
        .socket_action(&api.node, target, action)
        .await;
    let body = json!({ "sockets": result.value });
    Ok(JsonResponse::accepted(&with_unreachable(
        body,
        &result.unresponsive,
    )))
}

fn parse_disconnect(body: &[u8]) -> Result<SocketAction, ApiError> {
    let fields = Fields::parse_optional(body, &["close"])?;
    Ok(SocketAction::Disconnect {
        close: fields.boolean("close")?,
    })
}

fn parse_target(body: &[u8]) -> Result<Target, ApiError> {
    let fields = Fields::parse(body, &["users", "sockets", "rooms", "namespace"])?;
    if !TARGET_FIELDS.iter().any(|name| fields.has(name)) {
        let message = format!("at least one of {} must be given", quoted(&TARGET_FIELDS));
        return Err(ApiError::invalid_params(message));
    }
    let list = |name| {
        Ok::<_, ApiError>(
            fields
                .bounded_strings(name, MAX_TARGETS)?
                .unwrap_or_default(),
        )
    };
    let mut rooms = list("sockets")?;
    rooms.extend(list("rooms")?);
    Ok(Target {
        namespace: Some(
            fields
                .string("namespace")?
                .unwrap_or_else(|| "/".to_owned()),
        ),
        rooms,
        users: list("users")?,
        ..Target::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_table::cases;

    #[test]
    fn target_requires_users_sockets_or_rooms() {
        let target = parse_target(br#"{"users":["a"],"sockets":["s"],"rooms":["r"]}"#).unwrap();
        assert_eq!(
            (target.users, target.rooms),
            (vec!["a".into()], vec!["s".into(), "r".into()])
        );
        assert_eq!(target.namespace.as_deref(), Some("/"));
        assert!(!target.everybody);
        for (body, message) in cases(
            r#"
            {} => at least one of `users`, `sockets`, `rooms` must be given
            {"users":[]} => `users` has 0 items; it must have 1 to 1000
            {"users":"a"} => `users` is a string; it must be a list of strings
            {"user":"a"} => unknown field `user`; allowed fields: `users`, `sockets`, `rooms`, `namespace`
            "#,
        ) {
            assert_eq!(
                parse_target(body.as_bytes()).unwrap_err().to_string(),
                message
            );
        }
    }

    #[test]
    fn disconnect_body_is_optional() {
        for (body, closes) in [("", false), ("{}", false), (r#"{"close":true}"#, true)] {
            let action = parse_disconnect(body.as_bytes()).unwrap();
            assert!(
                matches!(action, SocketAction::Disconnect { close } if close == closes),
                "{body}"
            );
        }
        let error = parse_disconnect(br#"{"close":1}"#).unwrap_err();
        assert_eq!(
            error.to_string(),
            "`close` is a number; it must be true or false"
        );
    }
}
