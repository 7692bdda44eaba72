//! PURE: what a backend that is gone has not dealt with, as the next one is told of it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::message::{Entrant, ToBackend};

/// What is said of one client that has these sockets. Those that are gone come once more, so that what they
/// said has somebody to hear it.
pub(crate) fn replay(sockets: Vec<Entrant>, words: Vec<Arc<ToBackend>>) -> Vec<Arc<ToBackend>> {
    // One after the other in each namespace.
    let mut sockets_in: BTreeMap<Arc<str>, VecDeque<Box<Entrant>>> = BTreeMap::new();
    let gone = words.iter().filter_map(|word| match &**word {
        ToBackend::Gone { was, .. } => was.clone(),
        _ => None,
    });
    for entrant in gone.chain(sockets.into_iter().map(Box::new)) {
        let namespace = entrant.namespace.clone();
        sockets_in.entry(namespace).or_default().push_back(entrant);
    }
    let connect = |entrant| Arc::new(ToBackend::Connect(entrant));
    let first = sockets_in.values_mut().filter_map(VecDeque::pop_front);
    let mut said: Vec<_> = first.map(connect).collect();
    for word in words {
        match &*word {
            ToBackend::Packet(..) | ToBackend::Closed { .. } => said.push(word),
            ToBackend::Gone {
                namespace,
                was: Some(_),
                ..
            } => {
                let next = sockets_in.get_mut(namespace).and_then(VecDeque::pop_front);
                said.push(word);
                said.extend(next.map(connect));
            }
            // Sockets are told of as they are now.
            _ => {}
        }
    }
    said
}

#[cfg(test)]
mod tests {
    use super::{super::message::Packet, *};
    use crate::protocol::reason::Reason;

    fn entrant(namespace: &str, id: &str) -> Entrant {
        Entrant {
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

    fn packet(text: &str) -> Arc<ToBackend> {
        let text = text.to_owned();
        let attachments = Vec::new();
        Arc::new(ToBackend::Packet(64, Packet { text, attachments }))
    }

    fn gone(was: Entrant) -> Arc<ToBackend> {
        Arc::new(ToBackend::Gone {
            client: 64,
            namespace: was.namespace.clone(),
            reason: Reason::ClientDisconnect,
            was: Some(Box::new(was)),
        })
    }

    fn shown(words: &[Arc<ToBackend>]) -> Vec<String> {
        let show = |word: &Arc<ToBackend>| match &**word {
            ToBackend::Connect(it) => format!("connect {}", it.id),
            ToBackend::Packet(_, packet) => packet.text.clone(),
            ToBackend::Gone { was, .. } => format!("gone {}", was.as_ref().unwrap().id),
            other => format!("{other:?}"),
        };
        words.iter().map(show).collect()
    }

    #[test]
    fn who_left_and_came_again_is_heard_in_order() {
        let words = vec![
            packet("2/chat,[\"a\"]"),
            gone(entrant("/chat", "c1")),
            Arc::new(ToBackend::Connect(Box::new(entrant("/chat", "c2")))),
            packet("2[\"b\"]"),
            packet("2/chat,[\"c\"]"),
        ];
        let sockets = vec![entrant("/chat", "c2"), entrant("/", "m")];
        let expected = [
            "connect m",
            "connect c1",
            "2/chat,[\"a\"]",
            "gone c1",
            "connect c2",
            "2[\"b\"]",
            "2/chat,[\"c\"]",
        ];
        assert_eq!(shown(&replay(sockets, words)), expected);
    }
}
