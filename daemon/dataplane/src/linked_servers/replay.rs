//! PURE: rebuilds a lost server's unacknowledged messages for its successor.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::message::{LinkedSocketInfo, MessageToServer};

/// Returns the messages that bring a successor up to date on one client, given its current
/// `sockets` and the unacknowledged `messages`.
///
/// Sockets that have since disconnected are connected again first, so that their packets have a
/// handler.
pub(crate) fn build_failover_messages(
    sockets: Vec<LinkedSocketInfo>,
    messages: Vec<Arc<MessageToServer>>,
) -> Vec<Arc<MessageToServer>> {
    // The successive sockets of each namespace, oldest first.
    let mut sockets_in: BTreeMap<Arc<str>, VecDeque<Box<LinkedSocketInfo>>> = BTreeMap::new();
    let gone = messages.iter().filter_map(|message| match &**message {
        MessageToServer::SocketDisconnected {
            last_socket_info, ..
        } => last_socket_info.clone(),
        _ => None,
    });
    for socket_info in gone.chain(sockets.into_iter().map(Box::new)) {
        let namespace = socket_info.namespace.clone();
        sockets_in
            .entry(namespace)
            .or_default()
            .push_back(socket_info);
    }
    let connect = |socket_info| Arc::new(MessageToServer::SocketConnectRequest(socket_info));
    let first = sockets_in.values_mut().filter_map(VecDeque::pop_front);
    let mut replayed: Vec<_> = first.map(connect).collect();
    for message in messages {
        match &*message {
            MessageToServer::ClientPacket(..) | MessageToServer::ConnectionClosed { .. } => {
                replayed.push(message)
            }
            MessageToServer::SocketDisconnected {
                namespace,
                last_socket_info: Some(_),
                ..
            } => {
                let next = sockets_in.get_mut(namespace).and_then(VecDeque::pop_front);
                replayed.push(message);
                replayed.extend(next.map(connect));
            }
            // Already reflected in the sockets' current state.
            _ => {}
        }
    }
    replayed
}

#[cfg(test)]
mod tests {
    use tidings_protocol::reason::Reason;

    use super::{super::message::Packet, *};

    fn socket_info(namespace: &str, id: &str) -> LinkedSocketInfo {
        LinkedSocketInfo {
            client_number: 64,
            namespace: namespace.into(),
            id: id.into(),
            user: None,
            auth_payload: None,
            rooms: Vec::new(),
            was_recovered: false,
            was_admitted_by_lost_server: true,
            socket_data: None,
        }
    }

    fn packet_message(text: &str) -> Arc<MessageToServer> {
        let text = text.to_owned();
        let attachments = Vec::new();
        Arc::new(MessageToServer::ClientPacket(
            64,
            Packet { text, attachments },
        ))
    }

    fn disconnect_message(was: LinkedSocketInfo) -> Arc<MessageToServer> {
        Arc::new(MessageToServer::SocketDisconnected {
            client_number: 64,
            namespace: was.namespace.clone(),
            reason: Reason::ClientDisconnect,
            last_socket_info: Some(Box::new(was)),
        })
    }

    fn describe_messages(messages: &[Arc<MessageToServer>]) -> Vec<String> {
        let show = |message: &Arc<MessageToServer>| match &**message {
            MessageToServer::SocketConnectRequest(it) => format!("connect {}", it.id),
            MessageToServer::ClientPacket(_, packet) => packet.text.clone(),
            MessageToServer::SocketDisconnected {
                last_socket_info, ..
            } => {
                format!("gone {}", last_socket_info.as_ref().unwrap().id)
            }
            other => format!("{other:?}"),
        };
        messages.iter().map(show).collect()
    }

    #[test]
    fn disconnect_and_reconnect_are_replayed_in_order() {
        let messages = vec![
            packet_message("2/chat,[\"a\"]"),
            disconnect_message(socket_info("/chat", "c1")),
            Arc::new(MessageToServer::SocketConnectRequest(Box::new(
                socket_info("/chat", "c2"),
            ))),
            packet_message("2[\"b\"]"),
            packet_message("2/chat,[\"c\"]"),
        ];
        let sockets = vec![socket_info("/chat", "c2"), socket_info("/", "m")];
        let expected = [
            "connect m",
            "connect c1",
            "2/chat,[\"a\"]",
            "gone c1",
            "connect c2",
            "2[\"b\"]",
            "2/chat,[\"c\"]",
        ];
        assert_eq!(
            describe_messages(&build_failover_messages(sockets, messages)),
            expected
        );
    }
}
