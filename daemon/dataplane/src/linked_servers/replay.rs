//! PURE: rebuilds a lost server's unacknowledged messages for its successor.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::message::{LinkedSocketInfo, ToServer};

/// Returns the messages that bring a successor up to date on one client, given its current
/// `sockets` and the unacknowledged `messages`.
///
/// Sockets that have since disconnected are connected again first, so that their packets have a
/// handler.
pub(crate) fn replay(
    sockets: Vec<LinkedSocketInfo>,
    messages: Vec<Arc<ToServer>>,
) -> Vec<Arc<ToServer>> {
    // The successive sockets of each namespace, oldest first.
    let mut sockets_in: BTreeMap<Arc<str>, VecDeque<Box<LinkedSocketInfo>>> = BTreeMap::new();
    let gone = messages.iter().filter_map(|message| match &**message {
        ToServer::Disconnected { snapshot, .. } => snapshot.clone(),
        _ => None,
    });
    for socket_info in gone.chain(sockets.into_iter().map(Box::new)) {
        let namespace = socket_info.namespace.clone();
        sockets_in
            .entry(namespace)
            .or_default()
            .push_back(socket_info);
    }
    let connect = |socket_info| Arc::new(ToServer::Connect(socket_info));
    let first = sockets_in.values_mut().filter_map(VecDeque::pop_front);
    let mut replayed: Vec<_> = first.map(connect).collect();
    for message in messages {
        match &*message {
            ToServer::Packet(..) | ToServer::Closed { .. } => replayed.push(message),
            ToServer::Disconnected {
                namespace,
                snapshot: Some(_),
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
    use super::{super::message::Packet, *};
    use crate::protocol::reason::Reason;

    fn socket_info(namespace: &str, id: &str) -> LinkedSocketInfo {
        LinkedSocketInfo {
            client: 64,
            namespace: namespace.into(),
            id: id.into(),
            user: None,
            auth: None,
            rooms: Vec::new(),
            recovered: false,
            resumed: true,
            data: None,
        }
    }

    fn packet(text: &str) -> Arc<ToServer> {
        let text = text.to_owned();
        let attachments = Vec::new();
        Arc::new(ToServer::Packet(64, Packet { text, attachments }))
    }

    fn gone(was: LinkedSocketInfo) -> Arc<ToServer> {
        Arc::new(ToServer::Disconnected {
            client: 64,
            namespace: was.namespace.clone(),
            reason: Reason::ClientDisconnect,
            snapshot: Some(Box::new(was)),
        })
    }

    fn describe(messages: &[Arc<ToServer>]) -> Vec<String> {
        let show = |message: &Arc<ToServer>| match &**message {
            ToServer::Connect(it) => format!("connect {}", it.id),
            ToServer::Packet(_, packet) => packet.text.clone(),
            ToServer::Disconnected { snapshot, .. } => {
                format!("gone {}", snapshot.as_ref().unwrap().id)
            }
            other => format!("{other:?}"),
        };
        messages.iter().map(show).collect()
    }

    #[test]
    fn disconnect_and_reconnect_are_replayed_in_order() {
        let messages = vec![
            packet("2/chat,[\"a\"]"),
            gone(socket_info("/chat", "c1")),
            Arc::new(ToServer::Connect(Box::new(socket_info("/chat", "c2")))),
            packet("2[\"b\"]"),
            packet("2/chat,[\"c\"]"),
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
        assert_eq!(describe(&replay(sockets, messages)), expected);
    }
}
