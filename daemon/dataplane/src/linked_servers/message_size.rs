//! PURE: estimates the memory of the messages that are queued for a linked server.

use std::ops::Deref;

use bytes::Bytes;

use super::message::{
    ConnectionInfo, LinkedSocketInfo, MessageToServer, Packet, RoomAction, RoomChange, RoomEvent,
};
use crate::handler::Handshake;

/// Memory of a message itself, with its reference counts and its place in the queue.
const MESSAGE_OVERHEAD_BYTES: usize = size_of::<MessageToServer>() + 96;

/// Memory of a string or an attachment in a list, besides its content.
const LIST_ITEM_OVERHEAD_BYTES: usize = 40;

/// Returns the memory that a message keeps alive, including parts that it may share.
pub(super) fn message_bytes(message: &MessageToServer) -> usize {
    use MessageToServer as Message;
    let content_bytes = match message {
        Message::ConnectVerdictRequest(_, info) | Message::ConnectionOpened(_, info) => {
            connection_bytes(info)
        }
        Message::ConnectionClosed {
            connection_info, ..
        } => connection_info.as_ref().map_or(0, connection_bytes),
        Message::SocketConnectRequest(socket) => socket_bytes(socket),
        Message::SocketDisconnected {
            last_socket_info, ..
        } => last_socket_info.as_deref().map_or(0, socket_bytes),
        Message::ClientPacket(_, packet) | Message::ClientAck(_, packet) => packet_bytes(packet),
        Message::RoomsJoined(_, _, rooms) | Message::RoomsLeft(_, _, rooms) => list_bytes(rooms),
        Message::RelayedFromServer(id, body, _) => id.len() + body.len(),
        Message::ServerLost(id) => id.len(),
        Message::Stored(id, error) => list_bytes(error.iter().chain([id])),
        Message::RoomEvent(event, _) => room_event_bytes(event),
        Message::RoomAction(action, _) => room_action_bytes(action),
        Message::ResetClients(namespace) => list_bytes(namespace),
        Message::Roster(roster) => list_bytes(&roster.linked) + list_bytes(&roster.missing),
        Message::Drain { .. }
        | Message::TransportUpgraded(..)
        | Message::EmitRecipientCount(..)
        | Message::Synced(_) => 0,
    };
    MESSAGE_OVERHEAD_BYTES + content_bytes
}

fn connection_bytes(info: &ConnectionInfo) -> usize {
    size_of::<Handshake>() + list_bytes(info.handshake.texts())
}

fn socket_bytes(socket: &LinkedSocketInfo) -> usize {
    size_of::<LinkedSocketInfo>()
        + list_bytes(socket.rooms.iter().chain(&socket.user).chain([&socket.id]))
        + socket.auth_payload.as_ref().map_or(0, |it| it.get().len())
        + socket.socket_data.as_ref().map_or(0, Bytes::len)
}

fn packet_bytes(packet: &Packet) -> usize {
    packet.byte_len() + packet.attachments.len() * LIST_ITEM_OVERHEAD_BYTES
}

fn room_event_bytes(event: &RoomEvent) -> usize {
    size_of::<RoomEvent>()
        + event.namespace.len()
        + event.emit_id.len()
        + list_bytes(&event.rooms)
        + list_bytes(event.exclusions.iter())
        + packet_bytes(&event.packet)
}

fn room_action_bytes(action: &RoomAction) -> usize {
    let change_bytes = match &action.change {
        RoomChange::Join(rooms) | RoomChange::Leave(rooms) => list_bytes(rooms),
        RoomChange::Disconnect { .. } => 0,
    };
    size_of::<RoomAction>()
        + list_bytes(&action.rooms)
        + list_bytes(&action.excluded_rooms)
        + change_bytes
}

fn list_bytes<'a, T: Deref<Target = str> + 'a>(texts: impl IntoIterator<Item = &'a T>) -> usize {
    texts
        .into_iter()
        .map(|text| LIST_ITEM_OVERHEAD_BYTES + text.len())
        .sum()
}
