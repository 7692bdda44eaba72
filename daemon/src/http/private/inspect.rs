//! API routes that list the current rooms, sockets and users.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use hyper::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use tidings_dataplane::{
    ids::is_socket_id,
    shard::target::{SocketInfo, SocketSelector, UserPageQuery},
};
use tidings_protocol::reason::Transport;
use tidings_util::timestamp::format_rfc3339;

use super::{
    PrivateApi,
    emit::ApiResult,
    error::ApiError,
    query::{Pagination, Query},
    response::JsonResponse,
};
use crate::hooks::ListRoomsError;

#[derive(Serialize)]
struct OccupiedRoomsPage {
    rooms: Vec<Arc<str>>,
    next: Option<String>,
}

#[derive(Serialize)]
struct RoomsPage {
    rooms: Vec<RoomBody>,
    count: usize,
    next: Option<String>,
}

#[derive(Serialize)]
struct RoomBody {
    room: Arc<str>,
    sockets: usize,
}

#[derive(Serialize)]
struct PresencePage<'a> {
    room: &'a str,
    namespace: String,
    count: usize,
    users: Vec<PresentUserBody>,
    next: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PresentUserBody {
    user_id: Arc<str>,
    connections: Vec<ConnectionBody>,
}

#[derive(Serialize)]
struct ConnectionBody {
    id: Arc<str>,
    node: String,
    transport: Transport,
    since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Box<RawValue>>,
}

#[derive(Serialize)]
struct SocketsPage<'a> {
    #[serde(flatten)]
    subject: Option<PageSubject<'a>>,
    count: usize,
    sockets: Vec<SocketBody<'a>>,
    next: Option<String>,
}

/// The room or user whose sockets a page lists.
#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum PageSubject<'a> {
    Room { room: &'a str, namespace: &'a str },
    User { user_id: &'a str, connected: bool },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SocketBody<'a> {
    id: &'a str,
    namespace: &'a str,
    user_id: Option<&'a str>,
    rooms: &'a [Arc<str>],
    transport: Transport,
    recovered: bool,
    ip: IpAddr,
    since: Option<String>,
    node: &'a str,
}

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
    let rooms = rooms
        .into_iter()
        .map(|(room, sockets)| RoomBody { room, sockets });
    let (rooms, next) = page.paginate(rooms, |it| &it.room);
    let body = RoomsPage { rooms, count, next };
    Ok(JsonResponse::cluster_result(
        StatusCode::OK,
        body,
        &found.unresponsive_peers,
    ))
}

/// Lists the rooms of a channel that its hook was last told are occupied.
pub(super) async fn list_occupied_rooms(
    api: &PrivateApi,
    channel: &str,
    query: &Query,
) -> ApiResult {
    let (page, node) = (query.parse_pagination()?, &api.node);
    let after = page.after_cursor.clone().unwrap_or_default();
    // One extra room shows whether there is another page.
    let rooms =
        node.webhooks
            .list_occupied_rooms((node, &node.relay), channel, after, page.limit + 1);
    let rooms = rooms.await.map_err(|error| match error {
        ListRoomsError::NotReported => ApiError::not_found(error.to_string()),
        ListRoomsError::Unavailable => ApiError::unavailable(error.to_string()),
    })?;
    let (rooms, next) = page.paginate(rooms.into_iter(), |it| it);
    Ok(JsonResponse::ok(&OccupiedRoomsPage { rooms, next }))
}

/// Lists the sockets in a room.
pub(super) async fn list_room_sockets(api: &PrivateApi, room: &str, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let namespace = namespace_or_default(query);
    let head = |_| {
        Some(PageSubject::Room {
            room,
            namespace: &namespace,
        })
    };
    Ok(build_sockets_page(api, socket_selector_for_room(room, &namespace), &page, head).await)
}

/// Lists the users in a room, each with their connections.
pub(super) async fn list_room_users(api: &PrivateApi, room: &str, query: &Query) -> ApiResult {
    let (page, namespace) = (query.parse_pagination()?, namespace_or_default(query));
    let request = UserPageQuery {
        target: socket_selector_for_room(room, &namespace),
        after: page.after_cursor.clone(),
        // One extra user shows whether there is another page.
        limit: page.limit + 1,
        counts_by_hash: true,
    };
    let found = api
        .node
        .relay()
        .queries
        .list_users_page(&api.node, &request)
        .await;
    let mut users: BTreeMap<Arc<str>, Vec<ConnectionBody>> = BTreeMap::new();
    for socket in found.merged_value.sockets {
        let transport = socket.transport();
        if let Some(user) = socket.user {
            users.entry(user).or_default().push(ConnectionBody {
                id: socket.id,
                node: socket.node,
                transport,
                since: (socket.since_ms > 0).then(|| format_rfc3339(socket.since_ms)),
                state: socket.state.and_then(|it| serde_json::from_str(&it).ok()),
            });
        }
    }
    let count = found.merged_value.user_hashes.len();
    let users = users
        .into_iter()
        .map(|(user_id, connections)| PresentUserBody {
            user_id,
            connections,
        });
    let (users, next) = page.paginate(users, |it| &it.user_id);
    let body = PresencePage {
        room,
        namespace,
        count,
        users,
        next,
    };
    Ok(JsonResponse::cluster_result(
        StatusCode::OK,
        body,
        &found.unresponsive_peers,
    ))
}

/// Lists all sockets, optionally of one namespace.
pub(super) async fn list_sockets(api: &PrivateApi, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let target = SocketSelector {
        namespace: query.value("namespace"),
        ..SocketSelector::all()
    };
    Ok(build_sockets_page(api, target, &page, |_| None).await)
}

/// Returns one socket by id.
pub(super) async fn get_socket(api: &PrivateApi, id: &str) -> ApiResult {
    require_socket_id(id)?;
    let found = api
        .node
        .relay()
        .queries
        .list_sockets(&api.node, SocketSelector::for_socket(id))
        .await;
    // A room can have the same name as a socket id, so pick the socket itself.
    let socket = found.merged_value.iter().find(|socket| *socket.id == *id);
    match (socket, &found.unresponsive_peers[..]) {
        (Some(socket), _) => Ok(JsonResponse::ok(&socket_body(socket))),
        (None, []) => Err(no_such_socket()),
        (None, unreachable) => Err(ApiError::unavailable(format!(
            "the socket may be connected to a node that is unreachable: {}",
            unreachable.join(", ")
        ))),
    }
}

/// Fails unless `id` has the form of a socket id, because no node can have such a socket.
pub(super) fn require_socket_id(id: &str) -> Result<(), ApiError> {
    is_socket_id(id).then_some(()).ok_or_else(no_such_socket)
}

pub(super) fn no_such_socket() -> ApiError {
    ApiError::not_found("there is no such socket")
}

/// Returns whether a user is connected, and lists the user's sockets.
pub(super) async fn get_user(api: &PrivateApi, user: &str, query: &Query) -> ApiResult {
    let page = query.parse_pagination()?;
    let target = SocketSelector {
        namespace: query.value("namespace"),
        ..SocketSelector::for_user(user)
    };
    let head = |count| {
        Some(PageSubject::User {
            user_id: user,
            connected: count > 0,
        })
    };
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
async fn build_sockets_page<'a>(
    api: &PrivateApi,
    target: SocketSelector,
    page: &Pagination,
    head: impl Fn(usize) -> Option<PageSubject<'a>>,
) -> JsonResponse {
    let (after, limit) = (page.after_cursor.clone(), page.limit);
    let relay = api.node.relay();
    // Fetch one extra socket to find out whether there is another page.
    let found = relay
        .queries
        .list_sockets_page(&api.node, target, after, limit + 1)
        .await;
    let (count, all) = found.merged_value;
    let (sockets, next) = page.paginate(all.iter().map(socket_body), |socket| socket.id);
    let body = SocketsPage {
        subject: head(count),
        count,
        sockets,
        next,
    };
    JsonResponse::cluster_result(StatusCode::OK, body, &found.unresponsive_peers)
}

fn socket_body(socket: &SocketInfo) -> SocketBody<'_> {
    SocketBody {
        id: &socket.id,
        namespace: &socket.namespace,
        user_id: socket.user.as_deref(),
        rooms: &socket.rooms,
        transport: socket.transport(),
        recovered: socket.recovered,
        ip: socket.ip,
        since: (socket.since_ms > 0).then(|| format_rfc3339(socket.since_ms)),
        node: &socket.node,
    }
}
