//! API routes that list the current rooms, sockets and users.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Value, json};

use super::{
    PrivateApi,
    emit::ApiResult,
    error::ApiError,
    query::{Pagination, Query},
    response::{JsonResponse, with_unreachable_nodes},
};
use crate::{
    app::accounts::format_rfc3339,
    shard::target::{SocketInfo, SocketSelector},
};

/// Lists the rooms of a namespace, ordered by name or by number of sockets.
pub(super) async fn list_rooms(api: &PrivateApi, query: &Query) -> ApiResult {
    let (page, largest) = (query.parse_pagination()?, parse_sort_by_size(query)?);
    let contains = query.value("contains").unwrap_or_default();
    let found = api
        .node
        .relay()
        .queries
        .room_member_counts(&api.node, &namespace_or_default(query))
        .await;
    let all = found.merged_value.into_iter();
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
    Ok(JsonResponse::ok(&with_unreachable_nodes(
        body,
        &found.unresponsive_peers,
    )))
}

/// Lists the sockets in a room.
pub(super) async fn list_room_sockets(api: &PrivateApi, room: &str, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let namespace = namespace_or_default(query);
    let head = |_| json!({ "room": room, "namespace": namespace });
    Ok(build_sockets_page(api, socket_selector_for_room(room, &namespace), &page, head).await)
}

/// Lists the users in a room, each with their connections.
pub(super) async fn list_room_users(api: &PrivateApi, room: &str, query: &Query) -> ApiResult {
    let (page, namespace) = (query.parse_pagination()?, namespace_or_default(query));
    let target = socket_selector_for_room(room, &namespace);
    let found = api
        .node
        .relay()
        .queries
        .list_sockets(&api.node, target)
        .await;
    let mut users: BTreeMap<Arc<str>, Vec<Value>> = BTreeMap::new();
    for socket in found.merged_value {
        let transport = socket.transport();
        if let Some(user) = socket.user {
            users.entry(user).or_default().push(json!({
                "id": socket.id,
                "node": socket.node,
                "transport": transport,
                "since": (socket.since_ms > 0).then(|| format_rfc3339(socket.since_ms)),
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
    Ok(JsonResponse::ok(&with_unreachable_nodes(
        body,
        &found.unresponsive_peers,
    )))
}

/// Lists all sockets, optionally of one namespace.
pub(super) async fn list_sockets(api: &PrivateApi, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let target = SocketSelector {
        namespace: query.value("namespace"),
        ..SocketSelector::all()
    };
    Ok(build_sockets_page(api, target, &page, |_| json!({})).await)
}

/// Returns one socket by id.
pub(super) async fn get_socket(api: &PrivateApi, id: &str) -> ApiResult {
    let found = api
        .node
        .relay()
        .queries
        .list_sockets(&api.node, SocketSelector::for_socket(id))
        .await;
    // A room can have the same name as a socket id, so pick the socket itself.
    let found = found.merged_value.iter().find(|socket| *socket.id == *id);
    let found = found.ok_or_else(|| ApiError::not_found("there is no such socket"))?;
    Ok(JsonResponse::ok(&socket_json(found)))
}

/// Returns whether a user is connected, and lists the user's sockets.
pub(super) async fn get_user(api: &PrivateApi, user: &str, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let target = SocketSelector {
        namespace: query.value("namespace"),
        ..SocketSelector::for_user(user)
    };
    let head = |count| json!({ "userId": user, "connected": count > 0 });
    Ok(build_sockets_page(api, target, &page, head).await)
}

/// Parses `order`, and returns whether rooms are ordered by size. That order has only one page.
fn parse_sort_by_size(query: &Query) -> Result<bool, ApiError> {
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

fn namespace_or_default(query: &Query) -> String {
    query.value("namespace").unwrap_or_else(|| "/".to_owned())
}

fn socket_selector_for_room(room: &str, namespace: &str) -> SocketSelector {
    SocketSelector {
        namespace: Some(namespace.to_owned()),
        rooms: vec![room.to_owned()],
        ..SocketSelector::default()
    }
}

/// Builds a page of the sockets that match `target`, with their total count and the next cursor.
/// `head` builds the other response fields from the count.
async fn build_sockets_page(
    api: &PrivateApi,
    target: SocketSelector,
    page: &Pagination,
    head: impl Fn(usize) -> Value,
) -> JsonResponse {
    let (after, limit) = (page.after_cursor.clone(), page.limit);
    let relay = api.node.relay();
    // Fetch one extra socket to find out whether there is another page.
    let found = relay
        .queries
        .list_sockets_page(&api.node, target, after, limit + 1)
        .await;
    let (count, all) = found.merged_value;
    let (sockets, next) = page.paginate(
        all.iter(),
        |socket| &socket.id,
        |socket| socket_json(socket),
    );
    let mut body = head(count);
    body["count"] = json!(count);
    body["sockets"] = json!(sockets);
    body["next"] = next;
    JsonResponse::ok(&with_unreachable_nodes(body, &found.unresponsive_peers))
}

fn socket_json(socket: &SocketInfo) -> Value {
    json!({
        "id": socket.id,
        "namespace": socket.namespace,
        "userId": socket.user,
        "rooms": socket.rooms,
        "transport": socket.transport(),
        "recovered": socket.recovered,
        "ip": socket.ip,
        "since": (socket.since_ms > 0).then(|| format_rfc3339(socket.since_ms)),
        "node": socket.node,
    })
}
