//! API routes that list the current rooms, sockets and users.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Value, json};

use super::{
    Api,
    emit::ApiResult,
    error::ApiError,
    query::{Pagination, Query},
    response::{JsonResponse, with_unreachable},
};
use crate::{
    app::accounts::rfc3339,
    shard::target::{SocketInfo, Target},
};

/// Lists the rooms of a namespace, ordered by name or by number of sockets.
pub(super) async fn rooms(api: &Api, query: &Query) -> ApiResult {
    let (page, largest) = (query.pagination()?, parse_order_by_size(query)?);
    let contains = query.value("contains").unwrap_or_default();
    let found = api.node.relay().rooms(&api.node, &namespace(query)).await;
    let all = found.value.into_iter();
    let mut rooms: Vec<(Arc<str>, usize)> =
        all.filter(|(room, _)| room.contains(&contains)).collect();
    let count = rooms.len();
    if largest {
        rooms.sort_by(|a, b| (b.1, &a.0).cmp(&(a.1, &b.0)));
        rooms.truncate(page.limit);
    }
    let to_json = |(room, sockets): &(_, usize)| json!({ "room": room, "sockets": sockets });
    let (rooms, next) = page.paginate(rooms.into_iter(), |(room, _)| room, to_json);
    let body = json!({ "rooms": rooms, "count": count, "next": next });
    Ok(JsonResponse::ok(&with_unreachable(
        body,
        &found.unresponsive,
    )))
}

/// Lists the sockets in a room.
pub(super) async fn room(api: &Api, room: &str, query: &Query) -> ApiResult {
    let page = query.pagination()?;
    let namespace = namespace(query);
    let head = |_| json!({ "room": room, "namespace": namespace });
    Ok(sockets_page(api, room_target(room, &namespace), &page, head).await)
}

/// Lists the users in a room, each with their connections.
pub(super) async fn presence(api: &Api, room: &str, query: &Query) -> ApiResult {
    let (page, namespace) = (query.pagination()?, namespace(query));
    let target = room_target(room, &namespace);
    let found = api.node.relay().sockets(&api.node, target).await;
    let mut users: BTreeMap<Arc<str>, Vec<Value>> = BTreeMap::new();
    for socket in found.value {
        if let Some(user) = socket.user {
            users.entry(user).or_default().push(json!({
                "id": socket.id,
                "node": socket.node,
                "transport": socket.transport,
                "since": (socket.since_ms > 0).then(|| rfc3339(socket.since_ms)),
            }));
        }
    }
    let count = users.len();
    let to_json =
        |(user, connections): &(_, _)| json!({ "userId": user, "connections": connections });
    let (users, next) = page.paginate(users.into_iter(), |(user, _)| user, to_json);
    let body = json!({
        "room": room, "namespace": namespace, "count": count, "users": users, "next": next,
    });
    Ok(JsonResponse::ok(&with_unreachable(
        body,
        &found.unresponsive,
    )))
}

/// Lists all sockets, optionally of one namespace.
pub(super) async fn sockets(api: &Api, query: &Query) -> ApiResult {
    let page = query.pagination()?;
    let target = Target {
        namespace: query.value("namespace"),
        ..Target::all()
    };
    Ok(sockets_page(api, target, &page, |_| json!({})).await)
}

/// Returns one socket by id.
pub(super) async fn socket(api: &Api, id: &str) -> ApiResult {
    let found = api
        .node
        .relay()
        .sockets(&api.node, Target::socket(id))
        .await;
    // A room can have the same name as a socket id, so pick the socket itself.
    let found = found.value.iter().find(|socket| *socket.id == *id);
    let found = found.ok_or_else(|| ApiError::not_found("there is no such socket"))?;
    Ok(JsonResponse::ok(&socket_json(found)))
}

/// Returns whether a user is connected, and lists the user's sockets.
pub(super) async fn user(api: &Api, user: &str, query: &Query) -> ApiResult {
    let page = query.pagination()?;
    let target = Target {
        namespace: query.value("namespace"),
        ..Target::user(user)
    };
    let head = |count| json!({ "userId": user, "connected": count > 0 });
    Ok(sockets_page(api, target, &page, head).await)
}

/// Parses `order`, and returns whether rooms are ordered by size. That order has only one page.
fn parse_order_by_size(query: &Query) -> Result<bool, ApiError> {
    match query.value("order").as_deref() {
        None | Some("name") => Ok(false),
        Some("sockets") if query.value("after").is_none() => Ok(true),
        Some("sockets") => Err(ApiError::invalid_params(
            "`after` can be used only with `order=name`",
        )),
        Some(_) => Err(ApiError::invalid_params(
            "`order` must be `name` or `sockets`",
        )),
    }
}

fn namespace(query: &Query) -> String {
    query.value("namespace").unwrap_or_else(|| "/".to_owned())
}

fn room_target(room: &str, namespace: &str) -> Target {
    Target {
        namespace: Some(namespace.to_owned()),
        rooms: vec![room.to_owned()],
        ..Target::default()
    }
}

/// Builds a page of the sockets that match `target`, with their total count and the next cursor.
/// `head` builds the other response fields from the count.
async fn sockets_page(
    api: &Api,
    target: Target,
    page: &Pagination,
    head: impl Fn(usize) -> Value,
) -> JsonResponse {
    let (after, limit) = (page.after.clone(), page.limit);
    let relay = api.node.relay();
    // Fetch one extra socket to find out whether there is another page.
    let found = relay
        .sockets_page(&api.node, target, after, limit + 1)
        .await;
    let (count, all) = found.value;
    let (sockets, next) = page.paginate(
        all.iter(),
        |socket| &socket.id,
        |socket| socket_json(socket),
    );
    let mut body = head(count);
    body["count"] = json!(count);
    body["sockets"] = json!(sockets);
    body["next"] = next;
    JsonResponse::ok(&with_unreachable(body, &found.unresponsive))
}

fn socket_json(socket: &SocketInfo) -> Value {
    json!({
        "id": socket.id,
        "namespace": socket.namespace,
        "userId": socket.user,
        "rooms": socket.rooms,
        "transport": socket.transport,
        "recovered": socket.recovered,
        "ip": socket.ip,
        "since": (socket.since_ms > 0).then(|| rfc3339(socket.since_ms)),
        "node": socket.node,
    })
}
