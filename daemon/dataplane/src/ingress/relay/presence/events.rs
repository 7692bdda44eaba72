//! Sends presence events to this node's clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use tidings_common::claims::Claims;

use crate::{
    event::{Emit, EmitRequest, Event},
    hub::LocalNode,
    room_index::{PresenceEvent, StateEntry, UserInRoom},
};

/// The argument of `presence:join` and `presence:leave`.
#[derive(Serialize)]
struct UserChange<'a> {
    room: &'a str,
    user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    claims: Option<&'a RawValue>,
}

/// The argument of `presence:here`.
#[derive(Serialize)]
struct UserList<'a> {
    room: &'a str,
    count: usize,
    users: &'a [Arc<str>],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    claims: ClaimsByUser<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    states: Vec<SocketState<'a>>,
}

/// The argument of `presence:state`.
#[derive(Serialize)]
struct StateChanges<'a> {
    room: &'a str,
    states: Vec<SocketState<'a>>,
}

#[derive(Serialize)]
struct SocketState<'a> {
    user: &'a str,
    socket: &'a str,
    state: Option<&'a RawValue>,
    #[serde(rename = "at", skip_serializing_if = "Option::is_none")]
    set_at_ms: Option<f64>,
}

/// The argument of `presence:update`.
#[derive(Serialize)]
struct Update<'a> {
    room: &'a str,
    count: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    joined: Option<Vec<&'a Arc<str>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    left: Option<&'a BTreeSet<Arc<str>>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    claims: ClaimsByUser<'a>,
}

type ClaimsByUser<'a> = BTreeMap<&'a str, &'a RawValue>;

/// Emits presence events as they become due.
pub(super) async fn run_presence_notifier(local: &LocalNode) {
    let (presence, handler) = (&local.room_index.presence, &local.client_handler);
    let batch_interval = |namespace: &str, room: &str| handler.presence_interval(namespace, room);
    loop {
        let next = presence.next_event(Instant::now(), &batch_interval);
        let changed = presence.cluster_view_changed.notified();
        match next {
            Ok(event) => {
                let emit = Emit::from(to_emit_request(&event)).written_by_clients();
                let result = match event {
                    // A list goes to sockets, which may have left the room since they joined it.
                    PresenceEvent::CurrentUsers { room, .. } => {
                        local.hub.emit_to_members(local, emit, room).await
                    }
                    _ => local.hub.emit(local, emit).await.map(drop),
                };
                if let Err(error) = result {
                    tracing::debug!(%error, "failed to emit a presence event");
                }
            }
            Err(Some(wake_at)) => {
                let _ = tokio::time::timeout_at(wake_at.into(), changed).await;
            }
            Err(None) => changed.await,
        }
    }
}

fn to_emit_request(event: &PresenceEvent) -> EmitRequest {
    match event {
        PresenceEvent::UserJoined(who) => user_change("presence:join", who, who.claims.as_json()),
        PresenceEvent::UserLeft(who) => user_change("presence:leave", who, None),
        PresenceEvent::Update {
            namespace,
            room,
            user_count,
            changes,
        } => {
            let update = Update {
                room,
                count: *user_count,
                joined: changes.as_ref().map(|it| it.joined.keys().collect()),
                left: changes.as_ref().map(|it| &it.left),
                claims: claims_by_user(changes.iter().flat_map(|it| &it.joined)),
            };
            local_emit(
                namespace,
                std::slice::from_ref(room),
                "presence:update",
                &update,
            )
        }
        PresenceEvent::CurrentUsers {
            recipients,
            namespace,
            room,
            user_count,
            users,
            claims,
            states,
        } => {
            let list = UserList {
                room,
                count: *user_count,
                users,
                claims: claims_by_user(claims.iter().map(|(user, it)| (user, it))),
                states: states.iter().map(|it| describe_state(it)).collect(),
            };
            local_emit(namespace, recipients, "presence:here", &list)
        }
        PresenceEvent::States {
            room: (namespace, room),
            states,
        } => {
            let states = states.iter().map(|it| describe_state(it)).collect();
            let (rooms, changes) = (std::slice::from_ref(room), StateChanges { room, states });
            local_emit(namespace, rooms, "presence:state", &changes)
        }
    }
}

fn describe_state(entry: &StateEntry) -> SocketState<'_> {
    let state = entry.state.as_ref();
    SocketState {
        user: &entry.user,
        socket: &entry.socket,
        state: state.and_then(|it| serde_json::from_str(&it.json).ok()),
        set_at_ms: state.map(|it| it.set_at_us as f64 / 1000.0),
    }
}

fn user_change(name: &str, who: &UserInRoom, claims: Option<&RawValue>) -> EmitRequest {
    let (room, user) = (&who.room, &who.user);
    let change = UserChange { room, user, claims };
    local_emit(&who.namespace, std::slice::from_ref(room), name, &change)
}

fn claims_by_user<'a>(users: impl Iterator<Item = (&'a Arc<str>, &'a Claims)>) -> ClaimsByUser<'a> {
    users
        .filter_map(|(user, claims)| Some((&**user, claims.as_json()?)))
        .collect()
}

fn local_emit(
    namespace: &str,
    rooms: &[Arc<str>],
    name: &str,
    argument: &impl Serialize,
) -> EmitRequest {
    EmitRequest {
        namespace: namespace.to_owned(),
        rooms: rooms.iter().map(|room| room.to_string()).collect(),
        excluded_rooms: Vec::new(),
        event: Event {
            name: name.to_owned(),
            args: vec![to_raw_value(argument).expect("strings and JSON always serialize")],
            attachments: Vec::new(),
        },
        volatile: false,
        idempotency_key: None,
        local_only: true,
    }
}
