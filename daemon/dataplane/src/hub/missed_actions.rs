//! Sends stored commands to the linked servers that hold clients themselves, and may have missed
//! them: while they had no link, or while their node was cut off.
//!
//! Only a server knows when its sockets joined and left their rooms, so it decides what each
//! command still changes. A command that it has applied before changes nothing.

use std::{sync::Arc, time::Duration};

use tidings_common::clock::now_ms;

use super::actions::add_numeric_aliases_to_stored_command;
use crate::{
    event::{ApplicationScope, BROADCAST_ROOM},
    linked_servers::{
        LinkedServer,
        application::subscriber_rooms,
        message::{MessageToServer, RoomAction, RoomChange},
        reserved_rooms::{ALL_ACTIONS_ROOM, ALL_EVENTS_ROOM, application_events_room},
    },
    recovery::commands::{FROM_SERVER_MARKER, SocketChange, SocketCommand, Subject},
    shard::context::DataPlane,
};

/// Maximum number of commands that a server gets when it subscribes. The oldest are omitted.
const MAX_COMMANDS: usize = 50_000;

/// Time for which a server may have missed commands before it noticed the loss of its link.
const LOSS_DETECTION_TIME: Duration = Duration::from_secs(30);

/// The request id of an action whose report nobody awaits. No request has it.
const NO_REQUEST_ID: u64 = 0;

/// Sends a server the stored commands of a namespace. If they do not cover its time without a link,
/// its clients must start over. It must be subscribed to new actions already.
pub(crate) async fn catch_up(
    plane: &DataPlane,
    server: &LinkedServer,
    namespace: &str,
    unlinked_ms: u64,
) {
    let recovery = &plane.recovery_service;
    let mut covered_ms = recovery.command_retention_ms();
    let mut commands = match recovery.list_all_socket_commands().await {
        Ok(commands) => commands,
        Err(error) => return reset_server(server, namespace, &error),
    };
    commands.retain(|it| it.namespace.as_deref() == Some(namespace) && concerns(it, server));
    commands.sort_by_key(order_key);
    if let Some(omitted) = commands
        .drain(..commands.len().saturating_sub(MAX_COMMANDS))
        .next_back()
    {
        covered_ms = now_ms().saturating_sub(omitted.period.issued_ms);
    }
    if unlinked_ms > 0
        && Duration::from_millis(unlinked_ms) + LOSS_DETECTION_TIME
            > Duration::from_millis(covered_ms)
    {
        return reset_server(server, namespace, &"it was without a link for too long");
    }
    for mut command in commands {
        add_numeric_aliases_to_stored_command(plane, &mut command);
        send(server, namespace, &command);
    }
}

/// Sends the commands that this node has missed to the servers that have subscribed to their namespaces.
pub(crate) fn send_to_subscribers(plane: &DataPlane, mut commands: Vec<&SocketCommand>) {
    commands.sort_by_key(|it| order_key(it));
    let subscriptions = &plane.linked_servers.subscriptions;
    for command in commands {
        let Some(namespace) = &command.namespace else {
            continue;
        };
        for server in subscriptions.subscribers(namespace, &[ALL_EVENTS_ROOM, ALL_ACTIONS_ROOM]) {
            if concerns(command, &server) {
                send(&server, namespace, command);
            }
        }
    }
}

/// Makes the clients that servers hold start over.
pub(crate) fn reset_all_servers(plane: &DataPlane) {
    for server in plane.linked_servers.connected_servers() {
        server.send(MessageToServer::ResetClients(None));
    }
}

fn reset_server(server: &LinkedServer, namespace: &str, cause: &dyn std::fmt::Display) {
    tracing::warn!(backend = &*server.info.name, namespace, %cause, "cannot tell a linked server which removals it has missed; its clients must reconnect");
    server.send(MessageToServer::ResetClients(Some(namespace.to_owned())));
}

/// Returns whether a command is a backend's, and selects sockets of the server's application.
/// Servers tell each other of their own commands.
fn concerns(command: &SocketCommand, server: &LinkedServer) -> bool {
    let mut rooms = Vec::from_iter(selected_rooms(command));
    if rooms.is_empty() || command.except.iter().any(|it| it == FROM_SERVER_MARKER) {
        return false;
    }
    rooms.retain(|room| room != BROADCAST_ROOM);
    let own = application_events_room(&server.info.application_name);
    subscriber_rooms(&rooms, ApplicationScope::from_except(&command.except))
        .iter()
        .any(|room| room == ALL_EVENTS_ROOM || *room == own)
}

/// One command can be stored as several. The one that empties a selecting room goes last.
fn order_key(command: &SocketCommand) -> ((u64, bool), bool) {
    let is_changed = |room| command.change.rooms().contains(&room);
    (command.order_key(), selected_rooms(command).any(is_changed))
}

fn selected_rooms(command: &SocketCommand) -> impl Iterator<Item = String> {
    command.subjects.iter().filter_map(|subject| match subject {
        Subject::Member(room) => Some(room.clone()),
        Subject::User(user) => Some(format!("user:{user}")),
        Subject::Login(_) => None,
    })
}

fn send(server: &LinkedServer, namespace: &str, command: &SocketCommand) {
    let action = RoomAction {
        namespace: namespace.to_owned(),
        rooms: selected_rooms(command).map(Arc::from).collect(),
        excluded_rooms: command.except.clone(),
        change: match &command.change {
            SocketChange::Join(rooms) => RoomChange::Join(rooms.clone()),
            SocketChange::Leave(rooms) => RoomChange::Leave(rooms.clone()),
            SocketChange::Disconnect => RoomChange::Disconnect { close: false },
        },
        issued_ms: command.period.issued_ms,
        age_ms: Some(now_ms().saturating_sub(command.period.issued_ms)),
    };
    server.send(MessageToServer::RoomAction(Arc::new(action), NO_REQUEST_ID));
}
