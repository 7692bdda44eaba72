//! The commands in a sender's queue: what each affects, and how it starts.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use tidings_common::pacing::pace;
use tokio::sync::oneshot::Sender;

use super::{
    client_action,
    footprint::{Confirmation, Footprint, KeySet, Kind},
};
use crate::{
    byte_permits::BytePermit,
    event::{BROADCAST_ROOM, Emit, RoomClass},
    handler::{BoxFuture, EffectSender},
    hub::{
        EmitError, LocalNode,
        actions::add_numeric_aliases_to_action,
        linked_servers::{NonShardThread, skips_own_clients},
        publish::{PendingEmit, PlannedEmit},
    },
    ingress::relay::{
        ClusterQueryResult, PendingClusterAcks,
        acks::emit_with_ack,
        actions::{NodeScope, start_action},
        linked_servers::InterServerMessage,
        offline_clients::{has_recoverable_rooms, must_be_stored},
    },
    linked_servers::{
        message::{ClientCommand, ClientNumber},
        reserved_rooms::ALL_EVENTS_ROOM,
    },
    recovery::service::AppendPolicy,
    shard::target::{ActionCommand, ActionSource, Recipient, SocketAction},
};

/// A command, with the channel for its result.
pub(super) enum Command {
    Emit(Box<PlannedEmit>, Sender<Result<PendingEmit, EmitError>>),
    EmitWithAck(
        Box<Emit>,
        Duration,
        Sender<Result<PendingClusterAcks, EmitError>>,
    ),
    /// A join, leave or disconnect on all nodes.
    Action(
        Box<ActionCommand>,
        NodeScope,
        Option<BytePermit>,
        Sender<ClusterQueryResult<usize>>,
    ),
    /// A hook's action for one client.
    ClientAction(Box<ActionCommand>, Option<EffectSender>, Sender<bool>),
    /// A linked server's command for one of its clients.
    Client {
        server: u64,
        client: ClientNumber,
        command: ClientCommand,
    },
    Message(InterServerMessage),
    Announcement(BoxFuture<()>),
    Marker(Sender<()>),
}

impl Command {
    /// Starts the command. Returns a future for its commit or confirmation, if it has one.
    pub(super) async fn start(
        self,
        node: &Arc<LocalNode>,
        policy: &mut AppendPolicy,
    ) -> Option<BoxFuture<()>> {
        match self {
            Self::Emit(mut planned, reply) => {
                node.hub.refresh_namespace_id(node, &mut planned);
                let pending = node.hub.execute_emit(node, &mut planned, policy).await;
                let commit = pending.as_ref().ok().and_then(|it| it.commit.clone());
                let _ = reply.send(pending);
                return commit.map(|it| it.map(drop).boxed());
            }
            Self::Action(command, scope, permit, reply) => {
                pace(command.target.rooms.len() + command.target.users.len(), 0).await;
                let confirmed = start_action(node.clone(), *command, scope).await;
                return Some(spawn_and_reply(confirmed.inspect(|_| drop(permit)), reply));
            }
            Self::ClientAction(command, connection, reply) => {
                let confirmed = client_action::start(node.clone(), connection, *command).await;
                return Some(spawn_and_reply(confirmed, reply));
            }
            Self::Announcement(announced) => return Some(announced),
            Self::EmitWithAck(emit, timeout, reply) => {
                drop(reply.send(emit_with_ack(node, *emit, timeout, policy.patience()).await))
            }
            Self::Client {
                server,
                client,
                command,
            } => {
                node.hub
                    .apply_client_commands(server, vec![(client, command)], &NonShardThread)
                    .await;
            }
            Self::Message(message) => message.send_in_turn(node).await,
            Self::Marker(reply) => drop(reply.send(())),
        }
        None
    }

    /// Returns the size of the command's payload and names.
    pub(super) fn content_bytes(&self) -> usize {
        let of_emit = |Emit { request, .. }: &Emit| {
            request.event.serialized_len()
                + name_bytes(&request.rooms)
                + name_bytes(&request.excluded_rooms)
        };
        match self {
            Self::Emit(planned, _) => of_emit(&planned.emit),
            Self::EmitWithAck(emit, ..) => of_emit(emit),
            Self::Action(command, ..) | Self::ClientAction(command, ..) => action_bytes(command),
            Self::Client { command, .. } => match command {
                ClientCommand::SendPacket { packet, .. } => packet.byte_len(),
                ClientCommand::JoinRooms(_, rooms) | ClientCommand::LeaveRooms(_, rooms) => {
                    name_bytes(rooms)
                }
                ClientCommand::SetSocketData(_, data) => data.len(),
                ClientCommand::CloseConnection => 0,
            },
            Self::Message(message) => message.body.as_ref().map_or(0, |it| it.len()),
            Self::Announcement(_) | Self::Marker(_) => 0,
        }
    }
}

/// Returns the size of an action's names.
pub(super) fn action_bytes(ActionCommand { target, action, .. }: &ActionCommand) -> usize {
    let lists = [action.rooms(), &target.rooms, &target.users, &target.except];
    lists.map(name_bytes).iter().sum()
}

fn name_bytes(names: &[String]) -> usize {
    names.iter().map(|it| size_of::<String>() + it.len()).sum()
}

/// Runs `work` in a task, where backpressure on the sender's other commands does not delay it.
fn spawn_and_reply<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
    reply: Sender<T>,
) -> BoxFuture<()> {
    tokio::spawn(work.map(|result| drop(reply.send(result))))
        .map(drop)
        .boxed()
}

pub(super) fn describe_emit(
    node: &LocalNode,
    kind: Kind,
    Emit { request, .. }: &Emit,
) -> Footprint {
    describe_emit_to(
        node,
        kind,
        &request.namespace,
        &request.rooms,
        &request.excluded_rooms,
    )
}

pub(super) fn describe_emit_to(
    node: &LocalNode,
    kind: Kind,
    namespace: &str,
    rooms: &[String],
    excluded_rooms: &[String],
) -> Footprint {
    // Broadcasts that are logged share a room, which keeps them in order.
    let broadcast_room = [BROADCAST_ROOM.to_owned()];
    let rooms = match rooms {
        [] if kind.is_append() => &broadcast_room[..],
        rooms => rooms,
    };
    let is_stored = |room: &&String| {
        kind.is_append() || node.client_handler.room_class(namespace, room) != RoomClass::Live
    };
    let is_unlogged = |room: &&String| {
        !kind.is_append()
            || node.client_handler.room_class(namespace, room) != RoomClass::Recoverable
    };
    let stored = rooms
        .iter()
        .filter(is_stored)
        .map(|room| room.split_once(':').map_or(&**room, |it| it.1));
    let mut footprint = Footprint {
        read_rooms: KeySet::of_names(rooms.iter().chain(excluded_rooms)),
        excluded_rooms: KeySet::of_names(excluded_rooms),
        stored_under: KeySet::of_names(stored),
        unlogged_rooms: KeySet::of_names(rooms.iter().filter(is_unlogged)),
        reaches_servers: has_subscribed_servers(node, namespace),
        ..Footprint::new(kind)
    };
    footprint.add_recipients((!rooms.is_empty()).then(|| members_of(namespace, rooms)));
    footprint
}

pub(super) fn describe_action(node: &LocalNode, command: &ActionCommand) -> Footprint {
    let (mut command, is_from_backend) = (command.clone(), command.source == ActionSource::Backend);
    if is_from_backend {
        add_numeric_aliases_to_action(node, &mut command);
    }
    let (target, namespace) = (&command.target, command.target.namespace.as_deref());
    let kind = match command.action {
        SocketAction::Join(_) => Kind::Join,
        SocketAction::Leave(_) => Kind::Leave,
        SocketAction::Disconnect { .. } | SocketAction::CloseTransport => Kind::Disconnect,
    };
    let mut footprint = Footprint {
        read_rooms: KeySet::of_names(target.rooms.iter().chain(&target.except)),
        changed_rooms: KeySet::of_names(command.action.rooms()),
        reaches_servers: is_from_backend
            && namespace.is_some_and(|it| has_subscribed_servers(node, it)),
        confirmation: required_confirmation(node, &command),
        ..Footprint::new(kind)
    };
    let users = target
        .users
        .iter()
        .map(|user| Recipient::User(user.as_str().into()));
    let namespace = namespace.filter(|_| !target.everybody);
    footprint.add_recipients(namespace.map(|it| members_of(it, &target.rooms).chain(users)));
    footprint
}

pub(super) fn describe_client_command(client: ClientNumber, command: &ClientCommand) -> Footprint {
    let follows_appends = command.must_wait_for_earlier_emits();
    let (kind, rooms): (_, &[String]) = match command {
        ClientCommand::JoinRooms(_, rooms) => (Kind::Join, rooms),
        ClientCommand::LeaveRooms(_, rooms) => (Kind::Leave, rooms),
        _ if command.is_disconnect() => (Kind::Disconnect, &[]),
        _ => (
            Kind::Emit {
                is_logged: false,
                follows_appends,
            },
            &[],
        ),
    };
    let mut footprint = Footprint {
        changed_rooms: KeySet::of_names(rooms),
        ..Footprint::new(kind)
    };
    footprint.add_recipients(Some([Recipient::Client(client)]));
    footprint
}

fn required_confirmation(node: &LocalNode, command: &ActionCommand) -> Confirmation {
    let namespace = command.target.namespace.as_deref().unwrap_or_default();
    let is_recoverable =
        |room: &String| node.client_handler.room_class(namespace, room) == RoomClass::Recoverable;
    match command.source {
        ActionSource::Backend => Confirmation::AllAffected,
        source if skips_own_clients(node, source == ActionSource::Adapter) => Confirmation::Nobody,
        _ if command.action.rooms().iter().any(is_recoverable) => Confirmation::Messages,
        _ if is_join_routed_by_interest(node, namespace, &command.action) => Confirmation::Messages,
        _ if has_recoverable_rooms(node, &command.target) || must_be_stored(node, command) => {
            Confirmation::Joins
        }
        _ => Confirmation::Nobody,
    }
}

/// Returns whether other senders' emits reach a new member only once its node has announced the room.
fn is_join_routed_by_interest(node: &LocalNode, namespace: &str, action: &SocketAction) -> bool {
    let SocketAction::Join(rooms) = action else {
        return false;
    };
    let handler = &node.client_handler;
    let is_live = |room: &String| handler.room_class(namespace, room) == RoomClass::Live;
    !(handler.is_namespace_linked(namespace) && rooms.iter().all(is_live))
}

fn members_of(namespace: &str, rooms: &[String]) -> impl Iterator<Item = Recipient> {
    let namespace = Arc::<str>::from(namespace);
    rooms
        .iter()
        .map(move |room| Recipient::Room(namespace.clone(), room.as_str().into()))
}

fn has_subscribed_servers(node: &LocalNode, namespace: &str) -> bool {
    node.peers.server_directory.may_have_servers()
        && (node.linked_servers.subscriptions.has_namespace(namespace)
            || node
                .peers
                .room_has_remote_members(namespace, ALL_EVENTS_ROOM))
}
