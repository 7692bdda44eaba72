//! chitchat's messages, carried over the links: one stream each. A message to an address without a
//! link asks for one and is dropped; chitchat repeats itself several times a second.
//!
//! Two nodes exchange what they know by a greeting, its answer, and what the answer lacked. Where nothing is new, the
//! answer is all that is needed, and one of the two need not greet.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    ChitchatMessage, Serializable,
    transport::{Socket, Transport},
};
use tokio::sync::mpsc;

use crate::net::Core;

/// How often nodes gossip, and look who is silent: most of what a node with nothing to do costs.
pub(crate) const INTERVAL: Duration = Duration::from_millis(400);

/// The links as chitchat sees them.
pub(crate) struct Links {
    core: Arc<Core>,
    /// What comes in; taken by the one socket that there is.
    incoming: Mutex<Option<mpsc::Receiver<(SocketAddr, ChitchatMessage)>>>,
}

impl Links {
    pub(crate) fn new(
        core: Arc<Core>,
        incoming: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    ) -> Self {
        Self {
            core,
            incoming: Mutex::new(Some(incoming)),
        }
    }
}

#[async_trait]
impl Transport for Links {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let incoming = self
            .incoming
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
            .ok_or_else(|| anyhow::anyhow!("the transport is open already"))?;
        Ok(Box::new(Gossip {
            core: self.core.clone(),
            incoming,
            heard_ms: 0,
            answered: Answered::default(),
        }))
    }
}

struct Gossip {
    core: Arc<Core>,
    incoming: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    /// When the last message came, which chitchat answers before it takes the next.
    heard_ms: u64,
    answered: Answered,
}

#[async_trait]
impl Socket for Gossip {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let core = &self.core;
        let is_needed = match &message {
            // chitchat would dial every dead node that it remembers.
            ChitchatMessage::Syn { .. }
                if !core.has_link_to(to) && core.departed().is_retired(to) =>
            {
                false
            }
            // The node with the lesser address always greets.
            ChitchatMessage::Syn { .. } => {
                to > core.config.advertise
                    || !self.answered.knows(to, core.news_ms(), core.now_ms())
            }
            ChitchatMessage::Ack { .. } => brings_news(&message),
            _ => true,
        };
        let is_answer = matches!(message, ChitchatMessage::SynAck { .. });
        let is_sent = is_needed && {
            let bytes = message.serialize_to_vec();
            let bytes = core.departed().edit_outgoing(to, bytes);
            core.gossip(to, Bytes::from(bytes))
        };
        if is_answer && is_sent {
            self.answered.add(to, self.heard_ms);
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let received = self.incoming.recv().await;
        let received = received.ok_or_else(|| anyhow::anyhow!("the cluster has stopped"))?;
        self.heard_ms = self.core.now_ms();
        if brings_news(&received.1) {
            self.core.has_news();
        }
        Ok(received)
    }
}

/// Whether a message has more than signs of life.
fn brings_news(message: &ChitchatMessage) -> bool {
    match message {
        ChitchatMessage::SynAck { delta, .. } | ChitchatMessage::Ack { delta } => {
            *delta != Default::default()
        }
        _ => false,
    }
}

/// PURE: whose greetings this node has answered of late, and when they came.
#[derive(Debug, Default)]
struct Answered(HashMap<SocketAddr, u64>);

impl Answered {
    fn add(&mut self, who: SocketAddr, heard_ms: u64) {
        self.0.retain(|_, at_ms| is_recent(*at_ms, heard_ms));
        self.0.insert(who, heard_ms);
    }

    /// Whether a node was told all that there is, so lately that it need not be greeted.
    fn knows(&self, who: SocketAddr, news_ms: u64, now_ms: u64) -> bool {
        let at_ms = self.0.get(&who);
        at_ms.is_some_and(|at_ms| *at_ms > news_ms && is_recent(*at_ms, now_ms))
    }
}

/// Whether it is less than the time between two greetings ago.
fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    now_ms < at_ms + INTERVAL.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use chitchat::Deserializable;
    use proptest::{
        collection::vec,
        prelude::{Strategy, any, proptest},
    };
    use tidings_bounds::{spoilt, within_and};

    use super::*;

    /// The magic number, version and kind of a message; then a digest of nodes, or blocks of changes.
    fn message() -> impl Strategy<Value = Vec<u8>> {
        let node = ("[a-z]{0,4}", any::<[u8; 3]>()).prop_map(|(name, [a, b, c])| {
            let name = [&[name.len() as u8, 0], name.as_bytes()].concat();
            let address = [4, 10, 0, 0, 1, 0, 80];
            let numbers = [a, b, c].map(|number| [number, 0, 0, 0, 0, 0, 0, 0]);
            [&name, &[1; 8][..], &address, numbers.as_flattened()].concat()
        });
        let nodes = vec(node, 0..5);
        let change = vec(any::<u8>(), 0..30);
        (0..4_u8, nodes, change).prop_map(|(kind, nodes, change)| {
            let digest = [&[nodes.len() as u8, 0], &nodes.concat()[..]].concat();
            let blocks = [&[2, change.len() as u8, 0], &change[..], &[0]].concat();
            let rest = if kind < 2 {
                [digest, blocks].concat()
            } else {
                blocks
            };
            [&45_139_u16.to_le_bytes()[..], &[0, kind], &rest].concat()
        })
    }

    #[test]
    fn who_was_answered_of_late_and_knows_all_need_not_be_greeted() {
        let who = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let interval = INTERVAL.as_millis() as u64;
        let mut answered = Answered::default();
        assert!(!answered.knows(who(1), 0, 10));
        answered.add(who(1), 10);
        assert!(answered.knows(who(1), 9, 9 + interval));
        assert!(!answered.knows(who(1), 9, 10 + interval), "it is long ago");
        assert!(!answered.knows(who(1), 10, 20), "there is something new");
        assert!(!answered.knows(who(2), 9, 20));
        answered.add(who(2), 10 + interval);
        assert_eq!(answered.0.len(), 1, "what is long ago is forgotten");
    }

    #[test]
    fn an_answer_without_changes_brings_no_news() {
        let empty = ChitchatMessage::Ack {
            delta: Default::default(),
        };
        let bytes = empty.serialize_to_vec();
        let read = ChitchatMessage::deserialize(&mut &bytes[..]).unwrap();
        assert!(!brings_news(&read));
    }

    proptest! {
        #[test]
        fn whatever_comes_takes_little_memory(bytes in spoilt(message())) {
            // chitchat has a buffer for what may be compressed.
            within_and(256 << 10, 40, &bytes, || {
                ChitchatMessage::deserialize(&mut &bytes[..]).is_ok()
            });
        }
    }
}
